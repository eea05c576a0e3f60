//! Runs [processes](Process) in virtual time, on a network that delivers frames at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::LwwRegister;
use dd_gossip::{
    Consistency, FrameError, Membership, NodeId, NodeState, SeedCheck, Swim, SwimTiming,
    UpdateError,
};

use super::process::{Disk, Process};
use super::{SECOND, each};
use crate::support::{WALL, node};

const TICK: Duration = Duration::from_millis(100);
/// Number of ticks between two commits, and between two attempts to connect.
const SLOW_TICKS: u64 = 5;

/// One direction of a link.
type Link = (NodeId, NodeId);

pub(super) struct Cluster {
    /// The seeds of the nodes that start next, separated by spaces. A seed with several letters is
    /// a DNS name for those of these nodes that are running.
    pub(super) seeds: &'static str,
    /// The minimum size for the nodes that start next.
    pub(super) nodes: usize,
    pub(super) has_disks: bool,
    /// Changes the other settings of each node when it starts.
    pub(super) configure: fn(Swim) -> Swim,
    /// Whether a node can dial its own address, which it may be unable to do behind NAT.
    pub(super) reaches_itself: bool,
    /// The nodes whose commits don't finish.
    pub(super) stalled_disks: &'static str,
    /// The frames that were rejected, each with its sender.
    pub(super) rejections: Vec<(NodeId, FrameError)>,
    processes: BTreeMap<NodeId, Process>,
    seeds_of: BTreeMap<NodeId, &'static str>,
    disks: BTreeMap<NodeId, Disk>,
    connected: BTreeSet<Link>,
    cut: BTreeSet<Link>,
    /// The links that only carry membership messages.
    stalled: BTreeSet<Link>,
    in_flight: VecDeque<(Link, Bytes)>,
    starts: u64,
    ticks: u64,
}

fn links<'a>(from: &'a str, to: &'a str) -> impl Iterator<Item = Link> + 'a {
    each(from).flat_map(move |from| each(to).map(move |to| (node(from), node(to))))
}

impl Cluster {
    /// Returns a cluster with disks and a minimum size of three, in which nothing runs yet.
    pub(super) fn new(seeds: &'static str) -> Self {
        Self {
            seeds,
            nodes: 3,
            has_disks: true,
            configure: |swim| swim,
            reaches_itself: true,
            stalled_disks: "",
            rejections: Vec::new(),
            processes: BTreeMap::new(),
            seeds_of: BTreeMap::new(),
            disks: BTreeMap::new(),
            connected: BTreeSet::new(),
            cut: BTreeSet::new(),
            stalled: BTreeSet::new(),
            in_flight: VecDeque::new(),
            starts: 0,
            ticks: 0,
        }
    }

    pub(super) fn in_memory(mut self) -> Self {
        self.has_disks = false;
        self
    }

    /// Starts `names`, which must form a cluster, and writes the key `old` on all of them.
    #[track_caller]
    pub(super) fn running(mut self, names: &str) -> Self {
        self.start(names);
        self.run(5 * SECOND);
        assert_eq!(self.ready(), names);
        assert!(self.write_to_majority(&names[..1], "old"));
        assert_eq!(self.holders("old"), names);
        self
    }

    /// Starts new processes of `names`, and ends those that are running.
    pub(super) fn start(&mut self, names: &str) {
        self.kill(names);
        for name in each(names).map(node) {
            self.starts += 1;
            let (generation, timing) = (self.starts << 16, SwimTiming::default());
            let swim = Swim::new(
                name.clone(),
                name.to_string(),
                generation,
                false,
                timing,
                self.starts,
            );
            let swim = (self.configure)(swim.of_nodes(self.nodes));
            let disk = self
                .has_disks
                .then(|| &*self.disks.entry(name.clone()).or_default());
            let process = Process::start(&name, self.starts, swim, disk);
            self.seeds_of.insert(name.clone(), self.seeds);
            self.processes.insert(name, process);
        }
    }

