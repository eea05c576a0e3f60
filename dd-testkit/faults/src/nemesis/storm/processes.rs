//! The steps of a storm that stop, pause and start processes.

use std::rc::Rc;
use std::time::Duration;

use dd_store::Durability;
use tokio::time::sleep;

use super::{MAX_STAY_MILLIS, Storm};
use crate::history::Loss;
use crate::nemesis::{DISK_LAG, Nemesis, PROCESS_FAULTS, ProcessFault};
use crate::settings::Deployment;

/// Crashes within this time of each other can lose what a power failure loses.
const SAME_TIME: Duration = Duration::from_millis(2100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessStep {
    Crash,
    CrashAndRestart,
    /// The smaller side, or all nodes, crash and restart at once.
    PowerLoss,
    Stop,
    StopAndRestart,
    Pause,
    /// Starts or resumes a node.
    Revive,
    /// The read replica crashes, and starts again without its data.
    RestartReader,
}

impl ProcessStep {
    /// The steps from which every storm picks. Those that are listed several times are more likely.
    pub(super) const COMMON: &[Self] = &[
        Self::Crash,
        Self::CrashAndRestart,
        Self::CrashAndRestart,
        Self::PowerLoss,
        Self::PowerLoss,
        Self::Stop,
        Self::StopAndRestart,
        Self::Pause,
    ];

    /// Returns true if the node stays out until it is revived.
    pub(super) fn halts(self) -> bool {
        matches!(self, Self::Crash | Self::Stop | Self::Pause)
    }
}

impl Nemesis {
    /// Returns the nodes to which `step` applies, or `None` if it is not possible now. `order` has
    /// the regular members in a random order.
    pub(super) fn pick_processes(
        &mut self,
        step: ProcessStep,
        order: Vec<usize>,
        storm: &Storm,
    ) -> Option<Vec<usize>> {
        let world = &self.world;
        let runs = |node: &usize| world.process(*node).is_some() && !storm.paused.contains(node);
        let (mut running, halted): (Vec<_>, Vec<_>) = order.into_iter().partition(runs);
        let keeps_data = world.settings.deployment.keeps_data();
        match step {
            ProcessStep::RestartReader => return Some(Vec::new()),
            ProcessStep::Revive => return Some(vec![*halted.first()?]),
            ProcessStep::Pause => running.truncate(1),
            // Little is promised once a second node has lost its data.
            _ if !keeps_data && (self.wiped.is_some() || self.has_spares()) => return None,
            ProcessStep::PowerLoss if keeps_data => {
                let is_total = storm.side.is_empty() || self.rng.chance(50);
                running.retain(|node| is_total || storm.side.contains(node));
            }
            _ => running.truncate(1),
        }
        (!running.is_empty()).then_some(running)
    }

    pub(super) async fn change_processes(
        &mut self,
        step: ProcessStep,
        nodes: &[usize],
        storm: &mut Storm,
    ) {
        use ProcessStep::*;
        let world = Rc::clone(&self.world);
        for node in nodes.iter().copied() {
            match step {
                Crash | CrashAndRestart | PowerLoss => self.crash_in(storm, node),
                Stop | StopAndRestart => self.stop_in_storm(node).await,
                Pause => {
                    storm.paused.insert(node);
                    world.pause(node);
                }
                Revive => self.revive(storm, node),
                RestartReader => {}
            }
        }
        match step {
            CrashAndRestart | PowerLoss | StopAndRestart => {
                nodes.iter().for_each(|node| world.start(*node, 0));
            }
            RestartReader => world.must_restart_reader.set(true),
            _ => {}
        }
    }

    /// Returns true if new nodes have joined. No member may lose its data in the same storm, because
    /// it could bootstrap a second cluster with them, as `docs/failures.md` warns.
    pub(super) fn has_spares(&self) -> bool {
        let world = &self.world;
        (world.size..world.machines.len()).any(|spare| world.process(spare).is_some())
    }

    pub(super) fn revive_all(&self, storm: &mut Storm) {
        (0..self.world.size).for_each(|node| self.revive(storm, node));
    }

    /// Injects one of the process faults of an episode, while the storm's network faults last.
    pub(super) async fn add_episode_fault(&mut self, storm: &Storm) {
        let deployment = self.world.settings.deployment;
        let is_possible = |fault: &ProcessFault| match fault {
            ProcessFault::Pause => true,
            _ if !deployment.keeps_data() => false,
            // These assume that every node has had the time to commit since it last crashed.
            ProcessFault::Wipe | ProcessFault::WipeAndChangeSides => {
                storm.crashes.is_empty() && !self.has_spares()
            }
            // A majority of two is the whole cluster, whose last member may leave with the data.
            ProcessFault::LeaveTogether if self.world.size == 2 => false,
            ProcessFault::LeaveAndRejoin
            | ProcessFault::LeaveTogether
            | ProcessFault::RemoveAndReturn => deployment != Deployment::StaticList,
            _ => true,
        };
        let faults = Vec::from_iter(PROCESS_FAULTS.into_iter().filter(is_possible));
        let fault = faults[self.rng.below(faults.len())];
        let duration = Duration::from_millis(self.rng.range(100, MAX_STAY_MILLIS) as u64);
        let victim = self.rng.below(self.world.size);
        // An episode's faults assume that no other has just hit a process.
        sleep(SAME_TIME).await;
        self.disturb_process(fault, victim, duration).await;
    }

    fn revive(&self, storm: &mut Storm, node: usize) {
        if storm.paused.remove(&node) {
            self.world.resume(node);
        } else if self.world.process(node).is_none() {
            self.world.start(node, 0);
        }
    }

    /// Stops `node` gracefully, in the way of its deployment.
    async fn stop_in_storm(&mut self, node: usize) {
        let world = Rc::clone(&self.world);
        if world.settings.deployment.keeps_data() {
            return self.stop(node).await;
        }
        let (unreplicated, hides_from) = self.unreplicated_from(node);
        self.stop(node).await;
        self.discard_data(node, unreplicated, hides_from);
    }

    /// Kills `node`. Together with a recent crash of another node, that is a power failure.
    fn crash_in(&mut self, storm: &mut Storm, node: usize) {
        let (world, now) = (Rc::clone(&self.world), self.world.now());
        if !world.settings.deployment.keeps_data() {
            return self.wipe(node);
        }
        // A paused process does not commit.
        let process = world.process(node).expect("the node runs");
        let was_paused = process.trouble.get().since(now.saturating_sub(DISK_LAG));
        let healthy_until = was_paused.map_or(now, |_| world.convergence_before(now));
        self.kill(&[node], healthy_until);
        storm.crashes.push((node, now));
        let crashes = storm.crashes.iter();
        let recent = crashes.filter(|(_, at)| *at + SAME_TIME >= healthy_until);
        if recent.clone().all(|(other, _)| *other == node) {
            return;
        }
        for (node, at) in recent {
            let unsaved = healthy_until.min(*at).saturating_sub(DISK_LAG);
            world.losses.borrow_mut().push(Loss {
                node: *node,
                excuse: "the power failed before a disk had to have it",
                during: unsaved..=*at,
                keeps_replicated: world.config.durability == Durability::Acknowledged,
                keeps_saved: true,
                hides_from: unsaved,
            });
        }
    }
}
