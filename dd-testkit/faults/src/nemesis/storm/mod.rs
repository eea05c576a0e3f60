//! A random walk over the states of links and processes, with no rest between its steps.
//!
//! An episode has one fault of each kind, at fixed times. A storm overlaps many, and often takes its
//! next step just after a node has reacted to an earlier one.

mod links;
mod processes;

use std::collections::BTreeSet;
use std::time::Duration;

use dd_testkit::Rng;
use tokio::time::{sleep, timeout};

use self::links::LinkStep;
use self::processes::ProcessStep;
use super::{Nemesis, REST_TIME};
use crate::settings::Deployment;
use crate::strays::Launch;
use crate::workloads::READ_REPLICA;

/// Maximum number of steps in a storm, including the episode's fault that may end it.
pub(crate) const MAX_STEPS: usize = 7;
/// The longest time for which the last state of a storm stays, in milliseconds.
const MAX_STAY_MILLIS: usize = 12_000;
/// The longest wait for a reaction. Failure detection and idle timeouts take less.
const REACTION_TIME: Duration = Duration::from_secs(13);
/// Time for which the extra pod of a rollout runs before the members remove one that is down.
const REPLACEMENT_TIME: Duration = Duration::from_secs(61);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Link(LinkStep),
    Process(ProcessStep),
}

/// The few kinds of steps that one storm uses, and its pace.
#[derive(Debug)]
struct Profile {
    /// The first is a step of the network.
    steps: Vec<Step>,
    /// Whether the storm ends with one of the process faults of an episode.
    ends_in_episode: bool,
    max_gap_millis: usize,
    /// The share of the steps that follow a node's reaction.
    aimed_percent: usize,
}

impl Profile {
    fn random(rng: &mut Rng, has_reader: bool) -> Self {
        let mut steps = Vec::new();
        for _ in 0..rng.range(1, 2) {
            steps.extend(rng.pick(LinkStep::COMMON).copied().map(Step::Link));
        }
        for _ in 0..rng.range(0, 2) {
            let step = ProcessStep::COMMON[rng.below(ProcessStep::COMMON.len())];
            steps.push(Step::Process(step));
            steps.extend(step.halts().then_some(Step::Process(ProcessStep::Revive)));
        }
        steps.extend(rng.chance(15).then_some(Step::Link(LinkStep::Heal)));
        if has_reader {
            steps.push(Step::Link(LinkStep::CutReader));
            let restart = Step::Process(ProcessStep::RestartReader);
            steps.extend(rng.chance(50).then_some(restart));
        }
        Self {
            steps,
            ends_in_episode: rng.chance(12),
            max_gap_millis: [5000, 13_000, 13_000, 20_000][rng.below(4)],
            aimed_percent: [0, 30, 60][rng.below(3)],
        }
    }
}

/// What the steps of a storm have done so far.
#[derive(Default)]
struct Storm {
    /// The nodes that the current partition isolates.
    side: Vec<usize>,
    /// Two nodes that stay on one side, so that the checks between them are not excused.
    pair: Option<[usize; 2]>,
    paused: BTreeSet<usize>,
    crashes: Vec<(usize, Duration)>,
}

impl Nemesis {
    /// Takes some steps of a few kinds, and then lets the cluster recover.
    ///
    /// The steps are numbered from `first_step`. Each has its own random numbers, so leaving out
    /// those in `skipped` changes the others as little as possible.
    pub(crate) async fn storm(
        &mut self,
        seed: u64,
        pair: Option<[usize; 2]>,
        first_step: usize,
        skipped: &BTreeSet<usize>,
    ) {
        let mut plan = Rng::new(seed);
        sleep(REST_TIME).await;
        let profile = Profile::random(&mut plan, self.world.has_workload(READ_REPLICA));
        if self.world.settings.deployment == Deployment::Group && plan.chance(30) {
            self.announce(format_args!("Rollout"), format!("n{}", self.world.size));
            self.world.start_as(self.world.size, Launch::JoinOnly);
            self.hold(REPLACEMENT_TIME).await;
        }
        let mut storm = Storm {
            pair,
            ..Storm::default()
        };
        let last_step = first_step + MAX_STEPS - 1;
        for number in first_step..first_step + plan.range(2, MAX_STEPS - 1) {
            // The other steps matter most while a network fault is in place.
            let kinds = match number == first_step && plan.chance(60) {
                true => 1,
                false => profile.steps.len(),
            };
            let step = profile.steps[plan.below(kinds)];
            self.rng = Rng::new(plan.next_u64());
            let mut pace = Rng::new(plan.next_u64());
            if skipped.contains(&number) || self.take(number, step, &mut storm).await {
                self.wait_for_moment(&profile, &mut pace).await;
            }
        }
        // Most checks only apply once nothing has changed for a while.
        sleep(millis_up_to(&mut plan, MAX_STAY_MILLIS)).await;
        self.revive_all(&mut storm);
        self.rng = Rng::new(plan.next_u64());
        if profile.ends_in_episode && !skipped.contains(&last_step) {
            self.world.log(format!("step {last_step}"));
            self.add_episode_fault(&storm).await;
        }
        self.rng = Rng::new(plan.next_u64());
        self.heal_unevenly().await;
        self.end_episode().await;
    }

    /// Returns `false` if `step` is not possible now.
    async fn take(&mut self, number: usize, step: Step, storm: &mut Storm) -> bool {
        let mut order: Vec<usize> = (0..self.world.size).collect();
        self.rng.shuffle(&mut order);
        let nodes = match step {
            Step::Link(step) => self.pick_links(step, order, storm),
            Step::Process(step) => self.pick_processes(step, order, storm),
        };
        let Some(nodes) = nodes else {
            return false;
        };
        let details = format!("{nodes:?}, step {number}");
        match step {
            Step::Link(step) => {
                self.announce(format_args!("Storm {step:?}"), details);
                self.change_links(step, nodes, storm).await;
            }
            Step::Process(step) => {
                self.announce(format_args!("Storm {step:?}"), details);
                self.change_processes(step, &nodes, storm).await;
            }
        }
        // Let a new process open its directory.
        sleep(Duration::from_millis(1)).await;
        true
    }

    async fn wait_for_moment(&self, profile: &Profile, rng: &mut Rng) {
        let mut max_millis = profile.max_gap_millis;
        if rng.chance(profile.aimed_percent) {
            for _ in 0..rng.range(1, 4) {
                let reaction = self.world.reaction.notified();
                if timeout(REACTION_TIME, reaction).await.is_err() {
                    break;
                }
            }
            max_millis = [0, 5, 50, 2500][rng.below(4)];
        } else if rng.chance(25) {
            max_millis = [0, 20, 500][rng.below(3)];
        }
        sleep(millis_up_to(rng, max_millis)).await;
    }
}

fn millis_up_to(rng: &mut Rng, max: usize) -> Duration {
    Duration::from_millis(rng.range(0, max) as u64)
}
