//! Derives from the schedule of faults what the manual no longer promises.
//!
//! Nothing here looks at members, votes or the results of calls. It only asks whether a pod had the
//! data, or was serving, when a fault hit it. A pod that lacked the data must leave no trace.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use dd_gossip::NodeId;

use super::pods::Pod;
use super::{Fleet, NODES, Seeds};
use crate::checks::Excuse;

/// Time after a network fault in which connections return, and all pods get each other's writes.
const RECONNECT_TIME: Duration = Duration::from_secs(20);
/// Time in which a connected majority removes its lost members.
const REMOVAL_TIME: Duration = Duration::from_secs(120);
/// Time in which a write reaches all connected pods.
const SPREAD_TIME: Duration = Duration::from_secs(2);
/// Time in which the others declare a killed leader down, and elect the next.
const FAILOVER_TIME: Duration = Duration::from_secs(15);
/// Time in which pods that have returned together reach each other, and elect a leader.
const RETURN_TIME: Duration = FAILOVER_TIME;

const HALF_VANISHED: Excuse = "half of the voters may have vanished";
const NETWORK_FAULT: Excuse = "the network has had a fault";
const TOO_FEW_PODS: Excuse = "fewer pods serve than the minimum";
const FAILING_OVER: Excuse = "a pod that may have been the leader was killed";
const HOLDERS_LOST: Excuse = "pods that held the write were lost before it had spread";
const ALL_LOST: Excuse = "all pods that had the data were lost";

#[derive(Default)]
pub(super) struct Risks {
    /// The periods in which the network had a fault. The last may end at `Duration::MAX`.
    network_faults: Vec<RangeInclusive<Duration>>,
    /// The pods that may still be listed as members although they have ended, and since when.
    lost: BTreeMap<NodeId, Duration>,
    /// The pods that may have held confirmed writes, and ended without handing them to a majority,
    /// each after the time of its end.
    losses: Vec<(Duration, usize)>,
    /// When a pod that may have been a member was last killed.
    killed_at: Option<Duration>,
    /// The pods that are sure to have had a vote, because they served while all was well.
    voters: BTreeSet<usize>,
    /// The last time at which fewer pods than the minimum were serving.
    too_few_at: Duration,
    /// Whether the lost pods have ever been as many as the voters. Only an operator may end that.
    has_half_vanished: bool,
    /// When that last ended, because all lost pods had returned with their volumes.
    returned_at: Option<Duration>,
    /// Whether an operator has removed members, and with them what only their volumes had.
    pub(super) has_operator_acted: bool,
    /// When no running pod was left that had served.
    all_lost_at: Option<Duration>,
}

impl Risks {
    /// Returns true if the network has had a fault since `duration` before `time`.
    fn had_network_fault(&self, time: Duration, duration: Duration) -> bool {
        let last = self.network_faults.last();
        last.is_some_and(|fault| *fault.end() >= time.saturating_sub(duration))
    }

    /// Returns true if a network fault may still cost the majority at `time` or later. Pods that have
    /// joined a minority get no vote until the lost ones are removed.
    fn is_disturbed(&self, time: Duration) -> bool {
        match self.lost.is_empty() {
            true => self.had_network_fault(time, RECONNECT_TIME),
            false => self.had_network_fault(time, REMOVAL_TIME),
        }
    }
}

impl Fleet {
    /// Returns true if `pod` has the data that every pod has to load.
    pub(super) fn has_loaded(&self, pod: &Pod) -> bool {
        pod.store().is_some() && self.ballast.borrow().is_subset(&pod.events())
    }

    /// Returns true if `pod` has the ordinal of an earlier one that may have been a member.
    pub(super) fn is_returning(&self, pod: &Pod) -> bool {
        let is_earlier = |it: &Pod| it.ordinal == pod.ordinal && it.number < pod.number;
        let earlier = self.pods_where(|it| is_earlier(it) && self.may_be_member(it));
        pod.ordinal.is_some() && !earlier.is_empty()
    }

    pub(super) fn begin_network_fault(&self) {
        self.change.notify_waiters();
        let mut risks = self.risks.borrow_mut();
        if !risks.had_network_fault(Duration::MAX, Duration::ZERO) {
            risks.network_faults.push(self.now()..=Duration::MAX);
        }
    }

    pub(super) fn end_network_fault(&self) {
        if let Some(fault) = self.risks.borrow_mut().network_faults.last_mut() {
            *fault = *fault.start()..=self.now().min(*fault.end());
        }
    }

    pub(super) fn record_kill(&self, pod: &Pod) {
        if self.may_be_member(pod) {
            self.risks.borrow_mut().killed_at = Some(self.now());
            self.record_loss(pod);
        }
    }

    /// Records the end of a stop that `began` at that time. Its departure may have gone unheard.
    pub(super) fn record_stop(&self, pod: &Pod, began: Duration) {
        let is_unsafe = {
            let risks = self.risks.borrow();
            risks.has_half_vanished || risks.had_network_fault(began, RECONNECT_TIME)
        };
        let has_data = |other: &Rc<Pod>| other.number != pod.number && self.may_be_member(other);
        let is_last = !self.live_pods().iter().any(has_data);
        let stays = pod.is_named() || pod.volume.is_some() && pod.manifest.seeds == Seeds::Group;
        if (is_unsafe || is_last || stays) && self.may_be_member(pod) {
            // The controller brings a named pod back, with all that its volume has.
            match pod.is_named() && pod.volume.is_some() {
                true => self.record_absence(pod),
                false => self.record_loss(pod),
            }
        }
    }

