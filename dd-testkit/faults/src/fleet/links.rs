//! Faults of the network and of DNS.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_gossip::NodeId;

use super::Fleet;
use super::pods::Pod;

/// A partition between some pods and all others.
pub(super) struct Cut {
    side: BTreeSet<NodeId>,
    /// The chance that a new pod starts on `side`, in per cent.
    new_pods_percent: usize,
    /// Whether the packets to `side` still arrive.
    is_one_way: bool,
}

impl Fleet {
    /// Cuts off the pods in `side`, and `new_pods_percent` of those that start later.
    pub fn cut_off(&self, side: &[usize], new_pods_percent: usize) {
        self.begin_cut(side, new_pods_percent, false);
    }

    /// Like [`cut_off`](Self::cut_off), but they still receive packets.
    pub(super) fn mute(&self, side: &[usize], new_pods_percent: usize) {
        self.begin_cut(side, new_pods_percent, true);
    }

    fn begin_cut(&self, side: &[usize], new_pods_percent: usize, is_one_way: bool) {
        let fault = if is_one_way { "mute" } else { "cut off" };
        let line = format!("{side:?} are {fault}, with {new_pods_percent} % of new pods");
        self.journal.log(line);
        // The members must not even notice that pods which lack the data are cut off.
        let may_count = |pod: &Pod| self.has_loaded(pod) || self.is_returning(pod);
        if side.iter().any(|pod| may_count(&self.pod(*pod))) {
            self.begin_network_fault();
        }
        self.cut.replace(Some(Cut {
            side: side.iter().map(|pod| self.pod(*pod).name.clone()).collect(),
            new_pods_percent,
            is_one_way,
        }));
        for pod in self.live_pods() {
            self.block_across_cut(&pod);
        }
    }

    /// Puts a `pod` that is about to start on one side of the partition, if there is one. A
    /// returning one stays on its side.
    pub(super) fn place(&self, pod: &Pod) {
        if let Some(cut) = &mut *self.cut.borrow_mut()
            && !self.is_returning(pod)
            && self.rng.borrow_mut().chance(cut.new_pods_percent)
        {
            cut.side.insert(pod.name.clone());
        }
        self.block_across_cut(pod);
    }

    fn block_across_cut(&self, pod: &Pod) {
        let Some(cut) = &*self.cut.borrow() else {
            return;
        };
        for other in self.live_pods() {
            for (from, to) in [(&pod.name, &other.name), (&other.name, &pod.name)] {
                let (is_from_side, is_to_side) = (cut.side.contains(from), cut.side.contains(to));
                if is_from_side != is_to_side && (is_from_side || !cut.is_one_way) {
                    self.network.block(from, to);
                }
            }
        }
    }

    /// Breaks the link between `a` and `b`.
    pub fn cut_link(&self, a: usize, b: usize) {
        self.journal.log(format!("{a} can't reach {b}"));
        self.begin_network_fault();
        let (a, b) = (&self.pod(a).name, &self.pod(b).name);
        self.network.block(a, b);
        self.network.block(b, a);
    }

    /// Delays the packets from `from` to `to` by `latency`.
    pub fn delay(&self, from: usize, to: usize, latency: Duration) {
        self.begin_network_fault();
        (self.network).delay(&self.pod(from).name, &self.pod(to).name, latency);
    }

    /// Sets the latency of all links that `pods` have so far. That is no fault.
    pub fn set_latency(&self, pods: &[usize], latency: Duration) {
        for pod in pods.iter().map(|pod| self.pod(*pod)) {
            for other in self.live_pods() {
                self.network.delay(&pod.name, &other.name, latency);
                self.network.delay(&other.name, &pod.name, latency);
            }
        }
    }

    /// Drops the frames with data that other pods send to `pods`. Queries and member lists still arrive.
    pub fn starve(&self, pods: &[usize]) {
        self.journal.log(format!("{pods:?} receive no data"));
        self.begin_network_fault();
        let names = pods.iter().map(|pod| self.pod(*pod).name.clone());
        self.starved.lock().extend(names);
    }

    /// Drops `percent` of all packets.
    pub(super) fn lose_packets(&self, percent: usize) {
        self.journal.log(format!("{percent} % of packets are lost"));
        self.begin_network_fault();
        self.network.set_loss(percent);
    }

    /// Suspends `pod` until the next [heal](Self::heal).
    pub(super) fn pause(&self, pod: usize) {
        self.journal.log(format!("{pod} is paused"));
        self.begin_network_fault();
        let pod = self.pod(pod);
        pod.was_paused.set(true);
        pod.host.freeze();
        self.network.set_awake(&pod.name, false);
    }

    /// Ends all faults of the network, and resumes the paused pods.
    pub fn heal(&self) {
        self.journal.log("heal");
        self.cut.take();
        self.starved.lock().clear();
        self.network.heal();
        self.dns.set_down(false);
        for pod in self.live_pods() {
            self.network.set_awake(&pod.name, true);
            pod.host.resume();
        }
        self.end_network_fault();
        self.change.notify_waiters();
    }

    /// Makes all answers of DNS `seconds` old.
    pub fn set_dns_lag(&self, seconds: u64) {
        self.journal.log(format!("DNS lags by {seconds} s"));
        self.dns.set_lag(Duration::from_secs(seconds));
    }

    /// Makes all lookups fail until the next [heal](Self::heal).
    pub fn break_dns(&self) {
        self.journal.log("DNS is down");
        self.dns.set_down(true);
    }

    /// Adds an address to DNS at which nothing answers, or removes it, as for a pod that can't start.
    pub fn set_dead_address(&self, is_listed: bool) {
        let name = "dead".parse().expect("the name is valid");
        match is_listed {
            true => self.dns.add(&name),
            false => self.dns.remove(&name, Duration::ZERO),
        }
    }
}
