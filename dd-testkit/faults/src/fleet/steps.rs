//! Turns a seed into steps that scale the fleet, end its pods and break its network.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_testkit::Rng;
use tokio::time::sleep;

use super::{Fleet, Load, NODES};

const STEPS: usize = 7;
/// The largest sizes that a seed may scale to. The cost of a run grows with their square.
const MAX_SIZES: [usize; 4] = [5, 6, 8, 12];
/// The pauses after a step, in milliseconds. Most end before the cluster has come to rest.
const PAUSES: [u64; 8] = [0, 30, 300, 1500, 1500, 5000, 12_000, 30_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Scale,
    RollOut,
    StopLoading,
    KillLoading,
    CutLoading,
    /// Starts enough pods for a cluster, which only reach each other.
    StartApart,
    /// Cuts off pods that are loading, and restarts them.
    RestartLoading,
    /// Scales down to the minimum while most of the pods that stay receive no data.
    ShrinkBesideLagging,
    /// Kills fewer than half of the pods, and replaces them.
    Kill,
    Restart,
    /// Kills any number of pods, or all that serve while others load.
    KillMany,
    Partition,
    Mute,
    CutLink,
    Delay,
    LosePackets,
    Pause,
    BreakDns,
    Heal,
}

/// The steps of a seed in which the pods that serve stay connected, and are only stopped.
const ORDERLY: &[Step] = &[
    Step::Scale,
    Step::Scale,
    Step::Scale,
    Step::RollOut,
    Step::StopLoading,
    Step::KillLoading,
    Step::CutLoading,
    Step::Heal,
];
/// More such steps, in which new pods could take themselves for a cluster.
const APART: &[Step] = &[Step::StartApart, Step::RestartLoading];
const CRASHES: &[Step] = &[Step::Kill, Step::Kill, Step::Restart, Step::KillMany];
const NETWORK_FAULTS: &[Step] = &[
    Step::Partition,
    Step::Partition,
    Step::Mute,
    Step::CutLink,
    Step::Delay,
    Step::LosePackets,
    Step::Pause,
    Step::BreakDns,
];

impl Fleet {
    /// Takes the steps of this run's seed, apart from those that are `skipped`.
    pub(super) async fn take_steps(&self, skipped: &BTreeSet<usize>) {
        let mut rng = Rng::new(self.journal.seed().rotate_left(32));
        let mut kinds = ORDERLY.to_vec();
        if self.manifest.get().has_ordinals {
            kinds.extend(APART);
        }
        if self.manifest.get().has_volumes && rng.chance(30) {
            kinds.push(Step::ShrinkBesideLagging);
        }
        for faults in [CRASHES, NETWORK_FAULTS] {
            if rng.chance(50) {
                kinds.extend((0..3).filter_map(|_| rng.pick(faults)));
            }
        }
        let max_size = MAX_SIZES[rng.below(MAX_SIZES.len())];
        self.set_dns_lag([0, 0, 1, 5][rng.below(4)]);
        for number in 0..STEPS {
            // Each step has its own numbers, so that skipping one does not change the others.
            let mut rng = Rng::new(rng.next_u64());
            let step = kinds[rng.below(kinds.len())];
            if !skipped.contains(&number) {
                self.journal.log(format!("{step:?}, step {number}"));
                self.journal.count(&format!("fault {step:?}"), 1);
                let pause = Duration::from_millis(PAUSES[rng.below(PAUSES.len())]);
                self.take_step(step, max_size, &mut rng).await;
                sleep(pause).await;
            }
        }
    }

    async fn take_step(&self, step: Step, max_size: usize, rng: &mut Rng) {
        let load = [Load::Fast, Load::Fast, Load::Medium, Load::Slow][rng.below(4)];
        let mut pods = self.running();
        rng.shuffle(&mut pods);
        let size = pods.len();
        // Pods that are not meant to finish loading may exceed the size, like those of a rollout.
        let room = max_size.saturating_sub(size).max(NODES);
        let some = &pods[..rng.range(1, size - 1)];
        let linger = [0, 2, 30][rng.below(3)];
        let new_pods_percent = [0, 50, 100][rng.below(3)];
        match step {
            Step::Scale => self.scale_to(rng.range(NODES, max_size), load),
            Step::RollOut => {
                let surge = [size.div_ceil(4), size][rng.below(2)];
                self.roll_out(surge, load).await;
            }
            Step::StopLoading => self.stop(&self.start_loading(room, rng).await),
            Step::KillLoading => self.kill(&self.start_loading(room, rng).await, linger),
            Step::CutLoading => self.cut_off(&self.start_loading(room, rng).await, 100),
            Step::StartApart => {
                self.cut_off(&[], 100);
                self.start(NODES, load);
            }
            Step::RestartLoading => {
                let loading = self.start_loading(room, rng).await;
                self.cut_off(&loading, 100);
                loading
                    .into_iter()
                    .for_each(|it| _ = self.restart(it, load));
            }
            Step::ShrinkBesideLagging => {
                self.scale_to(size.max(5), Load::Fast);
                self.all_serve_within(20).await;
                let mut staying = self.running();
                staying.sort_by_key(|pod| self.pod(*pod).ordinal);
                self.starve(&staying[1..NODES]);
                self.wait(5).await;
                self.scale_to(NODES, load);
                self.stopped().await;
            }
            Step::Kill => {
                self.kill(&pods[..rng.range(1, (size - 1) / 2)], linger);
                self.scale_to(size, load);
            }
            Step::Restart => _ = self.restart(pods[0], load),
            Step::KillMany => {
                match rng.chance(50) {
                    true => self.kill(some, linger),
                    false => {
                        self.start_loading(room, rng).await;
                        self.kill(&pods, linger);
                    }
                }
                self.scale_to(size, load);
            }
            Step::Partition => self.cut_off(some, new_pods_percent),
            Step::Mute => self.mute(some, new_pods_percent),
            Step::CutLink => self.cut_link(pods[0], pods[1]),
            Step::Delay => {
                let latency = Duration::from_millis(rng.range(50, 400) as u64);
                for (from, to) in some.iter().flat_map(|a| pods.iter().map(move |b| (a, b))) {
                    self.delay(*from, *to, latency);
                }
            }
            Step::LosePackets => self.lose_packets(rng.range(5, 30)),
            Step::Pause => self.pause(pods[0]),
            Step::BreakDns => self.break_dns(),
            Step::Heal => self.heal(),
        }
    }

    /// Starts up to `room` pods, and returns them while they are loading.
    async fn start_loading(&self, room: usize, rng: &mut Rng) -> Vec<usize> {
        let new = self.start(rng.range(1, room), Load::Slow);
        sleep(Duration::from_millis(rng.range(0, 8000) as u64)).await;
        new
    }
}
