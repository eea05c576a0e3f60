//! A read replica that follows one node after another, enabled in some runs. It is not a member, so
//! nothing may wait for it, but it must still match the oracle.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use crdt_core::{Context, ReplicaId};
use dd_gossip::{Config, Event, Member, MemberState, NodeId, Replica, Time};
use dd_testkit::Rng;

use crate::oracle::Oracle;
use crate::sim::world::World;

/// Maximum number of frames in flight per direction.
const WINDOW: usize = 8;
/// Time allowed for the read replica to catch up after faults stop. If it has events that its
/// source lacks, it waits for a minute before it resets itself.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(200);

pub(super) struct Reader {
    rng: Rng,
    node: NodeId,
    replica: Replica,
    incarnation: u64,
    /// The node that the read replica replicates from, and that node's incarnation.
    source: Option<(usize, ReplicaId)>,
    to_reader: VecDeque<Bytes>,
    to_source: VecDeque<Bytes>,
    checked: Context,
}

impl Reader {
    pub(super) fn new(seed: u64) -> Self {
        let node: NodeId = "reader".parse().expect("the node name is valid");
        let mut reader = Self {
            rng: Rng::new(!seed),
            replica: Replica::reader(config(&node, 1), None, Time::ZERO),
            node,
            incarnation: 1,
            source: None,
            to_reader: VecDeque::new(),
            to_source: VecDeque::new(),
            checked: Context::new(),
        };
        reader.update_members(Time::ZERO, None);
        reader
    }

    fn update_members(&mut self, now: Time, source: Option<&NodeId>) {
        let up = |node: &NodeId| Member::new(node.clone(), String::new(), 0, MemberState::Up);
        let members: Vec<Member> = source.into_iter().chain([&self.node]).map(up).collect();
        self.replica.set_members(now, &members);
    }
}

fn config(node: &NodeId, incarnation: u64) -> Config {
    let cluster = "sim".parse().expect("the node name is valid");
    let replica = ReplicaId::new(u64::MAX, incarnation);
    Config::new(cluster, node.clone(), replica, u64::MAX - incarnation)
}

impl World {
    /// Drives the read replica, occasionally switching its source or resetting it.
    pub(super) fn drive_reader(&mut self) -> Result<(), String> {
        let Some(mut reader) = self.reader.take() else {
            return Ok(());
        };
        let result = self.read_with(&mut reader);
        self.reader = Some(reader);
        result
    }

    fn read_with(&mut self, reader: &mut Reader) -> Result<(), String> {
        match reader.rng.below(100) {
            0..8 => {
                let to = reader.rng.below(self.nodes.len());
                self.choose_source(reader, Some(to))?;
            }
            8..11 => self.choose_source(reader, None)?,
            11 => {
                self.choose_source(reader, None)?;
                self.reset_reader(reader);
            }
            _ => {}
        }
        for _ in 0..reader.rng.below(30) {
            self.deliver_reader_frames(reader)?;
        }
        Ok(())
    }

    fn reset_reader(&mut self, reader: &mut Reader) {
        reader.incarnation += 1;
        let config = config(&reader.node, reader.incarnation);
        reader.replica = reader.replica.reset(config.replica, config.nonce, self.now);
        reader.checked = Context::new();
        reader.update_members(self.now, None);
        self.tally.readers_made_anew += 1;
    }

    /// Disconnects from the current source and connects to `to`, if given.
    fn choose_source(&mut self, reader: &mut Reader, to: Option<usize>) -> Result<(), String> {
        let now = self.now;
        if let Some((at, process)) = reader.source.take() {
            let id = self.nodes[at].id.clone();
            reader.replica.handle_disconnected(now, &id);
            if let Some(source) = self.running(at, process) {
                source.handle_disconnected(now, &reader.node);
                self.pump(at, "a read replica disconnecting")?;
            }
        }
        (reader.to_reader, reader.to_source) = Default::default();
        let Some(at) = to.filter(|at| self.nodes[*at].replica.is_some()) else {
            reader.update_members(now, None);
            return Ok(());
        };
        let id = self.nodes[at].id.clone();
        reader.update_members(now, Some(&id));
        reader.replica.handle_connected(now, &id);
        if let Some(source) = &mut self.nodes[at].replica {
            source.handle_connected(now, &reader.node);
            reader.source = Some((at, source.replica_id()));
        }
        self.pump(at, "a read replica connecting")
    }

