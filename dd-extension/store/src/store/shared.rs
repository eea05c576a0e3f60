//! The state that the handles of a store, its driver and its subscriptions have in common.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use crdt_core::kernel::{Node, NodeRef};
use crdt_core::{Name, ReplicaId, Shape};
use dd_gossip::{FedReader, Member, NodeId, Replica, StaleViews, Time, TransportStats, View};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::cluster::certificate::Certificate;
use crate::store::backlog::Backlog;
use crate::store::by_bytes::{Contribution, Number};
use crate::store::deadlines::Deadlines;
use crate::store::disk::Disk;
use crate::store::hands::Hands;
use crate::store::member_log::MemberLog;
use crate::store::memory::{MaxMemory, Memory};
use crate::store::quorum::{Barrier, BarrierCounts};
use crate::store::status::Repair;
use crate::store::subscribers::Subscribers;
use crate::wall_clock::wall;

/// Keys with values of more than one type that are listed at one time, at most; further ones are not logged either.
pub(crate) const MAX_CONFLICTS: usize = 1024;
/// Refusals by the transport that are kept for the status.
pub(crate) const MAX_REFUSALS: usize = 16;

/// A process that wakes so much too late stood still.
const STANDSTILL: Duration = Duration::from_secs(3);

/// How long a reader waits for the replica before it looks whether that is at work for long; then twice as long, and
/// so on.
const PATIENCE: Duration = Duration::from_micros(200);
const MAX_PATIENCE: Duration = Duration::from_millis(50);

/// The order that a driver has. It stops too when nobody is left who could give one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Run,
    /// Somebody waits until it has stopped.
    Stop,
    /// Its [`DistributedData`](crate::DistributedData) was dropped.
    End,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) node: NodeId,
    pub(crate) replica: RwLock<Replica>,
    /// The replica's stale view.
    pub(crate) stale_views: StaleViews,
    /// Also asked for inside of closures, which hold the replica's lock.
    pub(crate) replica_id: Mutex<ReplicaId>,
    pub(crate) subscribers: Subscribers,
    pub(crate) hands: Hands,
    pub(crate) backlog: Backlog,
    pub(crate) stopped: AtomicBool,
    /// A call was made through a handle.
    used: AtomicBool,
    /// Held to write by whoever keeps the replica for long. Tasks that need it wait here before they take its lock, where they
    /// would stop a thread of the runtime.
    pub(crate) pause: Arc<tokio::sync::RwLock<()>>,
    /// Wakes the driver.
    pub(crate) work: Notify,
    /// When the driver wakes next, in nanoseconds since the start; `u64::MAX` while it is awake. Written under the lock of
    /// the replica.
    sleeps_until: AtomicU64,
    /// Wakes those who wait for other nodes.
    pub(crate) progress: Notify,
    pub(crate) deadline: Duration,
    pub(crate) deadlines: Deadlines,
    pub(crate) ready: watch::Sender<bool>,
    pub(crate) transport_stats: Mutex<TransportStats>,
    pub(crate) members: Mutex<Vec<Member>>,
    pub(crate) member_log: Mutex<MemberLog>,
    pub(crate) readers: Mutex<Vec<FedReader>>,
    pub(crate) refusals: Mutex<VecDeque<((String, String), SystemTime)>>,
    /// How many refusals there were in all.
    pub(crate) refusal_count: AtomicU64,
    pub(crate) barriers: Mutex<BarrierCounts>,
    /// Barriers that the driver is to end.
    pub(crate) given_up: Mutex<Vec<Barrier>>,
    /// Locked before the replica, if both are.
    pub(crate) conflicts: Mutex<BTreeSet<Name>>,
    pub(crate) round_trips: Mutex<BTreeMap<NodeId, Duration>>,
    pub(crate) diverged: Mutex<BTreeMap<NodeId, SystemTime>>,
    /// The last time in which this process stood still: its end, and how long it was.
    pub(crate) standstill: Mutex<Option<(SystemTime, Duration)>>,
    pub(crate) repairs: Mutex<VecDeque<Repair>>,
    pub(crate) certificate: Certificate,
    /// Numbers of servers, while these keep them.
    pub(crate) contributed: Mutex<BTreeMap<Contribution, Weak<dyn Number>>>,
    /// The disk, if the node has a folder.
    pub(crate) disk: Option<Arc<Disk>>,
    pub(crate) memory: Memory,
    /// How many nodes the cluster should have, if that was said.
    pub(crate) expected_nodes: Option<usize>,
    started: Instant,
}

