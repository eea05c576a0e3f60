//! Episodes with what operators do during a recovery, beside the other faults.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::sleep;

use super::{
    CATCH_UP_TIME, MIN_DURATION, MIN_EPISODES, NETWORK_FAULTS, Nemesis, POLL_INTERVAL,
    ProcessFault, REST_TIME,
};
use crate::canaries::{self, Canaries};
use crate::directory::DirectoryCopy;
use crate::health::DELIVERY_TIME;
use crate::journal::CLUSTER;
use crate::strays::{Launch, SEAL_TIME};

/// Share of the episodes that have a mistake, in a run with mistakes.
const EPISODE_PERCENT: usize = 65;

const NOT_RECOVERED: &str = "a majority lacks events that were on its disks";
const REFUSED: &str = "a stray was refused although it could have merged";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    /// A node loses its directory, bootstraps while it is cut off, takes writes and returns.
    SecondBootstrap,
    /// Like `SecondBootstrap`, but the node runs alone on a restored backup.
    DirectoryRanAlone,
    /// A node's directory is replaced with a copy from an earlier episode.
    OldCopy,
    /// All nodes are stopped, and then started at about the same time.
    StartTogether,
    /// All nodes lose power, and at first only a bare majority returns.
    MajorityReturns,
    /// A staging copy starts from a clone of a node's volume, and deletes all its keys.
    Clone,
    /// The cluster shrinks to one node for days, and grows again with the old directories.
    Weekend,
}

const MISTAKES: [Mistake; 7] = [
    Mistake::SecondBootstrap,
    Mistake::DirectoryRanAlone,
    Mistake::OldCopy,
    Mistake::StartTogether,
    Mistake::MajorityReturns,
    Mistake::Clone,
    Mistake::Weekend,
];

/// The faults of the other members while there is a stray. None of them destroys a second
/// directory, because that could lose writes which a majority has confirmed.
const SIDE_FAULTS: [ProcessFault; 7] = [
    ProcessFault::Crash,
    ProcessFault::PowerLoss,
    ProcessFault::Pause,
    ProcessFault::WrongClock,
    ProcessFault::SlowDisk,
    ProcessFault::HungDisk,
    ProcessFault::FullDisk,
];

/// Returns the names under which a report counts the mistakes.
pub(super) fn names() -> [String; MISTAKES.len()] {
    MISTAKES.map(|mistake| format!("fault {mistake:?}"))
}

/// What the operator keeps from one episode to the next.
#[derive(Default)]
struct Records {
    canaries: Canaries,
    /// Copies of data directories, each with its node.
    copies: Vec<(usize, DirectoryCopy)>,
}

impl Nemesis {
    /// Like [`run`](Self::run), but most episodes have a mistake.
    pub(crate) async fn run_with_mistakes(&mut self) {
        let world = Rc::clone(&self.world);
        world.declare(CLUSTER, canaries::CHECKS);
        world.declare(CLUSTER, &[NOT_RECOVERED, REFUSED]);
        let mut records = Records::default();
        self.add_canaries(&mut records.canaries).await;
        self.converge().await;
        let end = world.now() + MIN_DURATION;
        while records.copies.len() < MIN_EPISODES || world.now() < end {
            sleep(REST_TIME).await;
            let node = self.rng.below(world.size);
            records.copies.push((node, world.copy_directory(node)));
            match self.rng.chance(EPISODE_PERCENT) {
                true => self.episode_with_mistake(&mut records).await,
                false => self.episode().await,
            }
            (0..world.size).for_each(|node| records.canaries.check(&world, node));
        }
    }

    async fn episode_with_mistake(&mut self, records: &mut Records) {
        let duration = self.pick_duration();
        if self.rng.chance(50) {
            let mut order: Vec<usize> = (0..self.world.size).collect();
            self.rng.shuffle(&mut order);
            let fault = NETWORK_FAULTS[self.rng.below(NETWORK_FAULTS.len())];
            self.announce(fault, format!("nodes in the order {order:?}"));
            self.disturb_network(fault, &order);
            self.hold(duration / 2).await;
        }
        match MISTAKES[self.rng.below(MISTAKES.len())] {
            Mistake::StartTogether => {
                self.add_canaries(&mut records.canaries).await;
                self.start_together(duration).await;
            }
            Mistake::MajorityReturns => {
                self.add_canaries(&mut records.canaries).await;
                self.return_majority(duration).await;
            }
            Mistake::Clone => {
                let node = self.rng.below(self.world.size);
                self.announce(Mistake::Clone, format!("n{node}"));
                self.flush_a_clone(node).await;
            }
            Mistake::Weekend => {
                self.end_episode().await;
                let survivor = self.rng.below(self.world.size);
                self.announce(Mistake::Weekend, format!("n{survivor} remains"));
                self.shrink_for_a_weekend(survivor, &mut records.canaries)
                    .await;
            }
            mistake => self.stray(mistake, duration, records).await,
        }
        self.end_episode().await;
    }

    /// Deletes a canary, and adds one on each regular member that runs.
    async fn add_canaries(&mut self, canaries: &mut Canaries) {
        let members = (0..self.world.size).filter_map(|node| self.world.process(node));
        let members: Vec<_> = members.collect();
        canaries.delete_one(&members[0]).await;
        for process in members {
            canaries.add(&process, self.rng.next_u64()).await;
        }
    }

    /// Returns the regular members that run, in random order.
    fn shuffled_members(&mut self) -> Vec<usize> {
        let mut members = self.world.running_nodes();
        members.retain(|node| *node < self.world.size);
        self.rng.shuffle(&mut members);
        members
    }

