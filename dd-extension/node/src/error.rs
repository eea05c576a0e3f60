//! The error type of `dd-node`.

use dd_store::JoinError;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The variables that a [`JoinError`] names for a Rust service, and the options that they are here.
const OPTIONS: [(&str, &str); 3] = [
    ("DD_NODE_ADVERTISE", "--advertise"),
    ("DD_NODE_NODES", "--nodes"),
    ("DD_NODE_SEED", "--seed"),
];

/// Returns the message of `failure` for an operator.
pub(crate) fn describe(failure: &Failure) -> String {
    let options = OPTIONS.iter().filter(|_| failure.is::<JoinError>());
    options.fold(failure.to_string(), |text, (variable, option)| {
        text.replace(variable, option)
    })
}
