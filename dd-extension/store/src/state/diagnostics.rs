//! What the driver and the handles record for the status report.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use crdt_core::Name;
use dd_cluster::TransportHealth;
use dd_gossip::{Damage, NodeId, TransportStats};
use parking_lot::{FairMutex, Mutex};

use crate::state::histogram::Histogram;
use crate::state::mismatches::Mismatches;
use crate::state::reporters::Reporter;

/// Measurements and recent incidents. They are only reported, and do not affect replication.
#[derive(Debug, Default)]
pub(crate) struct Diagnostics {
    pub(crate) transport_stats: Mutex<TransportStats>,
    pub(crate) transport_health: Mutex<TransportHealth>,
    pub(crate) round_trips: Mutex<BTreeMap<NodeId, Duration>>,
    /// The most recent refused connections and frames, as `((peer, reason), time)`.
    pub(crate) refusals: Mutex<VecDeque<((String, String), SystemTime)>>,
    /// Total number of refusals.
    pub(crate) refusal_count: AtomicU64,
    /// Number of requests that rate-limit layers have counted on this node alone.
    pub(crate) rate_limit_fallbacks: AtomicU64,
    /// Number of budget keys that restores and reverts have skipped.
    pub(crate) skipped_budget_keys: AtomicU64,
    /// Keys that were found with values of several types. Lock this before the replica. The lock
    /// is fair, because a busy driver takes it again as soon as it has released it.
    pub(crate) conflicts: FairMutex<BTreeSet<Name>>,
    pub(crate) mismatches: Mismatches,
    /// Peers that had a different state after the same events, and when that was first detected.
    pub(crate) diverged: Mutex<BTreeMap<NodeId, SystemTime>>,
    pub(crate) repairs: Mutex<VecDeque<Repair>>,
    /// How often the replica has discarded late writes.
    pub(crate) discards: AtomicU64,
    /// What is wrong with each of the password, token and secret files of the node.
    pub(crate) secret_file_warnings: Mutex<BTreeMap<PathBuf, String>>,
    /// The password, token and secret files from which the node accepts two secrets.
    pub(crate) two_secrets: Mutex<BTreeMap<PathBuf, TwoSecrets>>,
    /// The servers that report for themselves, for as long as they run.
    pub(crate) reporters: Mutex<Vec<Weak<dyn Reporter>>>,
    /// The end time and duration of the most recent process stall.
    pub(crate) last_stall: Mutex<Option<(SystemTime, Duration)>>,
    /// Statistics contributed by servers, available for as long as the server keeps them alive.
    pub(crate) contributed: Mutex<BTreeMap<Contribution, Weak<dyn Number>>>,
    /// The Redis server, for as long as it runs.
    pub(crate) redis: Mutex<Option<Weak<dyn super::redis_stats::RedisStats>>>,
    /// When this process last completed a backup.
    pub(crate) last_backup: Mutex<Option<SystemTime>>,
    /// The state of the election, for as long as this node has a primary port.
    pub(crate) primary: Mutex<Weak<Mutex<PrimaryStatus>>>,
}

impl Diagnostics {
    /// Returns the reporters that are still running.
    pub(crate) fn reporters(&self) -> Vec<Arc<dyn Reporter>> {
        let reporters = self.reporters.lock();
        reporters.iter().filter_map(Weak::upgrade).collect()
    }
}

/// The state of a node's primary port. This is internal and has no stable API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryStatus {
    /// The node to which the port leads, and the number of its term.
    pub primary: Option<(NodeId, u64)>,
    /// The duration of the latest fence, if this node is the primary.
    pub fence_time: Option<Duration>,
    /// Why the port serves no clients, and since when.
    pub outage: Option<(PrimaryOutage, SystemTime)>,
    /// Whether the port has led to a serving primary at some time.
    pub has_served: bool,
    /// Whether this node is about to close the port.
    pub is_stopping: bool,
    /// The durations of the fences that this node has passed as the primary.
    pub fence_times: Histogram,
}

