//! Nodes that have run apart from their cluster, as a cluster of their own.
//!
//! Node names are single letters, and a string such as `"abc"` lists several nodes.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod copies;
mod foreign;
mod healthy;
mod incomplete;

use std::time::Duration;

use crdt_core::LwwRegister;
use dd_gossip::{
    Config, DiskLog, Member, MemberState, Membership, NodeState, Replica, Restored, Stage, Timing,
};
use dd_testkit::FaultyDisk;

use crate::support::net::Net;
use crate::support::{WALL, cluster, node};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn each(names: &str) -> impl Iterator<Item = &str> {
    (0..names.len()).map(|at| &names[at..=at])
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Searching,
    Joined,
    Bootstrapped,
}

/// What a node's membership service reports.
#[derive(Debug)]
struct View(Vec<Member>, Phase);

impl Membership for View {
    fn members(&self) -> Vec<Member> {
        self.0.clone()
    }

    fn version(&self) -> u64 {
        0
    }

    fn state(&self) -> NodeState {
        let mut state = NodeState::at(match self.1 {
            Phase::Searching => Stage::Searching,
            Phase::Joined | Phase::Bootstrapped => Stage::Member,
        });
        state.min_size = Some(3);
        state.has_bootstrapped = self.1 == Phase::Bootstrapped;
        state
    }
}

#[derive(Default)]
struct World {
    net: Net,
    starts: u64,
    /// Whether each node is in a region of its own.
    has_regions: bool,
}

impl World {
    /// Starts `names`, each of which writes a key. The first one starts in `phase`.
    fn new(names: &str, phase: Phase) -> Self {
        let mut world = Self {
            net: Net::default().without_log(),
            ..Self::default()
        };
        world.start(&names[..1], &names[..1], phase, None);
        for name in each(&names[1..]) {
            world.start(name, names, Phase::Joined, None);
        }
        world.meet(names);
        world.net.run(MINUTE);
        for name in each(names) {
            world.write(name, &format!("of {name}"));
        }
        world
    }

    fn view(&self, names: &str, phase: Phase) -> View {
        let member = |name: &str| {
            let region = self.has_regions.then(|| name.parse().unwrap());
            Member::new(node(name), String::new(), 1, MemberState::Up).in_region(region)
        };
        View(each(names).map(member).collect(), phase)
    }

    fn config(&mut self, name: &str) -> Config {
        self.starts += 1;
        let replica = node(name).incarnation(self.starts, 0);
        Config {
            // Rare comparisons make idle days cheap.
            timing: Timing {
                exchange_idle: 30 * MINUTE,
                scrub: DAY,
                ..Timing::default()
            },
            ..Config::new(cluster(), node(name), replica, self.starts)
        }
    }

    /// Starts a process without connections, in place of the node's previous one.
    fn start(&mut self, name: &str, members: &str, phase: Phase, data: Option<Restored>) {
        let view = self.view(members, phase);
        let mut replica = Replica::start(self.config(name), &view, data, self.net.now);
        replica.handle_membership(self.net.now, &view);
        replica.set_wall(self.net.now, self.wall());
        self.net.put(replica);
    }

    fn start_reader(&mut self, name: &str, source: &str) {
        let mut reader = Replica::reader(self.config(name), None, self.net.now);
        reader.set_members(self.net.now, &self.view(source, Phase::Joined).0);
        self.net.put(reader);
        self.net.connect(source, name);
        self.net.run(MINUTE / 4);
    }

    fn restart(&mut self, name: &str, members: &str, phase: Phase) {
        self.start(name, members, phase, self.backup(name));
    }

    fn backup(&self, name: &str) -> Option<Restored> {
        let disk = FaultyDisk::new();
        let open = || DiskLog::open(disk.clone(), &cluster(), &node(name), 1).unwrap();
        open().log.commit(&self.net[name].disk_snapshot()).unwrap();
        open().restored
    }

    /// Makes `names` the members of one cluster, and connects them.
    fn connect(&mut self, names: &str) {
        let view = self.view(names, Phase::Joined);
        let now = self.net.now;
        for name in each(names) {
            self.net[name].handle_membership(now, &view);
            for other in each(names).filter(|other| *other > name) {
                self.net.connect(name, other);
            }
        }
    }

    fn meet(&mut self, names: &str) {
        self.connect(names);
        self.net.run(MINUTE / 2);
    }