    async fn start_together(&mut self, duration: Duration) {
        let world = Rc::clone(&self.world);
        let members = self.shuffled_members();
        let gap = Duration::from_millis([0, 2, 300][self.rng.below(3)]);
        self.announce(
            Mistake::StartTogether,
            format!("{members:?}, {gap:?} apart"),
        );
        let stop = |&node: &usize| {
            let nemesis = Self::new(Rc::clone(&world), self.rng.clone());
            spawn_local(async move { nemesis.stop(node).await })
        };
        for stopping in members.iter().map(stop).collect::<Vec<_>>() {
            stopping.await.expect("stopping panicked");
        }
        self.hold(duration / 2).await;
        for node in members {
            world.start(node, 0);
            sleep(gap).await;
        }
        self.hold(duration).await;
    }

    async fn return_majority(&mut self, duration: Duration) {
        let world = Rc::clone(&self.world);
        let members = self.shuffled_members();
        let (majority, late) = members.split_at(world.size / 2 + 1);
        self.announce(Mistake::MajorityReturns, format!("{majority:?}"));
        let nodes = world.running_nodes();
        self.crash(&nodes).await;
        let disks: Vec<_> = majority
            .iter()
            .map(|it| world.events_on_disk(*it))
            .collect();
        self.hold(duration / 2).await;
        for node in nodes.into_iter().filter(|node| !late.contains(node)) {
            world.start(node, 0);
        }
        self.hold(duration.max(CATCH_UP_TIME)).await;
        for &to in majority {
            let context = world
                .process(to)
                .and_then(|it| Some(it.store()?.by_bytes().context()));
            for (&from, events) in majority.iter().zip(&disks) {
                let excuse = world.separation(from, to, world.now() - DELIVERY_TIME);
                let has_events = context.as_ref().is_some_and(|it| events.is_subset(it));
                world.expect_unless(excuse, has_events, NOT_RECOVERED, (from, to));
            }
        }
        world.log(format!("{late:?} return"));
        late.iter().for_each(|node| world.start(*node, 0));
        self.hold(duration / 2).await;
    }

    /// Turns a member into a stray by `mistake`, and brings it back.
    async fn stray(&mut self, mistake: Mistake, duration: Duration, records: &mut Records) {
        let world = Rc::clone(&self.world);
        let episode = self.rng.below(records.copies.len());
        let (owner, copy) = &records.copies[episode];
        let is_old_copy = mistake == Mistake::OldCopy;
        let (node, launch) = match is_old_copy {
            true => (*owner, Launch::Member),
            false if self.rng.chance(35) => (self.rng.below(world.size), Launch::AloneForDays),
            false => (self.rng.below(world.size), Launch::Alone),
        };
        self.announce(mistake, format!("n{node}, copy {episode} of n{owner}"));
        self.wipe(node);
        self.add_canaries(&mut records.canaries).await;
        match mistake {
            Mistake::OldCopy => world.put_back(node, copy),
            Mistake::DirectoryRanAlone => world.restore(node, copy),
            _ => {}
        }

        let old_events = is_old_copy.then(|| world.events_on_disk(node));
        let mut own = Canaries::default();
        if !is_old_copy {
            self.run_alone(node, launch, &mut own).await;
        }
        if self.rng.chance(25) {
            self.disturb_members(duration).await;
        }
        if is_old_copy || self.rng.chance(50) {
            self.stop(node).await;
            world.start_stray(node, Launch::Member);
        }
        let followers = world.let_empty_spares_stray();
        world.log(format!("n{node} returns"));
        world.network.plug_in(world.name(node));
        match self.rng.chance(35) {
            true => self.disturb_members(duration).await,
            false => self.hold(duration / 2).await,
        }

        world.log("heal");
        world.network.heal();
        let has_merged = world.await_return(node).await;
        match &old_events {
            Some(events) => world.check_old_copy(node, events),
            None => world.check_stray_is_intact(node),
        }
        own.check(&world, node);
        let conflicts = launch == Launch::AloneForDays || world.has_sealed_without(node);
        let is_right = has_merged || conflicts;
        let may_have_deleted = mistake == Mistake::DirectoryRanAlone && copy.may_delete_keys;
        let excuse = (!is_right && may_have_deleted).then_some("the backup may have deleted keys");
        world.expect_unless(excuse, is_right, REFUSED, node);
        let mut refused = Vec::new();
        if has_merged {
            world.count("strays merged", 1);
            world.admit(node);
            records.canaries.extend(own);
        } else {
            world.count("strays refused", 1);
            refused.push(node);
        }
        for spare in followers {
            if world.await_return(spare).await {
                world.admit(spare);
            } else {
                world.expect(!has_merged, REFUSED, spare);
                refused.push(spare);
            }
        }
        // The remedy only works if the whole side stops before any of its nodes starts again.
        for &node in &refused {
            self.stop(node).await;
            world.wipe(node);
        }
        refused.into_iter().for_each(|node| world.start(node, 0));
    }

    /// Cuts `node` off, and runs two processes on it, so that the second can seal the first.
    async fn run_alone(&mut self, node: usize, launch: Launch, canaries: &mut Canaries) {
        self.world.network.unplug(self.world.name(node));
        for _ in 0..2 {
            self.stop(node).await;
            let process = self.world.start_stray(node, launch);
            sleep(POLL_INTERVAL).await;
            canaries.add(&process, self.rng.next_u64()).await;
        }
        self.hold(SEAL_TIME).await;
    }

    /// Injects another fault or mistake into the members that are not strays.
    async fn disturb_members(&mut self, duration: Duration) {
        match self.rng.below(5) {
            0 => self.start_together(duration).await,
            1 => self.return_majority(duration).await,
            _ => {
                let fault = SIDE_FAULTS[self.rng.below(SIDE_FAULTS.len())];
                let victim = self.shuffled_members()[0];
                self.disturb_process(fault, victim, duration).await;
            }
        }
    }
}