    fn running(&mut self, at: usize, process: ReplicaId) -> Option<&mut Replica> {
        let replica = self.nodes[at].replica.as_mut();
        replica.filter(|replica| replica.replica_id() == process)
    }

    /// Queues outgoing frames and delivers at most one in each direction.
    fn deliver_reader_frames(&mut self, reader: &mut Reader) -> Result<(), String> {
        let now = self.now;
        if reader.replica.poll_timeout() <= now {
            reader.replica.handle_timeout(now);
        }
        let Some((at, process)) = reader.source else {
            return self.check_reader(reader);
        };
        let id = self.nodes[at].id.clone();
        let name = reader.node.clone();
        let Some(source) = self.running(at, process) else {
            return self.choose_source(reader, None);
        };
        while reader.to_reader.len() < WINDOW
            && let Some(frame) = source.poll_transmit(now, &name)
        {
            reader.to_reader.push_back(frame);
        }
        if let Some(frame) = reader.to_source.pop_front() {
            let handled = source.handle_frame(now, &name, &frame);
            handled.map_err(|error| {
                format!("node {at} rejected a frame from the read replica: {error}")
            })?;
            self.pump(at, "a frame from the read replica")?;
        }
        if let Some(frame) = reader.to_reader.pop_front() {
            let handled = reader.replica.handle_frame(now, &id, &frame);
            handled
                .map_err(|error| format!("the read replica rejected a frame from {id}: {error}"))?;
        }
        while reader.to_source.len() < WINDOW
            && let Some(frame) = reader.replica.poll_transmit(now, &id)
        {
            reader.to_source.push_back(frame);
        }
        let events: Vec<Event> = std::iter::from_fn(|| reader.replica.poll_event()).collect();
        for event in events {
            match event {
                Event::Damaged(_) => {
                    self.choose_source(reader, None)?;
                    self.reset_reader(reader);
                    return Ok(());
                }
                Event::Diverged(peer) => {
                    return Err(format!("the read replica reports that {peer} has diverged"));
                }
                _ => {}
            }
        }
        self.check_reader(reader)
    }

    fn check_reader(&mut self, reader: &mut Reader) -> Result<(), String> {
        let state = reader.replica.state();
        if *state.context() == reader.checked {
            return Ok(());
        }
        self.tally.reader_checks += 1;
        let full = self.unsealed(state.context())?;
        let (actual, expected) = (Oracle::actual(state.root()), self.oracle.expected(&full));
        if actual != expected {
            let difference = actual.difference(&expected);
            return Err(format!(
                "at {:?}: the read replica differs from the oracle:\n{difference}",
                self.now
            ));
        }
        reader.checked = state.context().clone();
        Ok(())
    }

    /// Checks that the read replica converges with the members.
    pub(super) fn await_reader(&mut self) -> Result<(), String> {
        let Some(mut reader) = self.reader.take() else {
            return Ok(());
        };
        let deadline = self.now + CATCH_UP_TIMEOUT;
        let mut result = Ok(());
        while result.is_ok() && !self.has_all(&reader) {
            if self.now > deadline {
                let source = reader.source.and_then(|(at, id)| self.running(at, id));
                let source = source.map(|source| source.status());
                result = Err(format!(
                    "the read replica has not caught up {CATCH_UP_TIMEOUT:?} after healing: {:?}\n\
                     its source: {source:?}",
                    reader.replica.status()
                ));
                break;
            }
            if reader.source.is_none() {
                let first = self.nodes.iter().position(|node| node.replica.is_some());
                result = self.choose_source(&mut reader, first);
            }
            for _ in 0..100 {
                result = result.and_then(|()| self.deliver_reader_frames(&mut reader));
            }
            result = result.and_then(|()| self.pass(Duration::from_millis(100)));
        }
        result = result.and_then(|()| self.choose_source(&mut reader, None));
        self.reader = Some(reader);
        result
    }

    fn has_all(&self, reader: &Reader) -> bool {
        let first = self.nodes.iter().find_map(|node| node.replica.as_ref());
        first.is_none_or(|first| {
            let (theirs, ours) = (first.state(), reader.replica.state());
            theirs.context() == ours.context() && theirs.root() == ours.root()
        })
    }
}
