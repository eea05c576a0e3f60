//! Pods that are lost during a rollout, or removed by an operator.

use std::time::Duration;

use dd_host::run_on;
use dd_store::types::PnCounter;
use dd_store::{Budgets, Key, MemberState, SpendError, Store};
use tokio::time::sleep;

use super::{MAX_PODS, Pods, Template, deploy, name, wait};

const HITS: Key<PnCounter> = Key::new("hits");
/// The period outlasts the tests.
const JOBS: Budgets = Budgets::every(Duration::from_secs(1 << 32), 1, "jobs/");

impl Pods {
    async fn run_job(&self, pod: usize, job: &str) -> Result<(), SpendError> {
        let spend = async |store: &Store| store.budgets(&JOBS)?.spend(job, 1).await;
        self.with_store(pod, spend).await
    }

    async fn remove(&self, by: usize, pod: usize) {
        let removed = self.running[&by].cluster.remove(&name(pod));
        removed.expect("the pod is a member");
        wait(2).await;
    }
}

#[test]
fn pods_that_die_in_a_rollout_are_removed() {
    for overlap in [2, 30] {
        for killed in [&[0][..], &[1], &[2], &[0, 1], &[0, 2], &[1, 2]] {
            deploy(overlap, Template::default(), async |pods| {
                for old in 0..3 {
                    pods.start(&[old + 3], &[old + 2]).await;
                    wait(overlap).await;
                    match killed.contains(&old) {
                        true => pods.kill(old),
                        false => pods.leave(old).await,
                    }
                    wait(2).await;
                }
                wait(80).await;
                pods.kill(3);
                pods.start(&[6], &[5]).await;
                wait(15).await;
                assert!(pods.has_majority(5).await, "{killed:?}, {overlap} s");
            });
        }
    }
}

#[test]
fn a_pod_of_a_region_that_dies_before_a_rollout_is_removed() {
    let template = Template {
        region: Some("eu"),
        ..Template::default()
    };
    deploy(1, template, async |pods| {
        pods.kill(0);
        for old in 1..3 {
            pods.start(&[old + 2], &[old + 1]).await;
            wait(2).await;
            pods.leave(old).await;
        }
        pods.start(&[5], &[4]).await;
        wait(80).await;
        assert_eq!(pods.state(5, 0), Some(MemberState::Removed));
    });
}

#[test]
fn a_pod_that_stops_while_it_leaves_is_not_left_behind() {
    // The stop comes before the store has seen the request to leave, or while it hands over a
    // write.
    for delay in [None, Some(Duration::from_millis(1))] {
        deploy(1, Template::default(), async |pods| {
            let pod = &pods.running[&2];
            let stop = async {
                if let Some(delay) = delay {
                    sleep(delay).await;
                }
                pod.data.stop().await
            };
            let both = async {
                pod.store.update(&HITS, |hits| hits.add(1)).unwrap();
                tokio::join!(pod.cluster.leave(), stop)
            };
            let ((), stopped) = run_on(Some(pod.host.clone()), both).await;
            stopped.unwrap();
            pods.disconnect(2);
            wait(15).await;
            assert_eq!(pods.state(0, 2), Some(MemberState::Left), "{delay:?}");
        });
    }
}

#[test]
fn rollouts_on_both_sides_of_a_partition_leave_one_majority() {
    let seeds = std::env::var("POD_SEEDS").map_or(12, |it| it.parse().expect("a number"));
    let mut removals = 0;
    for seed in 0..seeds {
        deploy(seed, Template::default(), async |pods| {
            // Even pods are on one side, and odd ones on the other.
            let side = |pods: &Pods, odd| -> Vec<usize> {
                let all = pods.running.keys().copied();
                all.filter(|pod| pod % 2 == odd).collect()
            };
            let (mut next, cut_at) = ([4, 3], pods.rng.below(5));
            for step in 0..14 {
                if step == cut_at {
                    pods.cut(|pod| pod % 2 == 0);
                }
                let pause = [0, 20, 500, 3000, 20_000][pods.rng.below(5)];
                sleep(Duration::from_millis(pause)).await;
                let odd = pods.rng.below(2);
                let here = side(pods, odd);
                match pods.rng.below(6) {
                    0 | 1 if here.len() > 1 => pods.leave(here[0]).await,
                    2 if here.len() > 1 => pods.kill(here[0]),
                    _ if next[odd] < MAX_PODS => {
                        pods.start(&[next[odd]], &here).await;
                        next[odd] += 2;
                    }
                    _ => {}
                }
            }
            wait(90).await;
            let is_removed = |pod, of| pods.state(pod, of) == Some(MemberState::Removed);
            let mut acts = [false; 2];
            for &pod in pods.running.keys() {
                let others = side(pods, 1 - pod % 2);
                let has_removed = others.iter().any(|other| is_removed(pod, *other));
                acts[pod % 2] |= has_removed || pods.has_majority(pod).await;
                removals += (0..MAX_PODS).filter(|of| is_removed(pod, *of)).count();
            }
            assert_ne!(acts, [true; 2], "seed {seed}");
        });
    }
    assert!(removals > 0, "no run has removed a pod");
}

#[test]
fn removing_a_lost_majority_does_not_run_a_job_twice() {
    // The operator removes both pods on the survivor, or on a new pod.
    for remover in [2, 3] {
        deploy(0, Template::default(), async |pods| {
            assert_eq!(pods.run_job(0, "first").await, Ok(()));
            wait(3).await;
            pods.cut(|pod| pod < 2);
            wait(10).await;
            assert_eq!(pods.run_job(0, "second").await, Ok(()));
            (0..2).for_each(|pod| pods.kill(pod));
            wait(15).await;
            if remover == 3 {
                pods.start(&[3], &[2]).await;
                wait(15).await;
            }
            for lost in 0..2 {
                pods.remove(remover, lost).await;
            }
            for new in remover + 1..5 {
                pods.start(&[new], &[2]).await;
                wait(15).await;
            }
            assert!(pods.has_majority(2).await);
            assert_ne!(pods.run_job(2, "second").await, Ok(()), "on pod {remover}");
        });
    }
}

#[test]
fn removing_one_lost_pod_keeps_the_jobs_running() {
    deploy(0, Template::default(), async |pods| {
        assert_eq!(pods.run_job(0, "first").await, Ok(()));
        pods.kill(0);
        wait(15).await;
        pods.remove(1, 0).await;
        pods.start(&[3], &[1]).await;
        wait(5).await;
        assert_eq!(pods.run_job(2, "second").await, Ok(()));
    });
}

#[test]
fn doubling_the_cluster_keeps_the_jobs_running() {
    for seed in 0..4 {
        deploy(seed, Template::default(), async |pods| {
            assert_eq!(pods.run_job(0, "first").await, Ok(()));
            pods.start(&[3, 4, 5], &[0, 1, 2]).await;
            wait(10).await;
            assert_eq!(pods.run_job(0, "second").await, Ok(()));
        });
    }
}
