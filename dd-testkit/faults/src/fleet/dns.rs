//! The DNS names of a headless service: one for all pods, and one for each.

use std::sync::Arc;
use std::time::Duration;

use dd_gossip::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The name for all pods.
pub(super) const SERVICE: &str = "pods";

/// The records of the service. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Dns(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    /// Each pod with the times at which it was added and removed.
    pods: Vec<(NodeId, Instant, Option<Instant>)>,
    /// The age of all answers.
    lag: Duration,
    is_down: bool,
}

impl Dns {
    pub(super) fn add(&self, pod: &NodeId) {
        self.0.lock().pods.push((pod.clone(), Instant::now(), None));
    }

    /// Removes `pod` after `delay`.
    pub(super) fn remove(&self, pod: &NodeId, delay: Duration) {
        let mut records = self.0.lock();
        for (.., removed) in records.pods.iter_mut().filter(|(it, ..)| it == pod) {
            removed.get_or_insert(Instant::now() + delay);
        }
    }

    pub(super) fn set_lag(&self, lag: Duration) {
        self.0.lock().lag = lag;
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.0.lock().is_down = is_down;
    }

    /// Returns the pods that the answer for `seed` lists, newest first. None is a failed lookup.
    pub(super) fn resolve(&self, seed: &str) -> Vec<NodeId> {
        let records = self.0.lock();
        let has_passed = |at: &Instant| *at + records.lag <= Instant::now();
        let listed = records.pods.iter().rev().filter(|(_, added, removed)| {
            !records.is_down && has_passed(added) && !removed.as_ref().is_some_and(has_passed)
        });
        let mut pods = Vec::new();
        for (pod, ..) in listed {
            if (seed == SERVICE || seed == pod.as_str()) && !pods.contains(pod) {
                pods.push(pod.clone());
            }
        }
        pods
    }
}
