//! The messages of the control socket.
//!
//! The client sends a [`Request`] as one line of JSON, and the node responds with a [`Reply`] in
//! the same format.

use std::path::PathBuf;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// File name of the socket in the data directory.
pub(crate) const SOCKET: &str = "dd-node.sock";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    Members,
    Status,
    /// The node's data is streamed after the reply. See [`super::backup`].
    Backup,
    Remove(String),
    Leave,
    ForceLeave,
    Renew,
    Get(String),
    Who(String),
    Keys {
        prefix: String,
        after: Option<String>,
    },
    RestoreKeys {
        former: Former,
        prefix: String,
        /// Treat `prefix` as a complete key.
        is_exact: bool,
        only_look: bool,
    },
    MergeAside {
        only_look: bool,
    },
    Revert {
        node: String,
        since: SystemTime,
        only_look: bool,
    },
}

impl Request {
    /// Returns whether the reply contains stored data, which would be incomplete before catch-up.
    pub(super) fn needs_everything(&self) -> bool {
        matches!(
            self,
            Self::Backup | Self::Get(_) | Self::Who(_) | Self::Keys { .. }
        )
    }

    /// Returns the point in time that this request restores, if any.
    pub(crate) fn former_time(&self) -> Option<SystemTime> {
        match self {
            Self::RestoreKeys {
                former: Former::At(time),
                ..
            }
            | Self::Revert { since: time, .. } => Some(*time),
            _ => None,
        }
    }

    /// Returns the dry-run version of an irreversible restore or revert, or `None` for other
    /// requests.
    pub(crate) fn dry_run(&self) -> Option<Self> {
        let mut look = self.clone();
        match &mut look {
            Self::RestoreKeys { only_look, .. } | Self::Revert { only_look, .. } if !*only_look => {
                *only_look = true;
                Some(look)
            }
            _ => None,
        }
    }
}

/// The state to restore from.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Former {
    Backup(PathBuf),
    At(SystemTime),
}

impl From<Former> for dd_store::RestoreSource {
    fn from(former: Former) -> Self {
        match former {
            Former::Backup(path) => path.into(),
            Former::At(at) => Self::At(at),
        }
    }
}

/// A JSON result or an error message.
pub(crate) type Reply = Result<Value, String>;