impl Inner {
    pub(crate) fn new(
        replica: Replica,
        deadline: Duration,
        started: Instant,
        certificate: Certificate,
        disk: Option<Arc<Disk>>,
        max_memory: Option<MaxMemory>,
        expected_nodes: Option<usize>,
    ) -> Self {
        let ready = replica.is_caught_up();
        let memory = Memory::new(max_memory, replica.is_reader());
        Self {
            node: replica.node().clone(),
            replica_id: Mutex::new(replica.replica_id()),
            stale_views: replica.stale_views().clone(),
            replica: RwLock::new(replica),
            subscribers: Subscribers::default(),
            hands: Hands::default(),
            backlog: Backlog::default(),
            stopped: AtomicBool::new(false),
            used: AtomicBool::new(false),
            pause: Arc::default(),
            work: Notify::new(),
            sleeps_until: AtomicU64::new(u64::MAX),
            progress: Notify::new(),
            deadline,
            deadlines: Deadlines::default(),
            ready: watch::Sender::new(ready),
            transport_stats: Mutex::default(),
            members: Mutex::default(),
            member_log: Mutex::default(),
            readers: Mutex::default(),
            refusals: Mutex::default(),
            refusal_count: AtomicU64::default(),
            barriers: Mutex::default(),
            given_up: Mutex::default(),
            conflicts: Mutex::default(),
            round_trips: Mutex::default(),
            diverged: Mutex::default(),
            standstill: Mutex::default(),
            repairs: Mutex::default(),
            certificate,
            contributed: Mutex::default(),
            disk,
            memory,
            expected_nodes,
            started,
        }
    }

    pub(crate) fn replica_id(&self) -> ReplicaId {
        *self.replica_id.lock()
    }

    /// Wakes the driver if it has something to do after a local write, for whose lock this is called: a frame that
    /// is due before it would wake, or subscribers to be told. Waking it costs more than most writes.
    pub(crate) fn wake_after(&self, replica: &Replica) {
        let due = nanos(replica.poll_timeout());
        if due < self.sleeps_until.load(Ordering::Relaxed) || !self.subscribers.is_empty() {
            self.work.notify_one();
        }
    }

    /// The driver will sleep; says until when. What is written from now on wakes it if it is due before.
    pub(crate) fn sleep(&self) -> Time {
        // Nobody writes meanwhile.
        let replica = self.replica.read();
        let due = replica.poll_timeout();
        self.sleeps_until.store(nanos(due), Ordering::Relaxed);
        due
    }

    /// The driver is awake.
    pub(crate) fn awake(&self) {
        self.sleeps_until.store(u64::MAX, Ordering::Relaxed);
    }

    /// The driver wakes after it was due for so long: its process was stopped, or its machine, or others kept the processor.
    pub(crate) fn note_late(&self, late: Duration) {
        if late >= STANDSTILL {
            log!(
                warn, node = %self.node, seconds = late.as_secs(),
                "this process stood still: its machine was suspended, moved or overloaded"
            );
            *self.standstill.lock() = Some((SystemTime::now(), late));
        }
    }

    /// A number that a server contributes, if one does.
    pub(crate) fn contributed(&self, what: Contribution) -> Option<u64> {
        let number = self.contributed.lock().get(&what)?.upgrade()?;
        Some(number.now())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub(crate) fn is_used(&self) -> bool {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn note_use(&self) {
        // All threads would wait for a place in memory that each call writes.
        if !self.is_used() {
            self.used.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn now(&self) -> Time {
        Time::from_start(self.started.elapsed())
    }

    pub(crate) fn instant(&self, time: Time) -> Instant {
        let far = Duration::from_secs(60 * 60);
        self.started + time.since_start().min(self.started.elapsed() + far)
    }

    /// The value of one shape under a key: an O(1) snapshot.
    pub(crate) fn value(&self, key: &[u8], shape: &Shape) -> Option<Node> {
        let of_replica = |replica: &Replica| {
            let over = replica.is_over(key, wall());
            let value = replica.value(key, shape).filter(|_| !over);
            value.map(NodeRef::to_node)
        };
        let of_view = |view: &View| view.value(key, shape, wall()).map(NodeRef::to_node);
        self.look(of_replica, of_view)
    }

    /// Looks at the replica; during a long step, at its state before that.
    pub(crate) fn look<R>(
        &self,
        of_replica: impl FnOnce(&Replica) -> R,
        of_view: impl FnOnce(&View) -> R,
    ) -> R {
        let mut patience = PATIENCE;
        loop {
            if let Some(replica) = self.replica.try_read() {
                return of_replica(&replica);
            }
            if let Some(view) = self.stale_views.view() {
                return of_view(&view);
            }
            if let Some(replica) = self.replica.try_read_for(patience) {
                return of_replica(&replica);
            }
            // Each timeout gives up the place in the lock's queue, so the next wait is longer.
            patience = (patience * 2).min(MAX_PATIENCE);
        }
    }

    pub(crate) fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        self.look(
            |replica| replica.keys(prefix, after, limit),
            |view| view.keys(prefix, after, limit),
        )
    }
}

pub(crate) fn nanos(time: Time) -> u64 {
    u64::try_from(time.since_start().as_nanos()).unwrap_or(u64::MAX)
}
