//! The ways to continue a command that cannot finish where it started.
//!
//! A handler that would be too slow stops with [`Interrupt::Deferred`]. That rolls back the
//! enclosing transaction or script, and the connection runs the command again. Most handlers can't
//! be deferred, and return a plain [`ErrorReply`] when they fail.

use std::sync::Arc;
use std::{fmt, io};

use crdt_core::PayloadError;
use dd_gossip::UpdateError;
use dd_redis_protocol::ErrorReply;

use crate::memory::NoRoom;
use crate::store_errors::update_error;

/// Stands in for a deferral where only an error can be returned. Clients never see it.
pub(crate) const DEFERRED: ErrorReply = ErrorReply::from_static("ERR the command was deferred");

/// The result of work that may have to run again later.
pub type Deferrable<T = ()> = Result<T, Interrupt>;

/// The reason why a command stopped early.
#[derive(Clone, Debug)]
pub enum Interrupt {
    /// The command is over, and the client gets the error.
    Failed(ErrorReply),
    /// The command runs again, and the client sees nothing of this attempt.
    Deferred(Deferral),
}

impl Interrupt {
    /// Returns `true` if the enclosing transaction or script has to be rolled back.
    pub fn aborts_transaction(&self) -> bool {
        match self {
            Self::Failed(error) => error.aborts_transaction(),
            Self::Deferred(_) => true,
        }
    }

    /// Returns an error for a caller that does not rerun commands itself, such as a script.
    pub fn to_error(&self) -> ErrorReply {
        match self {
            Self::Failed(error) => error.clone(),
            Self::Deferred(_) => DEFERRED,
        }
    }
}

impl From<Deferral> for Interrupt {
    fn from(deferral: Deferral) -> Self {
        Self::Deferred(deferral)
    }
}

impl From<ErrorReply> for Interrupt {
    fn from(error: ErrorReply) -> Self {
        Self::Failed(error)
    }
}

impl From<NoRoom> for Interrupt {
    fn from(error: NoRoom) -> Self {
        Self::Failed(error.into())
    }
}

impl From<PayloadError> for Interrupt {
    fn from(error: PayloadError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<UpdateError> for Interrupt {
    fn from(error: UpdateError) -> Self {
        Self::Failed(update_error(error))
    }
}

/// What has to happen before a command runs again.
#[derive(Clone, Debug)]
pub enum Deferral {
    /// The command must move to a thread that may block for a long time.
    OwnThread,
    /// The command needs slow preparatory work, such as building an index, and is then fast.
    Prepare(Preparation),
    /// The command would clear a value with this deadline, which another node may have extended.
    /// The horizon has to advance first.
    CatchUp(u64),
}

/// Slow work that does not need the replica lock, such as building an index from a snapshot.
#[derive(Clone)]
pub struct Preparation(Arc<dyn Fn() -> bool + Send + Sync>);

impl Preparation {
    /// Wraps `work`, which returns whether it succeeded.
    pub(crate) fn new(work: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(work))
    }

    /// Does the work on a blocking thread, and returns whether it succeeded.
    pub async fn run(self) -> io::Result<bool> {
        let result = tokio::task::spawn_blocking(move || (self.0)()).await;
        result.map_err(io::Error::other)
    }
}

impl fmt::Debug for Preparation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Preparation")
    }
}
