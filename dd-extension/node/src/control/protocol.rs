//! The messages of the control socket.
//!
//! The client sends a [`Request`] as one line of JSON, and the node responds with a [`Reply`] in
//! the same format.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// File name of the socket in the data directory.
pub(crate) const SOCKET: &str = "dd-node.sock";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    Members,
    Status,
    /// The node's data is streamed after the reply. See [`super::backup`].
    Backup,
    /// A Redis snapshot is streamed after the reply. See [`super::export`].
    Export,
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
    /// Lists one [page](super::databases::Page) of the keys in a Redis database.
    Names {
        database: u8,
        prefix: String,
        after: Option<String>,
    },
    /// Returns the device and inode number of the backup that the node can read at a path, or null.
    IdentifyBackup(PathBuf),
    RestoreKeys {
        #[serde(rename = "former")]
        source: RestoreSource,
        prefix: String,
        /// Treat `prefix` as a complete key.
        is_exact: bool,
        #[serde(rename = "only_look")]
        dry_run: bool,
    },
    MergeAside {
        #[serde(rename = "only_look")]
        dry_run: bool,
    },
    Revert {
        node: String,
        since: SystemTime,
        #[serde(rename = "only_look")]
        dry_run: bool,
    },
    /// Gives a TTL to the keys under `prefix` that have none. The reply is their number.
    ExpireAll {
        prefix: String,
        ttl: Duration,
    },
}

impl Request {
    /// Returns whether the reply contains stored data, which would be incomplete before catch-up.
    pub(super) fn needs_catch_up(&self) -> bool {
        matches!(
            self,
            Self::Backup
                | Self::Export
                | Self::Get(_)
                | Self::Who(_)
                | Self::Keys { .. }
                | Self::Names { .. }
                | Self::ExpireAll { .. }
        )
    }
}

/// The state to restore from.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RestoreSource {
    Backup(PathBuf),
    At(SystemTime),
    /// A backup that the client [streams](super::upload) after the request.
    Upload,
}

/// A result, usually one of the [`replies`](super::replies), or an error message.
pub(crate) type Reply<T> = Result<T, String>;
