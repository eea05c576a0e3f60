//! A simulated machine with a clock, a data directory and a node process.

use std::collections::BTreeMap;
use std::time::Duration;

use dd_gossip::{
    Member, Membership, NodeId, NodeState, ReaderMembership, Replica, StoreReport, Swim,
    SwimTiming, Time, membership_frame,
};
use dd_testkit::FaultyDisk;

use crate::REPORT_INTERVAL;
use crate::sim::machines::history::Node;
use crate::sim::machines::store::{Store, WRITE_DELAY};
use crate::sim::machines::wires::Input;
use crate::sim::machines::world::{DAY, World};

/// SWIM timing for a LAN, with fewer probes to make simulated hours cheaper.
const PROBES: SwimTiming = SwimTiming {
    probe: Duration::from_secs(4),
    answer: Duration::from_millis(300),
    suspect: Duration::from_secs(5),
    gossip: Duration::from_secs(10),
    remove_after: DAY,
};
/// Initial wall clock time, in milliseconds.
const START: u64 = 1_700_000_000_000;

pub(super) struct Machine {
    pub(super) name: NodeId,
    /// Offset of the wall clock from true time, in milliseconds.
    pub(super) ahead: i64,
    pub(super) process: Option<Process>,
    /// Set while the process is paused.
    pub(super) pause: Option<PauseState>,
    /// Input that is queued until the process resumes.
    pub(super) inbox: Vec<Input>,
    /// When the process's next timer fires.
    pub(super) due: Time,
    /// Whether the node should be running at the end of the history.
    pub(super) belongs: bool,
    /// The highest wall clock reading at any process start.
    started: u64,
    /// Whether the start time in `started` has been persisted to the data directory.
    pub(super) keeps_start: bool,
    /// Whether the node has ever had a store.
    pub(super) has_run: bool,
    /// When the node's previous store started and stopped.
    pub(super) ran: Option<(Time, Time)>,
    pub(super) files: FaultyDisk,
    pub(super) members: Vec<Member>,
    /// How long the node has waited for missing members, as saved in its data directory.
    pub(super) incomplete_for: Duration,
}

/// Describes a process pause.
#[derive(Clone, Copy)]
pub(super) struct PauseState {
    pub(super) since: Time,
    /// Whether the monotonic clock is stopped too.
    pub(super) sleeps: bool,
}

pub(super) struct Process {
    began: Time,
    /// Total time that the monotonic clock missed while suspended.
    pub(super) uncounted: Duration,
    /// When the driver loop last ran, on the process's monotonic clock.
    last_tick: Time,
    pub(super) membership: Box<dyn Membership>,
    pub(super) store: Option<Store>,
    /// When the store's next timer fires, on the process's monotonic clock.
    store_due: Option<Time>,
    /// The connection number for each connected node.
    pub(super) wires: BTreeMap<usize, u64>,
    /// The last membership version that was handled, and the node's own state.
    version: Option<(u64, NodeState)>,
    /// From when the next tick makes the store report to the membership service.
    report_at: Time,
    has_store: bool,
    /// Whether the node began as the only member of its cluster, until its first store starts.
    pub(super) started_alone: bool,
}

/// The role in which a process starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StartRole {
    /// Bootstraps the cluster.
    Founder,
    Member,
    Reader,
    /// Joins the cluster but never opens a store.
    Joiner,
}

impl Machine {
    pub(super) fn new(node: Node) -> Self {
        let name = format!("{node:?}").to_lowercase();
        Self {
            name: name.parse().expect("the node name is valid"),
            ahead: 0,
            process: None,
            pause: None,
            inbox: Vec::new(),
            due: Time::ZERO,
            belongs: false,
            started: 0,
            keeps_start: false,
            has_run: false,
            ran: None,
            files: FaultyDisk::new(),
            members: Vec::new(),
            incomplete_for: Duration::ZERO,
        }
    }

    /// Returns true if the process is running and not paused.
    pub(super) fn is_awake(&self) -> bool {
        self.process.is_some() && self.pause.is_none()
    }

