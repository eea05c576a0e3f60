//! Settings of the store.

use std::time::Duration;

use crdt_core::Limits;
use dd_gossip::{ConfigError, MAX_INTERVAL, MIN_INTERVAL, Timing};

use crate::store::memory::MaxMemory;
use crate::store::quorum::MAX_DEADLINE;

/// Bytes of data in a frame between stores. Small ones let others have their turn, and readers the lock; much below this,
/// what is said once in each frame counts for more.
pub const CHUNK: usize = 4 * 1024;

/// How large values of other nodes may be, whatever the own [`limits`](StoreConfig::limits) are. A replica has what all
/// write or it has less than the others for ever, so limits that differ must not keep a value out: they may be changed on
/// one node after the other. Only where a node is to write larger values than these, all have to be given its limits
/// first.
pub const ACCEPTED: Limits = Limits {
    element: 1024 * 1024,
    payload: 256 * 1024 * 1024,
    depth: 64,
};

/// When changes are written to disk. All nodes of a cluster should do the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// Every interval, 1 ms at least. So much may be lost if all nodes lose power at one time;
    /// [`Store::persisted`](crate::Store::persisted) does not wait for it.
    Behind {
        /// Default 1 s.
        interval: Duration,
    },
    /// At once. [`Store::confirmed`](crate::Store::confirmed) counts the nodes that have a write on disk, so what it confirmed
    /// survives a loss of power of all nodes. It takes that much longer, and updates do not wait for it.
    Acknowledged,
}

impl Default for Durability {
    fn default() -> Self {
        let interval = Duration::from_secs(1);
        Self::Behind { interval }
    }
}

/// Settings of the store. [`StoreConfig::default`] is [`lan`](Self::lan).
///
/// Fields may be added, so it is made by one of its functions and then changed, and not written as a literal:
///
/// ```
/// use std::time::Duration;
/// use dd_extension::StoreConfig;
///
/// let mut config = StoreConfig::default();
/// config.deadline = Duration::from_secs(1);
/// config.timing.away = Duration::from_secs(60 * 60);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreConfig {
    /// When things are pushed, compared and tried again.
    pub timing: Timing,
    /// How large the values may be that this node writes. It takes larger ones of others, up to
    /// [`ACCEPTED`](crate::ACCEPTED).
    pub limits: Limits,
    /// How long [`stop`](crate::DistributedData::stop) may take to hand over what peers lack, 365 days at most.
    /// Default 10 s.
    pub stop_timeout: Duration,
    /// When changes are written to disk, if the [folder](crate::ClusterConfig::data) of the node was given.
    pub durability: Durability,
    /// For how long the past of the store is kept in the [folder](crate::ClusterConfig::data) of the node, so that
    /// [`Store::restore_keys`](crate::Store::restore_keys) and [`Store::revert`](crate::Store::revert) can go back to any
    /// time. The oldest goes earlier when the disk is full. Default none.
    pub history: Option<Duration>,
    /// How long barriers wait for other nodes, 30 s at most ([`MAX_DEADLINE`](crate::MAX_DEADLINE)).
    /// Default 3 s.
    pub deadline: Duration,
    /// How much memory the process may use. Each node holds everything, so if one has none left, all refuse updates with
    /// [`StoreError::OutOfMemory`](crate::StoreError::OutOfMemory) until data is deleted. Deletes, deadlines and writes of
    /// other nodes are never refused: leave a fifth of the machine's memory, or more, for these. Default none.
    pub max_memory: Option<MaxMemory>,
}

impl StoreConfig {
    /// Nodes in one network: pushed within a millisecond, compared every second.
    pub fn lan() -> Self {
        let stop_timeout = Duration::from_secs(10);
        Self {
            timing: Timing::default(),
            limits: Limits::default(),
            stop_timeout,
            durability: Durability::default(),
            history: None,
            deadline: Duration::from_secs(3),
            max_memory: None,
        }
    }

    /// Processes of one machine, and tests: as `lan`, with shorter waits for what was lost.
    pub fn local() -> Self {
        let mut config = Self::lan();
        config.timing.relay = Duration::from_millis(50);
        config.timing.exchange = Duration::from_millis(200);
        config.timing.exchange_idle = Duration::from_secs(2);
        config.timing.hold = Duration::from_millis(50);
        config
    }

    /// Nodes far apart: pushed every 20 ms, with patience.
    pub fn wan() -> Self {
        let mut config = Self::lan();
        config.timing.flush = Duration::from_millis(20);
        config.timing.relay = Duration::from_secs(2);
        config.timing.exchange = Duration::from_secs(3);
        config.timing.exchange_idle = Duration::from_secs(15);
        config.timing.retry = Duration::from_secs(15);
        config.timing.hold = Duration::from_secs(1);
        config
    }

    /// Checks that the settings make sense; [`start`](crate::DistributedData::start) does so too.
    ///
    /// # Errors
    ///
    /// [`ConfigError`] names the setting and what it must be.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.timing.validate()?;
        let keeps = self.stop_timeout <= MAX_INTERVAL;
        ConfigError::unless(keeps, "stop_timeout", "must be at most 365 days")?;
        if let Durability::Behind { interval } = self.durability {
            let keeps = (MIN_INTERVAL..=MAX_INTERVAL).contains(&interval);
            ConfigError::unless(keeps, "durability", "must be from 1 ms to 365 days")?;
        }
        let keeps = self.max_memory.is_none_or(|max| max.bytes() > 0);
        ConfigError::unless(keeps, "max_memory", "must be more than 0")?;
        let keeps = self.deadline <= MAX_DEADLINE;
        ConfigError::unless(keeps, "deadline", "must be at most 30 s")
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self::lan()
    }
}
