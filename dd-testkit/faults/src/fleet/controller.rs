//! Decides which pods start and stop, as the controller of a Deployment or a StatefulSet does.

use dd_gossip::NodeId;

use super::manifest::name_of;
use super::{Fleet, Load, NODES};

/// Time in which a rollout expects a new pod to serve, in seconds.
const PROGRESS_DEADLINE: u64 = 40;

impl Fleet {
    /// Starts `count` pods without waiting for them, and returns them. A StatefulSet takes the
    /// lowest ordinals that are free.
    pub fn start(&self, count: usize, load: Load) -> Vec<usize> {
        let start = |_| match self.manifest.get().has_ordinals {
            true => {
                let ordinal = (0..).find(|it| self.is_free(*it));
                self.start_ordinal(ordinal.expect("some ordinal is free"), load)
            }
            false => self.create(self.random_name(), None, load),
        };
        Vec::from_iter((0..count).map(start))
    }

    /// Starts the pod with `ordinal`, which is not running, and returns it.
    pub fn start_ordinal(&self, ordinal: usize, load: Load) -> usize {
        self.create(name_of(ordinal), Some(ordinal), load)
    }

    fn is_free(&self, ordinal: usize) -> bool {
        let live = self.live_pods();
        live.iter().all(|pod| pod.ordinal != Some(ordinal))
    }

    /// Returns a new name, whose order says nothing about the age of its pod.
    fn random_name(&self) -> NodeId {
        let prefix = self.rng.borrow_mut().below(100);
        let name = format!("p{prefix:02}-{}", self.pods.borrow().len());
        name.parse().expect("the name is valid")
    }

    /// Starts or stops pods until `size` are running. A StatefulSet stops the highest ordinals
    /// first, and a Deployment the pods that don't serve.
    pub fn scale_to(&self, size: usize, load: Load) {
        let mut running = self.running();
        if size > running.len() {
            self.start(size - running.len(), load);
        } else if size < running.len() {
            self.rng.borrow_mut().shuffle(&mut running);
            running.sort_by_key(|pod| (self.pod(*pod).ordinal, !self.serves(*pod)));
            self.stop(&running[size..]);
        }
    }

    /// Starts pods until the minimum is running, and waits for those that are stopping.
    pub(super) async fn restore_minimum(&self) {
        if self.manifest.get().has_ordinals {
            self.stopped().await;
            let highest = self.running_pods().iter().filter_map(|it| it.ordinal).max();
            let size = highest.map_or(NODES, |it| NODES.max(it + 1));
            return self.scale_to(size, Load::Fast);
        }
        self.scale_to(self.running().len().max(NODES), Load::Fast);
        self.stopped().await;
    }

    /// Replaces all pods, and returns false if new ones don't become ready. A Deployment starts
    /// `surge` at a time, and stops them in that case.
    pub async fn roll_out(&self, surge: usize, load: Load) -> bool {
        if self.manifest.get().has_ordinals {
            return self.restart_in_turn(load).await;
        }
        for old in self.running().chunks(surge) {
            let new = self.start(old.len(), load);
            let all_serve = async || new.iter().all(|pod| self.serves(*pod));
            if !self.within(PROGRESS_DEADLINE, all_serve).await {
                self.stop(&new);
                return false;
            }
            self.stop(old);
        }
        true
    }

    /// Restarts the pods from the highest ordinal down, each once all others serve.
    async fn restart_in_turn(&self, load: Load) -> bool {
        let mut pods = self.running_pods();
        pods.sort_by_key(|pod| pod.ordinal);
        for pod in pods.iter().rev() {
            // A paused pod can't stop.
            if pod.was_paused.get() || !self.all_serve_within(PROGRESS_DEADLINE).await {
                return false;
            }
            self.stop(&[pod.number]);
            self.within(PROGRESS_DEADLINE, async || pod.has_ended())
                .await;
            self.create(pod.name.clone(), pod.ordinal, load);
        }
        self.all_serve_within(PROGRESS_DEADLINE).await
    }
}