    pub(super) fn was_lost(&self, pod: &Pod) -> bool {
        let risks = self.risks.borrow();
        risks.losses.iter().any(|(_, lost)| *lost == pod.number)
    }

    fn may_be_member(&self, pod: &Pod) -> bool {
        self.has_loaded(pod) || pod.has_served.get() || self.risks.borrow().all_lost_at.is_some()
    }

    fn record_loss(&self, pod: &Pod) {
        let loss = (self.now(), pod.number);
        self.risks.borrow_mut().losses.push(loss);
        self.record_absence(pod);
    }

    fn record_absence(&self, pod: &Pod) {
        let name = pod.name.clone();
        self.risks.borrow_mut().lost.insert(name, self.now());
        self.update_risks();
    }

    pub(super) fn update_risks(&self) {
        let (now, running) = (self.now(), self.running_pods());
        let risks = &mut *self.risks.borrow_mut();
        let serving = Vec::from_iter(running.iter().filter(|pod| pod.serves()));
        if serving.len() < NODES {
            risks.too_few_at = now;
        }
        let has_volumes = self.manifest.get().has_volumes;
        // Pods with volumes return with their votes.
        let is_back = |name: &NodeId| serving.iter().any(|pod| pod.name == *name);
        if has_volumes && risks.has_half_vanished && risks.lost.keys().all(is_back) {
            self.journal.log("all lost pods are back");
            risks.has_half_vanished = false;
            risks.lost.clear();
            risks.voters.extend(serving.iter().map(|pod| pod.number));
            risks.returned_at = Some(now);
        }
        if !risks.has_half_vanished && !risks.is_disturbed(now) {
            for pod in &serving {
                risks.voters.insert(pod.number);
                // A container that has restarted is the same member.
                risks.lost.remove(&pod.name);
            }
            let calm_for = now - risks.too_few_at;
            (risks.lost).retain(|_, at| calm_for.min(now - *at) < REMOVAL_TIME);
        }
        let voters = running
            .iter()
            .filter(|it| risks.voters.contains(&it.number));
        if !risks.lost.is_empty() && risks.lost.len() >= voters.count() && !risks.has_half_vanished
        {
            self.journal.log(HALF_VANISHED);
            risks.has_half_vanished = true;
        }
        let has_data = has_volumes || running.iter().any(|pod| pod.has_served.get());
        if !risks.losses.is_empty() && !has_data {
            risks.all_lost_at = Some(now);
        }
    }

    /// Returns the excuse for a majority that does not return by itself.
    pub(super) fn need_of_operator(&self) -> Option<Excuse> {
        (self.risks.borrow().has_half_vanished).then_some(HALF_VANISHED)
    }

    /// Returns why a call that began at `since` may have found no majority.
    pub(super) fn obstacle_to_majority(&self, since: Duration) -> Option<Excuse> {
        let risks = self.risks.borrow();
        let is_returning = (risks.returned_at).is_some_and(|at| at + RETURN_TIME >= since);
        let reasons = [
            (risks.is_disturbed(since), NETWORK_FAULT),
            (risks.has_half_vanished || is_returning, HALF_VANISHED),
            (risks.voters.is_empty(), TOO_FEW_PODS),
        ];
        reasons.into_iter().find_map(|(is, why)| is.then_some(why))
    }

    /// Returns why there may have been no leader ever since `since`.
    pub(super) fn obstacle_to_leader(&self, since: Duration) -> Option<Excuse> {
        let risks = self.risks.borrow();
        let is_recent = |at: Duration| at + FAILOVER_TIME >= since;
        (self.obstacle_to_majority(since))
            .or((risks.killed_at.is_some_and(is_recent)).then_some(FAILING_OVER))
            .or((risks.too_few_at >= since).then_some(TOO_FEW_PODS))
    }

    /// Returns why a write may be lost that a majority has confirmed `during` that time.
    pub(super) fn risk_to_confirmed(&self, during: &RangeInclusive<Duration>) -> Option<Excuse> {
        let is_on_disks =
            self.manifest.get().has_volumes && !self.risks.borrow().has_operator_acted;
        self.risk_to_write(during, 1).filter(|_| !is_on_disks)
    }

    /// Returns why a write may be lost that was made `during` that time, if it survives the loss of
    /// `tolerated` pods.
    pub(super) fn risk_to_write(
        &self,
        during: &RangeInclusive<Duration>,
        tolerated: usize,
    ) -> Option<Excuse> {
        let risks = self.risks.borrow();
        let mut spread_at = *during.end() + SPREAD_TIME;
        for fault in &risks.network_faults {
            if *fault.start() <= spread_at {
                spread_at = spread_at.max(fault.end().saturating_add(RECONNECT_TIME));
            }
        }
        let exposure = *during.start()..=spread_at;
        let losses = risks.losses.iter().filter(|(at, _)| exposure.contains(at));
        (self.loss_of_all_data(*during.start()))
            .or((losses.count() > tolerated).then_some(HOLDERS_LOST))
    }

    /// Returns the excuse for missing data that all serving pods had at `time`.
    pub(super) fn loss_of_all_data(&self, time: Duration) -> Option<Excuse> {
        (self.risks.borrow().all_lost_at >= Some(time)).then_some(ALL_LOST)
    }

    /// Returns why the cluster may have had to assume that confirmed writes were lost.
    pub(super) fn doubt_about_writes(&self) -> Option<Excuse> {
        let has_had_fault = !self.risks.borrow().network_faults.is_empty();
        let has_returned = self.risks.borrow().returned_at.is_some();
        (self.need_of_operator())
            .or(has_returned.then_some(HALF_VANISHED))
            .or(has_had_fault.then_some(NETWORK_FAULT))
    }
}