    pub(super) fn kill(&mut self, names: &str) {
        for name in each(names).map(node) {
            self.processes.remove(&name);
            let links = self.connected.iter().filter(|(from, _)| *from == name);
            for link in Vec::from_iter(links.cloned()) {
                self.set_connected(&link, false);
            }
        }
    }

    /// Kills `names`, and empties their disks.
    pub(super) fn wipe(&mut self, names: &str) {
        self.kill(names);
        self.disks.retain(|name, _| !names.contains(name.as_str()));
    }

    /// Leaves only the data on the disk of `name`, as after an interrupted load or a restore.
    pub(super) fn lose_member_list(&mut self, name: &str) {
        self.disks.get_mut(&node(name)).unwrap().members.clear();
    }

    /// Gives the running node `name` new seeds.
    pub(super) fn set_seeds(&mut self, name: &str, seeds: &'static str) {
        self.seeds_of.insert(node(name), seeds);
    }

    /// Breaks all links between `these` and `those`.
    pub(super) fn cut(&mut self, these: &str, those: &str) {
        for link in links(these, those).chain(links(those, these)) {
            self.set_connected(&link, false);
            self.cut.insert(link);
        }
    }

    /// Holds back what the replicas of `from` send to `to`.
    pub(super) fn stall(&mut self, from: &str, to: &str) {
        self.stalled.extend(links(from, to));
    }