    fn write(&mut self, name: &str, key: &str) {
        self.net
            .write::<LwwRegister<String>>(name, key, |value| value.set(&key.repeat(40)));
        self.net.run_millis(100);
    }

    /// Returns the nodes whose replicas satisfy `is_wanted`.
    fn nodes(&self, is_wanted: impl Fn(&Replica) -> bool) -> String {
        let wanted = self.net.replicas().filter(|replica| is_wanted(replica));
        wanted.map(|replica| replica.node().as_str()).collect()
    }

    fn holders(&self, key: &str) -> String {
        self.nodes(|replica| !replica.shapes(key.as_bytes()).is_empty())
    }

    /// Returns the peers whose data `name` refuses.
    fn refused_by(&mut self, name: &str) -> String {
        let peers = self.net[name].status().peers;
        let refused = peers.iter().filter(|peer| peer.foreign);
        refused.map(|peer| peer.node.as_str()).collect()
    }

    /// Sets the deadline of `key`, counted from the start of the test.
    fn expire(&mut self, name: &str, key: &str, at: Duration) {
        let (now, wall) = (self.net.now, self.wall());
        let at = Some(WALL + at.as_millis() as u64);
        assert!(
            self.net[name]
                .expire_at(now, wall, key.as_bytes(), at)
                .unwrap()
        );
        self.net.run_millis(100);
    }

    /// Returns true if `name` has not deleted the value at `key`, although it may have expired.
    fn stores_value(&self, name: &str, key: &str) -> bool {
        let state = self.net[name].state();
        let is_value = |shape: &[u8]| shape != b"deadline";
        state
            .key(key.as_bytes())
            .is_some_and(|place| place.children().iter().any(|(shape, _)| is_value(shape)))
    }

    fn wall(&self) -> u64 {
        WALL + self.net.now.since_start().as_millis() as u64
    }

    /// Resets `name`, which must be the only damaged replica.
    #[track_caller]
    fn reset(&mut self, name: &str) {
        assert_eq!(self.nodes(Replica::is_damaged), name);
        let config = self.config(name);
        let replica = self.net[name].reset(config.replica, config.nonce, self.net.now);
        self.net.reset_to(replica);
    }

    #[track_caller]
    fn assert_merged(&mut self) {
        assert_eq!(self.nodes(|it| it.is_damaged() || !it.is_current()), "");
        self.net.assert_equal();
    }
}

/// A way in which the cluster `abc` splits. Afterwards, the side that has bootstrapped again has the
/// key `stray`, and the other side the key `original`.
#[derive(Clone, Copy, Debug)]
enum Mistake {
    /// Node a loses its disk, bootstraps, and restarts.
    EmptiedFounder,
    /// Node d runs a backup alone.
    OpenedBackup,
    /// Nodes a and b restart empty, and b then restarts again.
    EmptiedMajority,
    /// All nodes leave, and a and b start without c, which was the last to stop.
    LateStarter,
}

impl Mistake {
    const ALL: [Self; 4] = [
        Self::EmptiedFounder,
        Self::OpenedBackup,
        Self::EmptiedMajority,
        Self::LateStarter,
    ];

    /// Makes the mistake, and lets `apart` pass.
    fn make(self, world: &mut World, apart: Duration) {
        match self {
            Self::EmptiedFounder => {
                world.start("a", "a", Phase::Bootstrapped, None);
                world.write("a", "stray");
                world.restart("a", "a", Phase::Joined);
            }
            Self::OpenedBackup => {
                world.start("d", "d", Phase::Bootstrapped, world.backup("a"));
                world.write("d", "stray");
            }
            Self::EmptiedMajority => {
                world.start("a", "ab", Phase::Bootstrapped, None);
                world.start("b", "ab", Phase::Joined, None);
                world.meet("ab");
                world.write("b", "stray");
                world.start("b", "ab", Phase::Joined, None);
                world.meet("ab");
            }
            Self::LateStarter => {
                world.restart("a", "ab", Phase::Bootstrapped);
                world.restart("b", "ab", Phase::Joined);
                world.meet("ab");
                world.write("b", "stray");
            }
        }
        world.write("c", "original");
        world.net.run(apart);
        if let Self::LateStarter = self {
            world.restart("c", "abc", Phase::Joined);
        }
    }
}
