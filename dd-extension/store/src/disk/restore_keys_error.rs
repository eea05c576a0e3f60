//! The error of restoring keys into a running store.

use dd_data_dir::{HistoryError, VerifyError};

use crate::error::StoreError;

/// The reason why some or all keys could not be restored from a backup or the node's history.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreKeysError {
    /// The node is still catching up, and would mistake the keys that it has not received yet for
    /// deleted ones. Nothing was changed.
    #[error(
        "this node has not caught up with the others yet, so it cannot tell which keys \
         differ: try again in a moment, or use another node"
    )]
    NotCaughtUp,
    /// The backup can't be used. Nothing was changed.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The node is not configured to keep a history.
    #[error(
        "this node keeps no history: use a node that has a `history` directory in its data \
         directory. To keep a history from now on, start this node with `dd-node --history 7d` \
         (`StoreConfig::history` in Rust)"
    )]
    NoHistory,
    /// The requested time is before the start of the node's history.
    #[error("the history of this node begins after that time")]
    BeforeHistory {
        /// The earliest time that the history covers.
        begins: std::time::SystemTime,
    },
    /// The node's history has no record of the requested time. Nothing was changed.
    #[error(
        "the history of this node does not cover that time, because the node was down, catching \
         up or unable to write, or the time is in the future: choose another time or another node"
    )]
    NotCovered {
        /// The closest earlier time that is covered.
        earlier: Option<std::time::SystemTime>,
        /// The closest later time that is covered.
        later: Option<std::time::SystemTime>,
    },
    /// The store rejected a key or was stopped. Earlier keys have been restored, so repeat the call
    /// to restore the rest.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl RestoreKeysError {
    // A `From` implementation would put an internal type into the public API.
    pub(super) fn from_history(error: HistoryError) -> Self {
        match error {
            HistoryError::Unreadable(error) => Self::Backup(error),
            HistoryError::NoHistory => Self::NoHistory,
            HistoryError::BeforeHistory { begins } => Self::BeforeHistory { begins },
            HistoryError::NotCovered { earlier, later } => Self::NotCovered { earlier, later },
        }
    }
}
