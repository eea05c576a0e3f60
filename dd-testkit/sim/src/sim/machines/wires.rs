//! Simulated connections, which last until either side closes them or they time out.

use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{MemberState, NodeId, Region, Time, membership_message};

use crate::sim::machines::world::World;

/// One-way delay within a region.
const LOCAL_DELAY: Duration = Duration::from_millis(1);
/// One-way delay between regions.
const CROSS_REGION_DELAY: Duration = Duration::from_millis(40);
/// Idle timeout of a connection, matching `QuicConfig::idle_timeout`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of frames that the driver handles before checking its timers again.
const BATCH: usize = 64;

/// A connection between two processes.
#[derive(Default)]
pub(super) struct Connection {
    number: u64,
    /// When the connection stopped carrying traffic, if it has.
    silent: Option<Time>,
    /// Frames to retransmit when the connection recovers.
    stalled: Vec<Frame>,
}

/// A frame in flight.
pub(super) struct Frame {
    from: usize,
    to: usize,
    wire: u64,
    bytes: Bytes,
    may_be_lost: bool,
}

/// An input from a process's connections.
pub(super) enum Input {
    Frame(Frame),
    /// The connection to a node was closed.
    End(usize, u64),
}

impl World {
    pub(super) fn number(&self, node: &NodeId) -> Option<usize> {
        let mut machines = self.machines.iter();
        machines.position(|machine| machine.name == *node)
    }

    pub(super) fn reach(&self, a: usize, b: usize) -> bool {
        let is_parted = self.broken_links.contains(&(a.min(b), a.max(b)));
        self.partitioned.contains(&a) == self.partitioned.contains(&b) && !is_parted
    }

    /// Returns the region of machine `at`, if regions are enabled.
    pub(super) fn region(&self, at: usize) -> Option<Region> {
        let name = ["east", "west"][at % 2];
        name.parse().ok().filter(|_| self.setting.are_in_regions)
    }

    /// Schedules the delivery of `frame`.
    fn launch(&mut self, frame: Frame) {
        let is_near = !self.setting.are_in_regions || frame.from % 2 == frame.to % 2;
        let delay = if is_near {
            LOCAL_DELAY
        } else {
            CROSS_REGION_DELAY
        };
        self.order += 1;
        self.frames.insert((self.now + delay, self.order), frame);
    }

    /// Returns true if `from` is trying to connect to `to`. Every member's address is a seed.
    fn dials(&self, from: usize, to: usize) -> bool {
        let membership = |at: usize| Some(&self.machines[at].process.as_ref()?.membership);
        let (Some(own), Some(other)) = (membership(from), membership(to)) else {
            return false;
        };
        let is_known = || {
            let mut members = own.members().into_iter();
            members.any(|m| m.node == self.machines[to].name && m.state.is_member())
        };
        own.needs_seeds() && !other.is_reader() || is_known()
    }

    /// Connects reachable nodes and closes connections that have timed out.
    pub(super) fn update_connections(&mut self) -> Result<(), String> {
        for b in 0..self.machines.len() {
            for a in 0..b {
                let both = self.machines[a].is_awake() && self.machines[b].is_awake();
                let carries = both && self.reach(a, b);
                let Some(wire) = self.wires.get_mut(&(a, b)) else {
                    if carries && (self.dials(a, b) || self.dials(b, a)) {
                        self.connect(a, b)?;
                    }
                    continue;
                };
                if carries {
                    wire.silent = None;
                    let stalled = std::mem::take(&mut wire.stalled);
                    stalled.into_iter().for_each(|frame| self.launch(frame));
                } else if self.now.since(*wire.silent.get_or_insert(self.now)) >= IDLE_TIMEOUT {
                    self.close_connection(a, b)?;
                }
            }
        }
        Ok(())
    }

    /// Returns true if node `at` considers `whom` removed.
    fn has_removed(&self, at: usize, whom: usize) -> bool {
        let process = self.machines[at].process.as_ref();
        let members = process.map(|process| process.membership.members());
        let name = &self.machines[whom].name;
        members
            .into_iter()
            .flatten()
            .any(|member| member.node == *name && member.state == MemberState::Removed)
    }

