//! The ways to continue a command that cannot finish where it started.
//!
//! A handler that would be too slow fails with an error that carries a [`Deferral`]. The error
//! rolls back the enclosing transaction or script, and the connection runs the command again.

use std::sync::Arc;
use std::{fmt, io};

/// What has to happen before a command runs again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Deferral {
    /// The command must move to a thread that may block for a long time.
    OwnThread,
    /// The command needs slow preparatory work, such as building an index, and is then fast.
    Prepare(Preparation),
}

/// Slow work that does not need the replica lock, such as building an index from a snapshot.
#[derive(Clone)]
pub(crate) struct Preparation(Arc<dyn Fn() -> bool + Send + Sync>);

impl Preparation {
    /// Wraps `work`, which returns whether it succeeded.
    pub(crate) fn new(work: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(work))
    }

    /// Does the work on a blocking thread, and returns whether it succeeded.
    pub(crate) async fn run(self) -> io::Result<bool> {
        let result = tokio::task::spawn_blocking(move || (self.0)()).await;
        result.map_err(io::Error::other)
    }
}

impl fmt::Debug for Preparation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Preparation")
    }
}

impl PartialEq for Preparation {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Preparation {}