impl PrimaryStatus {
    /// Time within which a planned handover ends, unless the machines are overloaded.
    pub const HANDOVER_TIME: Duration = Duration::from_secs(3);

    /// Returns [`primary`](Self::primary), unless that node can't pass its fences.
    pub fn confirmed_primary(&self) -> Option<&(NodeId, u64)> {
        let is_confirmed = matches!(self.outage, None | Some((PrimaryOutage::Unreachable(_), _)));
        self.primary.as_ref().filter(|_| is_confirmed)
    }

    /// Returns why a load balancer should avoid this port, if it should. It keeps using the port in
    /// a short outage, because the port holds new connections during a handover.
    pub fn unavailability(&self) -> Option<String> {
        if self.is_stopping {
            return Some("this node is stopping".to_owned());
        }
        let Some((outage, since)) = &self.outage else {
            return (!self.has_served).then(|| PrimaryOutage::Electing.to_string());
        };
        let is_short = since.elapsed().is_ok_and(|it| it < Self::HANDOVER_TIME);
        (!self.has_served || !is_short).then(|| outage.to_string())
    }
}

/// The reason why a primary port serves no clients. This is internal and has no stable API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrimaryOutage {
    /// An election is under way, or this node is still catching up.
    Electing,
    /// Too few members are reachable and have a vote.
    NoMajority,
    /// The cluster has no more than half of its configured size.
    TooFewMembers,
    /// This member runs a version that does not know the term.
    OutdatedMember(NodeId),
    /// Connecting to the primary's port failed, with this description.
    Unreachable(String),
    /// A node has claimed the term, but no majority confirms its writes.
    Unconfirmed,
}

impl fmt::Display for PrimaryOutage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Electing => f.write_str("none has been elected yet"),
            Self::NoMajority => f.write_str("it can't reach a majority of nodes that have a vote"),
            Self::TooFewMembers => f.write_str("the cluster has no more than half of its --nodes"),
            Self::OutdatedMember(node) => write!(f, "{node} runs a version that can't elect one"),
            Self::Unreachable(error) => f.write_str(error),
            Self::Unconfirmed => f.write_str("no majority confirms the elected node's writes"),
        }
    }
}

/// Describes a password, token or secret file from which the node accepts two secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TwoSecrets {
    /// The number of a line that is accepted although it looks like prose or a comment.
    pub prose_line: Option<usize>,
}

/// A record of a repair, in which the store discarded its damaged replica and resynced from its
/// peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// When the repair happened.
    pub at: SystemTime,
    /// The damage that was detected.
    pub damage: Damage,
    /// Number of local events that no peer was known to have. They may be lost, and certainly are
    /// after a [rollback](Damage::SetBack). Events that only this node had received may also be
    /// lost if their origin is gone.
    pub unshared: u64,
}

/// Statistics on the barriers (calls that wait for other nodes) that have finished since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierCounts {
    /// Number of barriers that succeeded.
    pub reached: u64,
    /// Number of barriers that timed out, were cancelled, or were ended by the store stopping.
    pub missed: u64,
    /// Total waiting time of all finished barriers.
    pub waited: Duration,
}

/// A value that a protocol server contributes to the store's status and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Contribution {
    /// Number of connected Redis clients.
    RedisClients,
    /// Expiry time of the Redis server's certificate in Unix seconds, or 0 if there is none.
    RedisCertificateEnds,
    /// The port on which other machines can use the Redis server without a password, or 0 if they
    /// cannot.
    UnprotectedRedisPort,
    /// A digest of the Redis server's users without their passwords, or 0 if it has no users file.
    RedisUsers,
}

/// A number that can be read while it is being updated.
pub trait Number: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the current value.
    fn now(&self) -> u64;

    /// For an expiry time, returns the earlier time from which the status warns about it.
    fn warn_from(&self) -> Option<u64> {
        None
    }
}

impl Number for AtomicU64 {
    fn now(&self) -> u64 {
        self.load(Ordering::Relaxed)
    }
}

impl Number for AtomicUsize {
    fn now(&self) -> u64 {
        self.load(Ordering::Relaxed) as u64
    }
}