    /// Kills the process, and deletes the data directory if `is_wiped` is set.
    pub(super) fn kill(&mut self, now: Time, is_wiped: bool) {
        let store = self.process.take().and_then(|process| process.store);
        self.ran = store.map(|store| (store.began, now)).or(self.ran);
        self.pause = None;
        self.inbox.clear();
        if is_wiped {
            (self.files, self.members) = (FaultyDisk::new(), Vec::new());
            self.incomplete_for = Duration::ZERO;
            self.keeps_start = false;
        }
    }

    /// Returns true if the machine holds no cluster state.
    pub(super) fn has_nothing(&self) -> bool {
        self.members.is_empty() && self.replica().is_none_or(Replica::is_candidate)
    }

    pub(super) fn replica(&self) -> Option<&Replica> {
        let store = self.process.as_ref()?.store.as_ref()?;
        Some(&store.replica)
    }
}

impl Process {
    /// Converts `now` to the process's monotonic time.
    pub(super) fn time(&self, now: Time) -> Time {
        Time::from_start(now.since(self.began).saturating_sub(self.uncounted))
    }

    fn due(&self) -> Option<Time> {
        let dues = [self.membership.poll_timeout(), self.store_due];
        let due = dues.into_iter().flatten().min()?;
        Some(self.began + self.uncounted + due.since_start())
    }

    fn update_store_timer(&mut self) {
        self.store_due = self.store.as_ref().map(Store::due);
    }
}

impl World {
    pub(super) fn wall(&self, at: usize) -> u64 {
        let wall = START + self.now.since_start().as_millis() as u64;
        wall.saturating_add_signed(self.machines[at].ahead)
    }

    /// Starts a process in the same way as `Cluster::join`.
    pub(super) fn start(&mut self, at: usize, begin: StartRole) -> Result<(), String> {
        self.end(at)?;
        let (wall, random) = (self.wall(at), self.rng.next_u64());
        let region = self.region(at);
        let machine = &mut self.machines[at];
        let (name, address) = (machine.name.clone(), format!("{}:7400", machine.name));
        self.has_gone_back |= wall < machine.started && !machine.keeps_start;
        if wall > machine.started {
            (machine.started, machine.keeps_start) = (wall, false);
        }
        let membership: Box<dyn Membership> = if begin == StartRole::Reader {
            let reader = ReaderMembership::new(name, address, random);
            Box::new(reader.in_region(region))
        } else {
            let generation = wall << 16 | random & 0xffff;
            let founds = begin == StartRole::Founder;
            let timing = SwimTiming {
                remove_after: self.setting.shorten(DAY),
                ..PROBES
            };
            let mut swim = Swim::new(name.clone(), address, generation, founds, timing, random);
            swim = swim.in_region(region);
            if let Some(nodes) = self.setting.nodes {
                swim = swim.of_nodes(nodes);
            }
            let was_member = |member: &Member| member.node == name && member.state.is_member();
            if machine.members.iter().any(was_member) {
                swim = swim.resume(&machine.members);
                swim.handle_store_report(Time::ZERO, StoreReport::default());
            }
            Box::new(swim)
        };
        let members = membership.members();
        let members = members.iter().filter(|member| member.state.is_member());
        machine.process = Some(Process {
            started_alone: membership.state().stage.has_joined() && members.count() == 1,
            began: self.now,
            uncounted: Duration::ZERO,
            last_tick: Time::ZERO,
            membership,
            store: None,
            store_due: None,
            wires: BTreeMap::new(),
            version: None,
            report_at: Time::ZERO,
            has_store: begin != StartRole::Joiner,
        });
        self.tick(at)?;
        self.update_connections()
    }

    /// Returns the time up to which the machine's writes are certain to be on disk, and on any
    /// reachable nodes.
    pub(super) fn written_until(&self, at: usize) -> Time {
        let machine = &self.machines[at];
        let ended = machine.ran.filter(|_| machine.process.is_none());
        let last = machine.pause.map(|pause| pause.since);
        let last = last.or(ended.map(|(_, end)| end)).unwrap_or(self.now);
        last.before(WRITE_DELAY * 2)
    }

    /// Stops checking the keys that the process on `at` wrote, if it is isolated and its clock is
    /// wrong. The deadlines that it set are never corrected if it exits before reaching a peer.
    pub(super) fn exempt_deadlines(&mut self, at: usize) {
        let machine = &self.machines[at];
        let is_wrong = machine.ahead.abs() >= 1_000;
        let process = machine.process.as_ref().filter(|_| is_wrong);
        if let Some(process) = process.filter(|process| process.wires.is_empty()) {
            self.exempt_keys(at, process.began);
        }
    }

