//! A DNS name for all pods, like that of a headless service.

use std::sync::Arc;
use std::time::Duration;

use dd_gossip::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The name, which is the seed of every pod.
pub(super) const SERVICE: &str = "pods";

/// The records of the name. Clones share them.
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
            *removed = Some(Instant::now() + delay);
        }
    }

    pub(super) fn set_lag(&self, lag: Duration) {
        self.0.lock().lag = lag;
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.0.lock().is_down = is_down;
    }

    /// Returns the pods that an answer lists now, the newest first. None is a failed lookup.
    pub(super) fn resolve(&self) -> Vec<NodeId> {
        let records = self.0.lock();
        let has_passed = |at: &Instant| *at + records.lag <= Instant::now();
        let listed = records.pods.iter().rev().filter(|(_, added, removed)| {
            !records.is_down && has_passed(added) && !removed.as_ref().is_some_and(has_passed)
        });
        listed.map(|(pod, ..)| pod.clone()).collect()
    }
}
