//! Decides how long a Redis command may take.
//!
//! Time is virtual, so work is free, and any delay is a wait. A command must be answered within
//! [`PROMPT`], plus the time that each of the [`REASONS`] allows it.

use std::time::{Duration, UNIX_EPOCH};

use dd_host::Host;
use dd_store::MAX_WRITE_WAIT;
use dd_store::types::kernel::Dot;

use crate::checks::Excuse;
use crate::health::{DELIVERY_TIME, QUORUM_TIME};
use crate::world::World;

/// Time in which a node answers a command that has no reason to wait.
const PROMPT: Duration = Duration::from_millis(5);
/// Extra time for each command of a pipeline that backpressure slows down.
pub(crate) const TIME_PER_COMMAND: Duration = Duration::from_millis(5);
/// Number of events plus KiB that a peer may always lack without slowing a writer.
const MIN_WINDOW: u64 = 64;
/// Time after which a silent peer no longer slows a writer. It counts from the first write that the
/// peer has missed, because nothing else shows the writer that it makes no progress.
const STALL_TIME: Duration = Duration::from_secs(1);
/// Time after which a node has noticed a change of its resident memory.
pub(crate) const MEASURE_TIME: Duration = Duration::from_millis(20);
/// Time after which a write to an expired key stops waiting for a majority.
pub(crate) const MAX_HORIZON_WAIT: Duration = Duration::from_secs(2);
/// The commands that wait until all writes are on the node's disk.
pub(crate) const SAVE_COMMANDS: [&str; 2] = ["SAVE", "WAITAOF 1 0 0"];

pub(crate) const NOT_PROMPT: &str = "a command waited without a reason";
pub(crate) const OVERDUE: &str = "a command waited longer than its reasons allow";

/// Returns how long the request may wait, or `None` if the reason does not apply to it.
type Reason = fn(&World, &Request<'_>) -> Option<Duration>;

/// The reasons that the manual gives for a command to wait, as far as the workloads meet them.
const REASONS: &[(Excuse, Reason)] = &[
    ("the command is WAIT", timeout_of_wait),
    ("the command waits for an fsync", fsync),
    ("the rate limiter may have to lease units", lease),
    ("a peer is behind, which slows writers", backpressure),
    ("the command writes to an expired key", expired_key),
];

/// A pipeline that a client has sent.
pub(crate) struct Request<'a> {
    node: usize,
    /// One command per line.
    commands: &'a str,
    sent_at: Duration,
    /// The number of events that the node had created by then.
    events_before: u64,
    /// The peers that lacked a window of the node's events at that time.
    behind: Vec<usize>,
    /// The peers that lacked an event which was [`STALL_TIME`] old.
    overdue: Vec<usize>,
    /// Whether the node was already slowing its writers.
    was_slowed: bool,
    /// The shortest TTL, at that time, of the values that the commands add to.
    shortest_ttl: Option<Duration>,
}

impl<'a> Request<'a> {
    /// Describes `commands`, which are about to be sent to `node`.
    pub(crate) fn new(world: &World, node: usize, commands: &'a str) -> Self {
        let mut behind = Vec::new();
        let latest = world.latest_event(node);
        // The other half of the window may be acknowledgements in flight.
        if let Some(event) = latest.and_then(|it| half_a_window_before(world, node, it)) {
            behind.extend((0..world.machines.len()).filter(|peer| !world.has_event(*peer, event)));
        }
        let old = world.event_before(node, world.now().saturating_sub(STALL_TIME));
        let is_overdue = |peer: &usize| old.is_some_and(|event| !world.has_event(*peer, event));
        Self {
            node,
            overdue: (0..world.machines.len()).filter(is_overdue).collect(),
            commands,
            sent_at: world.now(),
            events_before: latest.map_or(0, |event| event.seq),
            behind,
            was_slowed: world
                .process(node)
                .is_some_and(|it| it.store().is_some_and(|store| !store.by_bytes().has_room())),
            shortest_ttl: shortest_ttl(world, node, commands),
        }
    }

    /// Records the size of the request, which has just been answered, if it has created events.
    pub(crate) fn record_size(&self, world: &World) {
        let latest = world.latest_event(self.node);
        if let Some(latest) = latest.filter(|it| it.seq > self.events_before) {
            let first = Dot::new(latest.replica, self.events_before + 1);
            let mut writes = world.machines[self.node].recent_writes.borrow_mut();
            writes.retain(|(it, _)| it.replica == first.replica && it.seq + MIN_WINDOW > first.seq);
            writes.push((first, self.commands.len() as u64));
        }
    }

    /// Checks the time until the reply, which has just arrived. `excuse` allows any delay.
    pub(crate) fn check_time(&self, world: &World, excuse: Option<Excuse>) {
        let waited = world.now() - self.sent_at;
        let reasons: Vec<_> = REASONS
            .iter()
            .filter_map(|(name, reason)| Some((*name, reason(world, self)?)))
            .collect();
        let command = self.commands.lines().next().unwrap_or_default();
        let example = format_args!("n{}: {command:.60} took {waited:?}", self.node);
        let first = reasons.first().map(|(name, _)| *name);
        world.expect_unless(excuse.or(first), waited <= PROMPT, NOT_PROMPT, example);
        if excuse.is_none() && first.is_some() {
            let allowed = PROMPT + reasons.iter().map(|(_, time)| *time).sum::<Duration>();
            world.expect(waited <= allowed, OVERDUE, (example, &reasons));
        }
    }