    fn connect(&mut self, a: usize, b: usize) -> Result<(), String> {
        self.order += 1;
        let (now, number) = (self.now, self.order);
        let wire = Connection {
            number,
            ..Connection::default()
        };
        self.wires.insert((a, b), wire);
        for (own, other) in [(a, b), (b, a)] {
            let process = self.machines[own].process.as_ref();
            if process.is_some_and(|process| process.wires.is_empty())
                || self.has_removed(other, own)
            {
                self.exempt_if_late(own);
            }
            let name = self.machines[other].name.clone();
            if let Some(process) = &mut self.machines[own].process {
                let time = process.time(now);
                process.wires.insert(other, number);
                process.membership.handle_connected(time, &name);
                if let Some(store) = &mut process.store {
                    store.replica.handle_connected(time, &name);
                }
            }
        }
        self.tick(a)?;
        self.tick(b)
    }

    /// Closes a connection and notifies both sides. A paused process is notified when it resumes.
    pub(super) fn close_connection(&mut self, a: usize, b: usize) -> Result<(), String> {
        let Some(wire) = self.wires.remove(&(a.min(b), a.max(b))) else {
            return Ok(());
        };
        self.hand(a, Input::End(b, wire.number))?;
        self.hand(b, Input::End(a, wire.number))
    }

    pub(super) fn send(&mut self, from: usize, to: usize, bytes: Bytes, may_be_lost: bool) {
        let process = self.machines[from].process.as_ref();
        let Some(wire) = process.and_then(|process| process.wires.get(&to).copied()) else {
            return;
        };
        self.launch(Frame {
            from,
            to,
            wire,
            bytes,
            may_be_lost,
        });
    }

    /// Delivers `frame` if its connection still exists and the receiver is reachable.
    pub(super) fn arrive(&mut self, frame: Frame) -> Result<(), String> {
        let (from, to) = (frame.from, frame.to);
        let carries = self.reach(from, to);
        let wire = self.wires.get_mut(&(from.min(to), from.max(to)));
        let Some(wire) = wire.filter(|wire| wire.number == frame.wire) else {
            return Ok(());
        };
        self.carried += 1;
        self.trace.moment(self.now, to as u64);
        self.trace.bytes(&frame.bytes);
        if carries {
            return self.hand(to, Input::Frame(frame));
        }
        if !frame.may_be_lost {
            wire.stalled.push(frame);
        }
        Ok(())
    }

    fn hand(&mut self, to: usize, input: Input) -> Result<(), String> {
        if self.machines[to].pause.is_some() {
            self.machines[to].inbox.push(input);
            return Ok(());
        }
        let was_for_store = self.take(to, input)?;
        self.tick_after_input(to, was_for_store)
    }

    /// Resumes a paused process. Its timers fire before it reads queued frames, unless
    /// `reads_first` is set.
    pub(super) fn resume_process(&mut self, at: usize) -> Result<(), String> {
        if !self.setting.reads_first {
            self.tick(at)?;
        }
        let mut waiting = std::mem::take(&mut self.machines[at].inbox).into_iter();
        while waiting.len() > 0 {
            for input in waiting.by_ref().take(BATCH) {
                self.take(at, input)?;
            }
            self.tick(at)?;
        }
        self.update_connections()
    }

    /// Handles `input` on node `at`. Returns false if the input did not concern the store.
    fn take(&mut self, at: usize, input: Input) -> Result<bool, String> {
        let now = self.now;
        let other = match &input {
            Input::Frame(frame) => frame.from,
            Input::End(with, _) => *with,
        };
        let name = self.machines[other].name.clone();
        let Some(process) = &mut self.machines[at].process else {
            return Ok(false);
        };
        let time = process.time(now);
        let current = process.wires.get(&other).copied();
        let mut was_for_store = true;
        match input {
            Input::End(_, wire) if current == Some(wire) => {
                process.wires.remove(&other);
                process.membership.handle_disconnected(time, &name);
                if let Some(store) = &mut process.store {
                    store.replica.handle_disconnected(time, &name);
                }
            }
            Input::Frame(frame) if current == Some(frame.wire) => {
                let membership = &mut process.membership;
                let taken = match (membership_message(&frame.bytes), &mut process.store) {
                    (Some(message), _) => {
                        was_for_store = false;
                        message.and_then(|message| membership.handle_message(time, &name, &message))
                    }
                    (None, Some(store)) => store.replica.handle_frame(time, &name, &frame.bytes),
                    (None, None) => Ok(()),
                };
                if let Err(error) = taken {
                    let own = &self.machines[at].name;
                    self.log_line(format!("{own} rejected a frame from {name}: {error}"));
                    self.close_connection(at, other)?;
                }
            }
            _ => {}
        }
        Ok(was_for_store)
    }
}
