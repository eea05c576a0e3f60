//! The error of a script that was rejected or aborted.

use dd_redis_protocol::{ErrorReply, NoRoom};

/// The reason why a script did not run to its end. An error that the script raises is not one of
/// these: it becomes the script's reply.
#[derive(Debug, PartialEq, Eq)]
pub enum ScriptError {
    /// The script exceeded its time limit. It may succeed with a longer one.
    TimedOut,
    /// The process had no more memory to spare.
    NoRoom,
    /// The script is invalid, was killed, or exceeded a fixed limit.
    Failed(ErrorReply),
}

impl From<ErrorReply> for ScriptError {
    fn from(error: ErrorReply) -> Self {
        Self::Failed(error)
    }
}

impl From<ScriptError> for ErrorReply {
    fn from(error: ScriptError) -> Self {
        match error {
            ScriptError::TimedOut => Self::from_static(
                "ERR the script took too long: it was aborted and its writes were rolled back",
            )
            .aborting_transaction(),
            ScriptError::NoRoom => NoRoom.into(),
            ScriptError::Failed(error) => error,
        }
    }
}
