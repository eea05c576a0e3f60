//! The error type of `dd-node`, and the rewriting of library messages for its users.

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Library calls that error messages mention, and their equivalent command-line options.
const OPTIONS: [(&str, &str); 8] = [
    ("`nodes(...)`", "--nodes COUNT"),
    ("`Cluster::bootstrap`", "--bootstrap"),
    ("`advertise(...)`", "--advertise HOST:PORT"),
    ("`seed(...)`", "--seed HOST:PORT"),
    ("`ClusterConfig::data`", "--data DIR"),
    ("`StoreConfig::max_memory`", "--max-memory SIZE"),
    ("`identity(...)`", "--ca, --cert and --key"),
    ("`Identity::dev(...)`", "--dev SECRET"),
];

/// Rewrites a library error message to mention command-line options instead of Rust calls.
pub(crate) fn in_options(error: &str) -> String {
    let replace = |text: String, (call, option): &(&str, &str)| text.replace(call, option);
    OPTIONS.iter().fold(error.to_owned(), replace)
}

#[cfg(test)]
mod tests {
    use dd_store::JoinError;

    use super::in_options;

    #[test]
    fn errors_name_options_and_no_calls() {
        let errors = [
            JoinError::NoIdentity,
            JoinError::NoSeeds,
            JoinError::NoAnswer {
                seeds: vec!["a:7400".to_owned()],
                waited: std::time::Duration::from_secs(10),
                newcomers: Vec::new(),
                reasons: Vec::new(),
            },
            JoinError::Advertise {
                listen: "0.0.0.0:7400".parse().unwrap(),
            },
        ];
        for error in errors {
            let said = in_options(&error.to_string());
            assert!(said.contains(" --"), "{said}");
            assert!(!said.contains("::") && !said.contains("(...)"), "{said}");
        }
    }
}