    /// Ends all cuts and stalls.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.stalled.clear();
    }

    pub(super) fn run(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    /// Runs until the frame after which `is_done`, for at most `span`. Returns whether it is.
    pub(super) fn run_until(&mut self, span: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..span.as_millis() / TICK.as_millis() {
            self.tick();
            loop {
                if is_done(self) {
                    return true;
                }
                if !self.deliver_one() {
                    break;
                }
            }
        }
        false
    }

    fn tick(&mut self) {
        let is_slow_tick = self.ticks.is_multiple_of(SLOW_TICKS);
        self.ticks += 1;
        for name in Vec::from_iter(self.processes.keys().cloned()) {
            self.at(name.as_str()).pass(TICK);
            if is_slow_tick {
                self.dial(&name);
                self.commit(&name);
            }
            if self.processes[&name].needs_seed_check() {
                let seeds = self.seeds_of[&name].split_whitespace();
                let seeds = Vec::from_iter(seeds.map(|seed| self.check_seed(&name, seed)));
                self.at(name.as_str()).handle_seed_check(&seeds);
            }
        }
    }

    fn commit(&mut self, name: &NodeId) {
        let process = self.processes.get_mut(name).unwrap();
        match self.disks.get_mut(name) {
            Some(disk) if self.stalled_disks.contains(name.as_str()) => process.save_members(disk),
            Some(disk) => process.commit(disk),
            None => {}
        }
    }

    /// Connects `name` to its seeds and its members.
    fn dial(&mut self, name: &NodeId) {
        let wanted = self.members(name.as_str()) + self.seeds_of[name];
        let peers = self
            .processes
            .keys()
            .filter(|it| *it != name && wanted.contains(it.as_str()));
        for link in Vec::from_iter(peers.map(|peer| (name.clone(), peer.clone()))) {
            self.set_connected(&link, !self.cut.contains(&link));
        }
    }

    fn check_seed(&self, name: &NodeId, seed: &str) -> SeedCheck {
        let mut addresses = Vec::from_iter(each(seed).map(node));
        addresses.retain(|it| self.processes.contains_key(it));
        if addresses.is_empty() {
            return SeedCheck::of_one(seed, None);
        }
        let (nodes, silent): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|it| {
            it == name && self.reaches_itself
                || self.connected.contains(&(name.clone(), it.clone()))
        });
        SeedCheck {
            seed: seed.to_owned(),
            nodes,
            silent: silent.iter().map(NodeId::to_string).collect(),
        }
    }

    fn set_connected(&mut self, (a, b): &Link, is_connected: bool) {
        for (own, peer) in [(a, b), (b, a)] {
            let link = (own.clone(), peer.clone());
            let has_changed = match is_connected {
                true => self.connected.insert(link),
                false => self.connected.remove(&link),
            };
            if has_changed && let Some(process) = self.processes.get_mut(own) {
                process.set_connected(peer, is_connected);
            }
            self.in_flight
                .retain(|(link, _)| self.connected.contains(link));
        }
    }

    /// Delivers a frame, and returns false if there is none.
    fn deliver_one(&mut self) -> bool {
        if self.in_flight.is_empty() {
            for (from, process) in &mut self.processes {
                let takes_data = |to: &NodeId| !self.stalled.contains(&(from.clone(), to.clone()));
                while let Some((to, frame)) = process.poll_frame(takes_data) {
                    self.in_flight.push_back(((from.clone(), to), frame));
                }
            }
        }
        let Some((link, frame)) = self.in_flight.pop_front() else {
            return false;
        };
        if self.connected.contains(&link)
            && let Err(error) = self.at(link.1.as_str()).handle_frame(&link.0, &frame)
        {
            assert_eq!(error, FrameError::NotInSeeds, "{link:?}");
            self.set_connected(&link, false);
            self.rejections.push((link.0, error));
        }
        true
    }

    /// Returns the process of `name`, which must be running.
    pub(super) fn at(&mut self, name: &str) -> &mut Process {
        self.processes.get_mut(&node(name)).unwrap()
    }

    pub(super) fn state(&self, name: &str) -> NodeState {
        self.processes[&node(name)].swim.state()
    }

    /// Returns the running nodes that satisfy `is_wanted`.
    pub(super) fn those(&self, is_wanted: impl Fn(&Process) -> bool) -> String {
        let wanted = self.processes.iter().filter(|(_, it)| is_wanted(it));
        wanted.map(|(name, _)| name.as_str()).collect()
    }

    pub(super) fn ready(&self) -> String {
        self.those(|it| it.replica.is_caught_up())
    }

    pub(super) fn holders(&self, key: &str) -> String {
        self.those(|it| !it.replica.shapes(key.as_bytes()).is_empty())
    }

    /// Returns the nodes that `name` counts as members. A candidate includes itself.
    pub(super) fn members(&self, name: &str) -> String {
        let all = self.processes[&node(name)].swim.members();
        let members = all.iter().filter(|it| it.state.is_member());
        members.map(|it| it.node.as_str()).collect()
    }

    /// Returns the nodes in the member list on the disk of `name`.
    pub(super) fn saved_members(&self, name: &str) -> String {
        let saved = self.disks[&node(name)].members.iter();
        saved.map(|it| it.node.as_str()).collect()
    }

    /// Has `name` remove the members `lost`, as an operator would.
    pub(super) fn remove(&mut self, name: &str, lost: &str) {
        let process = self.at(name);
        for lost in each(lost) {
            assert!(process.swim.remove(process.now, &node(lost)));
            process.exchange_reports();
        }
    }

    pub(super) fn write(&mut self, name: &str, key: &str) -> Result<(), UpdateError> {
        let Process { replica, now, .. } = self.at(name);
        replica.update::<LwwRegister<u8>, _, _>(*now, WALL, key.as_bytes(), |value| {
            value.set(&1);
            Ok(())
        })
    }

    /// Writes `key` on `name`, and returns whether a majority confirms it within a second.
    pub(super) fn write_to_majority(&mut self, name: &str, key: &str) -> bool {
        self.write(name, key).unwrap();
        let level = Consistency::majority();
        let confirm = self.at(name).replica.begin_confirm_at(level).unwrap();
        self.run(SECOND);
        let replica = &self.at(name).replica;
        replica.confirmed_by(confirm).len() >= replica.needed(level)
    }

    /// Returns whether a majority answers a read on `name` within a second.
    pub(super) fn read_from_majority(&mut self, name: &str) -> bool {
        let refresh = self.at(name).replica.begin_refresh().unwrap();
        self.run(SECOND);
        let replica = &self.at(name).replica;
        replica.refreshed_by(refresh).len() >= Consistency::majority().needed(replica.nodes())
    }
}
