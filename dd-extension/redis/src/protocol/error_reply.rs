//! Redis error replies, which consist of an uppercase code and a message.

use std::borrow::Cow;
use std::fmt;

use crdt_core::PayloadError;
use dd_gossip::UpdateError;

use dd_store::StoreError;

/// The error reply of a failed command. A failed command has written nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ErrorReply {
    text: Cow<'static, str>,
    /// Whether the error also aborts the enclosing transaction.
    is_of_all: bool,
}

impl ErrorReply {
    pub(crate) fn new(text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            text: text.into(),
            is_of_all: false,
        }
    }

    pub(crate) const fn of(text: &'static str) -> Self {
        Self {
            text: Cow::Borrowed(text),
            is_of_all: false,
        }
    }

    /// Makes the error abort the enclosing transaction.
    pub(crate) const fn of_all(mut self) -> Self {
        self.is_of_all = true;
        self
    }

    pub(crate) fn is_of_all(&self) -> bool {
        self.is_of_all
    }

    /// A script exceeded its time limit. Clients don't see this error if the script can be retried
    /// with a longer limit.
    pub(crate) const LATE: Self =
        Self::of("ERR the script took too long: it was ended, and nothing of it was written")
            .of_all();

    pub(crate) const WRONG_TYPE: Self =
        Self::of("WRONGTYPE Operation against a key holding the wrong kind of value");
    pub(crate) const SYNTAX: Self = Self::of("ERR syntax error");
    pub(crate) const NO_INTEGER: Self = Self::of("ERR value is not an integer or out of range");
    pub(crate) const NO_FLOAT: Self = Self::of("ERR value is not a valid float");
    pub(crate) const OVERFLOW: Self = Self::of("ERR increment or decrement would overflow");
    pub(crate) const NO_KEY: Self = Self::of("ERR no such key");
    pub(crate) const NOT_POSITIVE: Self = Self::of("ERR value is out of range, must be positive");
    pub(crate) const NOT_IN_MULTI: Self = Self::of("ERR Command not allowed inside a transaction");
    pub(crate) const NO_AUTH: Self = Self::of("NOAUTH Authentication required.");
    pub(crate) const WRONG_PASSWORD: Self =
        Self::of("WRONGPASS invalid username-password pair or user is disabled.");
    pub(crate) const BUSY: Self = Self::of(
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    );
    pub(crate) const LOADING: Self =
        Self::of("LOADING the node is catching up with the others: try again, or use another node");
    /// Clients match on this text, so it must be the same as in Redis.
    pub(crate) const OUT_OF_MEMORY: Self =
        Self::of("OOM command not allowed when used memory > 'maxmemory'.");
    const STOPPING: Self = Self::of("LOADING the node is being stopped: use another node");

    pub(crate) fn arity(command: &str) -> Self {
        Self::new(format!(
            "ERR wrong number of arguments for '{command}' command"
        ))
    }

    pub(crate) fn expiry(command: &str) -> Self {
        Self::new(format!("ERR invalid expire time in '{command}' command"))
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<StoreError> for ErrorReply {
    fn from(error: StoreError) -> Self {
        match error {
            // The `LOADING` code makes clients retry, possibly on another node.
            StoreError::Stopped => Self::STOPPING,
            StoreError::Update(error) => error.into(),
            StoreError::OutOfMemory { node } => Self::new(format!(
                "{} That is so on node {node}, and each node holds everything: delete data, or give that node more memory",
                Self::OUT_OF_MEMORY
            )),
            error => Self::new(format!("ERR {error}")),
        }
    }
}

impl From<UpdateError> for ErrorReply {
    fn from(error: UpdateError) -> Self {
        let code = match error {
            // The `READONLY` code makes clients look for another node.
            UpdateError::ReadOnly => "READONLY",
            _ => "ERR",
        };
        Self::new(format!("{code} {error}"))
    }
}

impl From<PayloadError> for ErrorReply {
    fn from(error: PayloadError) -> Self {
        Self::new(format!("ERR {error}"))
    }
}
