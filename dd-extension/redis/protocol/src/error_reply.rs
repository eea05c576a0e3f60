//! Redis error replies, which consist of an uppercase code and a message.

use std::borrow::Cow;
use std::fmt;

use crdt_core::PayloadError;

use crate::memory::NoRoom;

/// The error reply of a failed command. A failed command has written nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply {
    text: Cow<'static, str>,
    /// Whether the error also aborts the enclosing transaction.
    aborts_transaction: bool,
}

impl ErrorReply {
    /// Creates an error from `text`, which starts with a code such as `ERR`.
    pub fn new(text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            text: text.into(),
            aborts_transaction: false,
        }
    }

    /// Like [`new`](Self::new), for constants.
    pub const fn from_static(text: &'static str) -> Self {
        Self {
            text: Cow::Borrowed(text),
            aborts_transaction: false,
        }
    }

    /// Makes the error abort the enclosing transaction.
    pub const fn aborting_transaction(mut self) -> Self {
        self.aborts_transaction = true;
        self
    }

    /// Returns `true` if the error aborts the enclosing transaction.
    #[inline]
    pub fn aborts_transaction(&self) -> bool {
        self.aborts_transaction
    }

    /// The key holds a value of another type.
    pub const WRONG_TYPE: Self =
        Self::from_static("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// An option is unknown, or conflicts with another.
    pub const SYNTAX: Self = Self::from_static("ERR syntax error");
    /// An argument or value is not a 64-bit integer.
    pub const NOT_AN_INTEGER: Self =
        Self::from_static("ERR value is not an integer or out of range");
    /// An argument or value is not a number.
    pub const NOT_A_FLOAT: Self = Self::from_static("ERR value is not a valid float");
    /// The result does not fit into 64 bits.
    pub const OVERFLOW: Self = Self::from_static("ERR increment or decrement would overflow");
    /// The command needs a key that does not exist.
    pub const NO_SUCH_KEY: Self = Self::from_static("ERR no such key");
    /// A count is negative or not an integer.
    pub const NOT_POSITIVE: Self = Self::from_static("ERR value is out of range, must be positive");
    /// The command can't be queued for `EXEC`.
    pub const NOT_IN_MULTI: Self =
        Self::from_static("ERR Command not allowed inside a transaction");
    /// The client has not authenticated.
    pub const NO_AUTH: Self = Self::from_static("NOAUTH Authentication required.");
    /// The user name or password is wrong.
    pub const WRONG_PASSWORD: Self =
        Self::from_static("WRONGPASS invalid username-password pair or user is disabled.");
    /// Another client's script has blocked writers for too long.
    pub const BUSY: Self = Self::from_static(
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    );
    /// The node has not caught up with its peers.
    pub const LOADING: Self = Self::from_static(
        "LOADING the node is catching up with the others: try again, or use another node",
    );
    /// No member can write to its disk.
    pub const DISKS_FAIL: Self = Self::from_static(
        "MISCONF no member can write to its disk, so commands that add data are refused: free disk \
         space or repair a disk",
    );
    /// Clients match on this text, so it must be the same as in Redis.
    pub const OUT_OF_MEMORY: Self =
        Self::from_static("OOM command not allowed when used memory > 'maxmemory'.");

    /// Returns the error for a call of `command` with too few or too many arguments.
    pub fn wrong_arity(command: &str) -> Self {
        Self::new(format!(
            "ERR wrong number of arguments for '{command}' command"
        ))
    }

    /// Returns the error for a call of `command` with an expiry time that is out of range.
    pub fn invalid_expiry(command: &str) -> Self {
        Self::new(format!("ERR invalid expire time in '{command}' command"))
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<NoRoom> for ErrorReply {
    fn from(_: NoRoom) -> Self {
        let text = "OOM this node has too little free memory for a command or reply of this size: \
                    split it up, or give the node more memory";
        // Abort the transaction, because the command may have made only some of its writes.
        Self::from_static(text).aborting_transaction()
    }
}

impl From<PayloadError> for ErrorReply {
    fn from(error: PayloadError) -> Self {
        Self::new(format!("ERR {error}"))
    }
}
