//! Injects faults in episodes. After each episode the cluster must converge.

use std::rc::Rc;
use std::time::Duration;

use dd_store::Durability;
use dd_testkit::Rng;
use tokio::time::{sleep, timeout};

use crate::health::Trouble;
use crate::history::Loss;
use crate::world::{OUTAGE_SURVIVOR, Outage, World};

/// A run injects faults for at least this long.
const MIN_DURATION: Duration = Duration::from_secs(60);
/// A run has at least this many episodes.
const MIN_EPISODES: usize = 3;
/// Maximum time from the end of an episode until every node has every write.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum age of a write that is not on disk: the commit interval of one second, plus the
/// [`TORN_COMMIT_TIME`].
const DISK_LAG: Duration = Duration::from_millis(2200);
/// How long a disk fails before a crash that tears a commit. This covers one commit interval.
const TORN_COMMIT_TIME: Duration = Duration::from_millis(1100);
/// Quiet time between episodes. It lets every node persist what it received.
const REST_TIME: Duration = Duration::from_millis(1500);
/// Time in which a node that can reach a peer must notice that its clock is wrong.
const CLOCK_CORRECTION_TIME: Duration = Duration::from_secs(3);
/// Time in which an empty node starts to serve clients although a member is unreachable.
const CATCH_UP_TIME: Duration = Duration::from_secs(12);
/// Time in which the members declare a node down and free the memory that they kept for it.
const DETECTION_TIME: Duration = Duration::from_secs(15);
/// Length of an outage in a run with a small memory limit.
const OUTAGE_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NetworkFault {
    /// A minority and the majority cannot reach each other.
    Partition,
    /// The minority's packets are lost, but it still receives the majority's.
    OneWay,
    /// Like a partition, but one node reaches both sides.
    Bridge,
    PacketLoss,
    /// Two new nodes join the minority side of a partition, and leave after the heal.
    JoinMinority,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessFault {
    Crash,
    /// A crash that also loses the data directory.
    Wipe,
    /// A node loses its data directory during a partition, and restarts on the other side. Its
    /// new writes therefore spread before the last ones of its previous process.
    WipeAndChangeSides,
    /// All nodes crash at once.
    PowerLoss,
    Pause,
    /// A node restarts with a wrong wall clock, which is set right later.
    WrongClock,
    /// Like `WrongClock`, while another member is down.
    WrongClockMemberDown,
    RollingRestart,
    /// A node leaves the cluster and joins again with its data.
    LeaveAndRejoin,
}

const NETWORK_FAULTS: [NetworkFault; 5] = [
    NetworkFault::Partition,
    NetworkFault::OneWay,
    NetworkFault::Bridge,
    NetworkFault::PacketLoss,
    NetworkFault::JoinMinority,
];

const PROCESS_FAULTS: [ProcessFault; 9] = [
    ProcessFault::Crash,
    ProcessFault::Wipe,
    ProcessFault::WipeAndChangeSides,
    ProcessFault::PowerLoss,
    ProcessFault::Pause,
    ProcessFault::WrongClock,
    ProcessFault::WrongClockMemberDown,
    ProcessFault::RollingRestart,
    ProcessFault::LeaveAndRejoin,
];

pub(crate) struct Nemesis {
    world: Rc<World>,
    rng: Rng,
    /// Every node has the writes from before this time.
    converged_at: Duration,
    /// The node that lost its data directory in this episode.
    wiped: Option<usize>,
}

impl Nemesis {
    pub(crate) fn new(world: Rc<World>, rng: Rng) -> Self {
        Self {
            world,
            rng,
            converged_at: Duration::ZERO,
            wiped: None,
        }
    }

    pub(crate) async fn start_cluster(&mut self) {
        for node in 0..self.world.size {
            self.world.start(node, 0);
        }
        self.converge().await;
    }

    pub(crate) async fn run(&mut self) {
        let end = self.world.now() + MIN_DURATION;
        let mut episodes = 0;
        while episodes < MIN_EPISODES || self.world.now() < end {
            sleep(REST_TIME).await;
            self.episode().await;
            episodes += 1;
        }
    }

    /// Stops or isolates one node for long enough that the memory kept for it would exceed a small
    /// limit.
    pub(crate) async fn outage(&mut self) {
        let world = Rc::clone(&self.world);
        sleep(REST_TIME * 4).await;
        let node = (OUTAGE_SURVIVOR + 1 + self.rng.below(world.size - 1)) % world.size;
        let is_isolated = self.rng.chance(60);
        let details = format!("n{node}, isolated: {is_isolated}");
        self.announce(format_args!("Outage"), details);
        match is_isolated {
            true => self.isolate(&[node]),
            false => self.stop(node).await,
        }
        let detected_at = world.now() + DETECTION_TIME;
        world.outage.set(Some(Outage { node, detected_at }));
        sleep(OUTAGE_TIME).await;
        world.outage.set(None);
        world.log("heal");
        world.network.heal();
        if !is_isolated {
            world.start(node, 0);
        }
        self.converge().await;
    }

    /// Injects a network fault, a process fault or both, sometimes with a burst of writes.
    async fn episode(&mut self) {
        let world = Rc::clone(&self.world);
        let duration = Duration::from_secs([1, 3, 7, 13][self.rng.below(4)]);
        let mut order: Vec<usize> = (0..world.size).collect();
        self.rng.shuffle(&mut order);
        let mix = self.rng.below(3);
        let network = self.rng.pick(&NETWORK_FAULTS).filter(|_| mix != 0);
        let process = self.rng.pick(&PROCESS_FAULTS).filter(|_| mix != 1);

        if let Some(fault) = network {
            self.announce(fault, format!("nodes in the order {order:?}"));
            self.disturb_network(*fault, &order);
            sleep(duration / 2).await;
        }
        if self.rng.chance(12) {
            let node = self.rng.below(world.size);
            self.announce(format_args!("Burst"), format!("n{node}"));
            world.bursts.borrow_mut().push(node);
            sleep(Duration::from_millis(self.rng.range(100, 1500) as u64)).await;
        }
        match process {
            Some(fault) => {
                self.disturb_process(*fault, duration, network.is_some())
                    .await
            }
            None => sleep(duration / 2).await,
        }

        world.log("heal");
        world.network.heal();
        self.converge().await;
        if let Some(node) = self.wiped.take() {
            self.count_catch_up(node);
        }
        for spare in world.size..world.machines.len() {
            if let Some(process) = world.process(spare) {
                world.log(format!("n{spare} leaves"));
                let start = world.now();
                process.force_leave().await;
                self.stop(spare).await;
                // Peers accept no more writes from a node once it has announced that it leaves.
                world.losses.borrow_mut().push(Loss {
                    node: spare,
                    during: start..=world.now(),
                    keeps_replicated: true,
                    keeps_saved: false,
                    hides_survivors: false,
                });
                world.wipe(spare);
            }
        }
    }

    fn announce(&self, fault: impl std::fmt::Debug, details: String) {
        self.world.log(format!("{fault:?}: {details}"));
        self.world.count(&format!("fault {fault:?}"), 1);
    }

    /// Injects `fault`. The first nodes of `order` form the minority.
    fn disturb_network(&self, fault: NetworkFault, order: &[usize]) {
        let world = &self.world;
        let (minority, mut majority) = order.split_at(order.len() / 2);
        let mut minority = minority.to_vec();
        let spares = world.size..world.machines.len();
        match fault {
            NetworkFault::PacketLoss => return world.network.set_loss(30),
            NetworkFault::Bridge => majority = &majority[1..],
            NetworkFault::JoinMinority => minority.extend(spares.clone()),
            NetworkFault::Partition | NetworkFault::OneWay => {}
        }
        for from in minority.iter().map(|node| &world.machines[*node].name) {
            for to in majority.iter().map(|node| &world.machines[*node].name) {
                world.network.block(from, to);
                if fault != NetworkFault::OneWay {
                    world.network.block(to, from);
                }
            }
        }
        if fault == NetworkFault::JoinMinority {
            spares.for_each(|spare| world.start(spare, 0));
        }
    }

    async fn disturb_process(
        &mut self,
        fault: ProcessFault,
        duration: Duration,
        is_network_faulty: bool,
    ) {
        let world = Rc::clone(&self.world);
        let victim = self.rng.below(world.size);
        self.announce(fault, format!("n{victim} for {duration:?}"));
        match fault {
            ProcessFault::Crash => {
                self.crash(&[victim]).await;
                sleep(duration).await;
                world.start(victim, 0);
            }
            ProcessFault::Wipe => {
                self.wipe(victim, is_network_faulty);
                sleep(duration).await;
                world.start(victim, 0);
            }
            ProcessFault::WipeAndChangeSides => {
                let witness = (victim + 1) % world.size;
                self.isolate(&[victim, witness]);
                sleep(duration / 2).await;
                self.wipe(victim, true);
                self.isolate(&[witness]);
                world.start(victim, 0);
                sleep(CATCH_UP_TIME).await;
            }
            ProcessFault::PowerLoss => {
                let nodes = world.running_nodes();
                self.crash(&nodes).await;
                sleep(duration).await;
                nodes.into_iter().for_each(|node| world.start(node, 0));
            }
            ProcessFault::Pause => self.pause(victim, duration).await,
            ProcessFault::WrongClock => self.wrong_clock(victim, is_network_faulty).await,
            ProcessFault::WrongClockMemberDown => {
                let other = (victim + 1) % world.size;
                self.stop(other).await;
                self.wrong_clock(victim, is_network_faulty).await;
                world.start(other, 0);
            }
            ProcessFault::RollingRestart => {
                for node in 0..world.size {
                    self.stop(node).await;
                    world.start(node, 0);
                    sleep(duration / 4).await;
                }
            }
            ProcessFault::LeaveAndRejoin => {
                if let Some(process) = world.process(victim) {
                    match process.try_leave().await {
                        true => world.machines[victim].has_left.set(true),
                        false => world.log(format!("n{victim} is not allowed to leave")),
                    }
                }
                self.stop(victim).await;
                sleep(duration).await;
                world.start(victim, 0);
            }
        }
        // Keep a network fault in place while the restarted nodes come back.
        sleep(duration / 2).await;
    }

    /// Replaces any network fault with a partition between `side` and all other nodes.
    fn isolate(&self, side: &[usize]) {
        let world = &self.world;
        world.network.heal();
        for other in (0..world.machines.len()).filter(|node| !side.contains(node)) {
            for node in side {
                let (a, b) = (&world.machines[*node].name, &world.machines[other].name);
                world.network.block(a, b);
                world.network.block(b, a);
            }
        }
    }

    /// Kills `node` and deletes its data directory.
    fn wipe(&mut self, node: usize, hides_survivors: bool) {
        self.wiped = Some(node);
        let world = &self.world;
        world.kill(node);
        world.wipe(node);
        world.losses.borrow_mut().push(Loss {
            node,
            during: self.converged_at..=world.now(),
            keeps_replicated: true,
            keeps_saved: false,
            hides_survivors,
        });
    }

    /// Records whether the wiped `node` needed a reconciliation to catch up.
    fn count_catch_up(&self, node: usize) {
        let process = self.world.process(node);
        let status = process.and_then(|process| process.store()?.status().ok());
        if status.is_some_and(|status| status.replica.counts.comparisons_received > 0) {
            self.world.count("wiped nodes reconciled", 1);
        }
    }

    /// Kills `nodes` at the same instant, sometimes in the middle of a commit.
    async fn crash(&mut self, nodes: &[usize]) {
        let world = &self.world;
        if self.rng.chance(30) {
            world.log("commits are torn");
            for machine in nodes.iter().map(|node| &world.machines[*node]) {
                let disk = &machine.disk;
                machine.disk_trouble.set(Trouble::ongoing("a disk fails"));
                // The next append succeeds. Its fsync and any recovery fail.
                let first = disk.calls() + 2;
                (first..first + 100).for_each(|call| disk.fail_at(call));
            }
            sleep(TORN_COMMIT_TIME).await;
        }
        let is_acknowledged = world.config.durability == Durability::Acknowledged;
        for node in nodes {
            world.kill(*node);
            world.losses.borrow_mut().push(Loss {
                node: *node,
                during: world.now().saturating_sub(DISK_LAG)..=world.now(),
                keeps_replicated: nodes.len() == 1 || is_acknowledged,
                keeps_saved: true,
                hides_survivors: false,
            });
        }
    }

    /// Shuts `node` down gracefully, which must lose nothing.
    async fn stop(&self, node: usize) {
        if let Some(process) = self.world.process(node) {
            if !process.stop().await {
                self.world
                    .log(format!("n{node} stopped before its peers had everything"));
            }
            self.world.kill(node);
        }
    }

    async fn pause(&self, node: usize, duration: Duration) {
        self.world.pause(node);
        sleep(duration).await;
        self.world.resume(node);
    }

    async fn wrong_clock(&mut self, node: usize, is_network_faulty: bool) {
        const DURATION: Duration = Duration::from_secs(20);
        let world = Rc::clone(&self.world);
        let offset = [-3000, -40, 40, 3000, 172_800][self.rng.below(5)];
        self.stop(node).await;
        world.log(format!("n{node} starts with its clock off by {offset} s"));
        // A node that reaches no peer cannot learn that its clock is wrong.
        let uncorrected = match is_network_faulty {
            true => DURATION + CONVERGENCE_TIMEOUT / 2,
            false => CLOCK_CORRECTION_TIME,
        };
        let excuse = || {
            let period = world.now()..world.now() + uncorrected;
            world.wrong_clocks.borrow_mut().push(period);
        };
        excuse();
        world.start(node, offset);
        sleep(DURATION).await;
        world.log(format!("the clock of n{node} is set right"));
        excuse();
        if let Some(process) = world.process(node) {
            process.host.set_clock_offset(0);
        }
    }

    /// Waits until every running node serves clients and has all writes from before the call.
    pub(crate) async fn converge(&mut self) {
        let start = self.world.now();
        let converged = timeout(CONVERGENCE_TIMEOUT, self.wait_for_convergence()).await;
        let failure = "the cluster did not converge";
        self.world.expect(converged.is_ok(), failure, start);
        if converged.is_ok() {
            self.converged_at = start;
        }
    }

    async fn wait_for_convergence(&self) {
        let nodes = self.world.running_nodes();
        let contexts = || {
            let context = |node: &usize| {
                let process = self.world.process(*node)?;
                let store = process.store().filter(|store| store.is_ready())?;
                Some(dd_store::types::Context::from(store.token().ok()?))
            };
            nodes.iter().map(context).collect::<Option<Vec<_>>>()
        };
        let mut targets = None;
        loop {
            if let Some(current) = contexts() {
                let targets = targets.get_or_insert_with(|| current.clone());
                let has_all = |context| targets.iter().all(|target| target.is_subset(context));
                if current.iter().all(has_all) {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