    /// Estimates how much the request has written: its events plus its size in KiB. One command,
    /// such as `FLUSHALL`, can create many events.
    fn weight(&self, world: &World) -> u64 {
        let events = world.latest_event(self.node).map_or(0, |event| event.seq);
        events.saturating_sub(self.events_before) + self.commands.len() as u64 / 1024
    }

    fn time_when_slowed(&self, world: &World) -> Duration {
        MAX_WRITE_WAIT + TIME_PER_COMMAND * self.weight(world) as u32
    }
}

/// Returns the newest event of `node` from which its writes up to `latest` weigh more than half a
/// window. Each event and each KiB weighs one.
fn half_a_window_before(world: &World, node: usize, latest: Dot) -> Option<Dot> {
    let writes = world.machines[node].recent_writes.borrow();
    let weight = |from: &Dot| {
        let is_later = |first: &Dot| first.replica == from.replica && first.seq >= from.seq;
        let later = writes.iter().filter(|(first, _)| is_later(first));
        latest.seq - from.seq + 1 + later.map(|(_, bytes)| bytes).sum::<u64>() / 1024
    };
    (1..=latest.seq)
        .rev()
        .map(|seq| Dot::new(latest.replica, seq))
        .find(|event| weight(event) > MIN_WINDOW / 2)
}

fn timeout_of_wait(_: &World, request: &Request<'_>) -> Option<Duration> {
    let (_, millis) = request.commands.strip_prefix("WAIT ")?.split_once(' ')?;
    millis.parse().ok().map(Duration::from_millis)
}

fn fsync(world: &World, request: &Request<'_>) -> Option<Duration> {
    // A commit that has already begun may lack the latest writes.
    SAVE_COMMANDS
        .contains(&request.commands)
        .then(|| 2 * world.settings.fsync_time)
}

fn lease(world: &World, request: &Request<'_>) -> Option<Duration> {
    request.commands.starts_with("CL.THROTTLE").then(|| {
        // It may wait for the node's current request for units, and then for a request of its own.
        let since = request.sent_at.saturating_sub(QUORUM_TIME);
        let has_spares = world.running_nodes().len() > world.size;
        match has_spares || world.separation_from_any(request.node, since).is_some() {
            true => 2 * QUORUM_TIME,
            false => 2 * DELIVERY_TIME,
        }
    })
}

fn backpressure(world: &World, request: &Request<'_>) -> Option<Duration> {
    let (node, since) = (request.node, request.sent_at.saturating_sub(STALL_TIME));
    let fills_window = request.weight(world) > MIN_WINDOW / 2;
    // The first commands of a pipeline may take what is left of a window.
    let may_be_full = request.was_slowed || request.commands.lines().count() > 1;
    let has_stalled = |peer: &usize| {
        let is_absent =
            world.process(*peer).is_none() && world.machines[*peer].killed_at.get().is_zero();
        world.stayed_apart(node, *peer, since) && (is_absent || request.overdue.contains(peer))
    };
    let is_slowed = (0..world.machines.len())
        .filter(|peer| *peer != node && !has_stalled(peer))
        .any(|peer| {
            // On a slow link, a window can be full of events that the peer already has.
            let delays_acks = world
                .slowness(DELIVERY_TIME, world.name(node), world.name(peer), since)
                .is_some();
            fills_window
                || may_be_full && delays_acks
                || request.behind.contains(&peer)
                || world
                    .network
                    .was_busy(world.name(node), world.name(peer), since)
        });
    is_slowed.then(|| request.time_when_slowed(world))
}

fn expired_key(world: &World, request: &Request<'_>) -> Option<Duration> {
    let has_expired = request.sent_at + request.shortest_ttl? <= world.now();
    has_expired.then(
        || match world.lack_of_voters(request.node, request.sent_at) {
            Some(_) => MAX_HORIZON_WAIT,
            None => DELIVERY_TIME,
        },
    )
}

/// Returns the shortest TTL on `node` of the stored values that `commands` add to. It is zero for
/// one that has expired.
fn shortest_ttl(world: &World, node: usize, commands: &str) -> Option<Duration> {
    let process = world.process(node)?;
    let store = process.store()?.by_bytes();
    let deadline = |line: &str| {
        let arguments = line.strip_prefix("INCR ").or(line.strip_prefix("HSET "))?;
        let key = arguments.split(' ').next()?;
        store.view().values(0).deadline(key.as_bytes())
    };
    let first = UNIX_EPOCH + Duration::from_millis(commands.lines().filter_map(deadline).min()?);
    Some(first.duration_since(process.host.now()).unwrap_or_default())
}