    /// Stops the process, if any, and closes its connections. A paused process cannot flush to disk
    /// first.
    pub(super) fn end(&mut self, at: usize) -> Result<(), String> {
        if self.machines[at].is_awake() {
            self.write(at)?;
        } else if self.machines[at].process.is_some() {
            self.exempt_keys(at, self.written_until(at));
        }
        self.exempt_deadlines(at);
        self.machines[at].kill(self.now, false);
        for other in 0..self.machines.len() {
            self.close_connection(at, other)?;
        }
        Ok(())
    }

    /// Runs one iteration of the driver loop, in the same order as the real driver. Does nothing
    /// while the process is paused.
    pub(super) fn tick(&mut self, at: usize) -> Result<(), String> {
        self.tick_after_input(at, true)
    }

    /// Runs one iteration of the driver loop after handling an input. `was_for_store` is false if
    /// the input only concerned membership.
    pub(super) fn tick_after_input(
        &mut self,
        at: usize,
        was_for_store: bool,
    ) -> Result<(), String> {
        let machine = &mut self.machines[at];
        let is_awake = machine.is_awake();
        let Some(process) = machine.process.as_mut().filter(|_| is_awake) else {
            return Ok(());
        };
        let time = process.time(self.now);
        if time < std::mem::replace(&mut process.last_tick, time) {
            return Err(format!("time went backwards on {}", machine.name));
        }
        let has_changed = self.tick_membership(at)?;
        let process = self.machines[at].process.as_ref();
        let store_due = process.and_then(|process| process.store_due);
        let is_due = store_due.is_some_and(|due| due <= time);
        if was_for_store || has_changed || is_due {
            self.tick_store(at, is_due)?;
            if let Some(process) = &mut self.machines[at].process {
                process.update_store_timer();
            }
        }
        let machine = &mut self.machines[at];
        let due = machine.process.as_ref().and_then(Process::due);
        let soon = self.now + Duration::from_micros(1);
        machine.due = due.map_or(Time::from_start(Duration::MAX), |due| due.max(soon));
        Ok(())
    }

    /// Drives the membership protocol and returns true if the member list changed.
    fn tick_membership(&mut self, at: usize) -> Result<bool, String> {
        let now = self.now;
        let Some(process) = &mut self.machines[at].process else {
            return Ok(false);
        };
        let time = process.time(now);
        if let Some(store) = &process.store
            && (store.replica.is_candidate() || process.report_at <= time)
        {
            process.report_at = time + REPORT_INTERVAL;
            let report = store.replica.report_for_membership();
            process.membership.handle_store_report(time, report);
        }
        if process
            .membership
            .poll_timeout()
            .is_some_and(|due| due <= time)
        {
            process.membership.handle_timeout(time);
        }
        let version = (process.membership.version(), process.membership.state());
        let has_changed = process.version.replace(version) != Some(version);
        let messages = std::iter::from_fn(|| process.membership.poll_message());
        let messages: Vec<_> = messages.collect();
        let unwanted = std::iter::from_fn(|| process.membership.poll_unwanted());
        let unwanted: Vec<NodeId> = unwanted.collect();
        for message in messages {
            if let Some(to) = self.number(&message.to) {
                self.send(at, to, membership_frame(&message.bytes), message.lossy);
            }
        }
        for node in unwanted {
            if let Some(other) = self.number(&node) {
                self.close_connection(at, other)?;
            }
        }
        if has_changed {
            self.members_changed(at)?;
        }
        Ok(has_changed)
    }

    fn members_changed(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let Some(process) = &mut self.machines[at].process else {
            return Ok(());
        };
        let time = process.time(now);
        let members = process.membership.members();
        let may_start = self.setting.starts_early || process.membership.state().stage.has_joined();
        match &mut process.store {
            Some(store) => {
                store.replica.handle_membership(time, &*process.membership);
                store.write_at.get_or_insert(time + WRITE_DELAY);
            }
            None if process.has_store && may_start => self.start_store(at)?,
            None => {}
        }
        self.serve_if_admitted(at)?;
        self.check_removals(at, &members)
    }
}
