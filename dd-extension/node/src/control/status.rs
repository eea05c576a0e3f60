//! The parts of the reply to `status` that the admin commands read.
//!
//! The node sends the JSON form of [`dd_store::StoreStatus`]. Every field has a default, because
//! older nodes send fewer, and states are strings, because newer nodes may have more.

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    pub(crate) node: String,
    pub(crate) cluster: Option<String>,
    role: String,
    /// The node that feeds this read replica.
    pub(crate) source: Option<String>,
    /// The read replicas that this node feeds.
    pub(crate) readers: Vec<String>,
    pub(crate) caught_up: bool,
    /// The most urgent problem comes first.
    pub(crate) problems: Vec<Problem>,
    pub(crate) members: Vec<Member>,
    /// All regions except this node's own.
    pub(crate) regions: Vec<Region>,
    /// Set if the node has a primary port.
    pub(crate) primary: Option<Primary>,
    pub(crate) roles: Vec<Role>,
    pub(crate) keys: u64,
    /// The keys that have values of more than one type.
    pub(crate) conflicts: Vec<String>,
    /// The resident memory of the process.
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) memory_ceiling_bytes: Option<u64>,
    pub(crate) memory_in_use_bytes: Option<u64>,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) eviction: Eviction,
    pub(crate) disk: Option<Disk>,
}

impl Status {
    pub(crate) fn is_reader(&self) -> bool {
        self.role == "reader"
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Problem {
    /// `critical`, `warning` or `note`.
    pub(crate) severity: String,
    pub(crate) text: String,
    pub(crate) since_ms: Option<u64>,
    pub(crate) remedy: String,
    pub(crate) command: Option<String>,
}

impl Problem {
    pub(crate) fn is_note(&self) -> bool {
        self.severity == "note"
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Member {
    pub(crate) node: String,
    #[serde(rename = "self")]
    pub(crate) is_self: bool,
    pub(crate) state: String,
    pub(crate) region: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) started_ms: Option<u64>,
    pub(crate) history_since_ms: Option<u64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) redis_clients: Option<u64>,
}

impl Member {
    pub(crate) fn is_up(&self) -> bool {
        self.state == "up"
    }

    /// Returns `true` if the node is up, or only suspected of having failed.
    pub(crate) fn is_running(&self) -> bool {
        self.is_up() || self.state == "suspect"
    }

    /// Returns `true` if the node has neither left nor been removed.
    pub(crate) fn is_member(&self) -> bool {
        self.is_running() || self.state == "down"
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Region {
    pub(crate) region: String,
    pub(crate) members: u64,
    pub(crate) up: u64,
    pub(crate) lag_ms: Option<f64>,
    pub(crate) source: Option<String>,
    pub(crate) gateway: Option<String>,
}

/// A role of an application in the cluster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) leader: Option<String>,
    pub(crate) term: u64,
}

/// The elected primary. The fields are unset while there is none.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Primary {
    pub(crate) node: Option<String>,
    pub(crate) term: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Eviction {
    /// The prefixes of `--evict`.
    pub(crate) evict: Vec<String>,
    pub(crate) cache: Vec<Cache>,
    pub(crate) evictable_bytes: Option<u64>,
}

/// The value of one `--cache` option.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Cache {
    pub(crate) database: u8,
    pub(crate) prefix: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    /// Number of events that are waiting to be written.
    pub(crate) behind: u64,
    pub(crate) free_bytes: Option<u64>,
}
