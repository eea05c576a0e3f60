//! The final checks: once the faults end, the cluster recovers, and has lost nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_gossip::NodeId;
use dd_store::{Consistency, ProblemKind, Severity, Store};

use super::Fleet;
use super::pods::{Phase, Pod};
use super::service::{JOBS, ONLINE, writes_of};

/// The documented time after which no problem is reported, in seconds.
const RECOVERY_SECS: u64 = 120;
/// Time after which an operator acts, if the faults may have made that necessary.
const OPERATOR_SECS: u64 = 15;

const NOT_READY: &str = "a pod did not become ready";
const NO_MAJORITY: &str = "the majority did not return";
const NO_REMEDY: &str = "removing the lost pods did not restore the majority";
const PROBLEM_REMAINS: &str = "a problem was still reported after two minutes";
const WRONG_MEMBERS: &str = "the members are not the running pods";
const WRONG_OWNERS: &str = "the owned keys are not those of the running pods";
const NO_LEADER: &str = "the recovered cluster has no leader";
const LIMIT_CLOSED: &str = "the shared limit is closed";
const WRITES_LOST: &str = "the writes of a pod that stopped cleanly are lost";
pub(super) const CHECKS: &[&str] = &[
    NOT_READY,
    NO_MAJORITY,
    NO_REMEDY,
    PROBLEM_REMAINS,
    WRONG_MEMBERS,
    WRONG_OWNERS,
    NO_LEADER,
    LIMIT_CLOSED,
    WRITES_LOST,
];

impl Fleet {
    /// Heals the network, keeps the minimum number of pods running, and makes the final checks.
    pub(super) async fn recover(&self) {
        self.heal();
        self.restore_minimum().await;
        let (journal, began) = (&self.journal, self.now());
        if self.doubt_about_writes().is_some() {
            journal.count("disturbed runs", 1);
        }
        let remaining = || RECOVERY_SECS.saturating_sub((self.now() - began).as_secs());
        let all_serve = self.all_serve_within(RECOVERY_SECS).await;
        journal.expect(all_serve, NOT_READY, self.problems());
        if !all_serve {
            return;
        }
        let excuse = self.need_of_operator();
        let limit = excuse.map_or_else(remaining, |_| OPERATOR_SECS);
        let has_majority = self.majority_within(limit).await;
        journal.expect_unless(excuse, has_majority, NO_MAJORITY, self.problems());
        if !has_majority {
            self.remove_lost_pods();
            let has_majority = self.majority_within(30).await;
            journal.expect(has_majority, NO_REMEDY, self.problems());
        }
        // A majority that returns by luck only removes the lost pods from then on.
        let limit = excuse.map_or_else(remaining, |_| RECOVERY_SECS);
        let end = self.now() + Duration::from_secs(limit);
        // A status is costly, so don't ask for it at every poll.
        let has_other_members = || members_of(&self.running_pods()[0]) != self.running_names();
        while (has_other_members() || !self.problems().is_empty()) && self.now() < end {
            self.wait(2).await;
        }
        let is_quiet = self.problems().is_empty();
        journal.expect(is_quiet, PROBLEM_REMAINS, self.problems());
        if is_quiet {
            self.check_final_state().await;
        }
    }

    /// Returns true if a majority read succeeds on `pod`.
    pub async fn has_majority(&self, pod: usize) -> bool {
        let pod = self.pod(pod);
        let read = async { pod.store()?.refreshed(Consistency::majority()).await.ok() };
        pod.host.run(read).await.is_some()
    }

    /// Returns true if a majority read and write succeed within `seconds`. Only a write also needs the
    /// members without a vote.
    async fn majority_within(&self, seconds: u64) -> bool {
        let has_majority = async || {
            let number = self.running()[0];
            let pod = self.pod(number);
            let write = async {
                pod.store()?
                    .confirmed_seen(Consistency::majority())
                    .await
                    .ok()
            };
            self.has_majority(number).await && pod.host.run(write).await.is_some()
        };
        self.within(seconds, has_majority).await
    }

    /// Removes the members that are not running, as an operator does.
    pub fn remove_lost_pods(&self) {
        self.journal.log("an operator removes the lost pods");
        self.risks.borrow_mut().has_operator_acted = true;
        let operator = &self.running_pods()[0];
        let cluster = &operator.node.get().expect("the pod serves").cluster;
        for lost in members_of(operator).difference(&self.running_names()) {
            cluster.remove(lost).expect("it is a member");
        }
    }

    /// Returns the number of members that `pod` knows, including itself.
    pub fn member_count(&self, pod: usize) -> usize {
        members_of(&self.pod(pod)).len()
    }

    fn running_names(&self) -> BTreeSet<NodeId> {
        let running = self.running_pods();
        running.iter().map(|pod| pod.name.clone()).collect()
    }

    /// Returns what the running pods report, apart from notes and grace periods.
    pub fn problems(&self) -> Vec<String> {
        let mut all = Vec::new();
        for pod in self.running_pods() {
            let Some(store) = pod.store() else {
                all.push(format!("{}: it has found no cluster", pod.number));
                continue;
            };
            let problems = store.problems().expect("the store is running");
            let problems = problems.iter().filter(|it| match it.kind {
                ProblemKind::CatchingUp => true,
                ProblemKind::RemovedMemberAwaited => false,
                ProblemKind::BudgetClosed => self.doubt_about_writes().is_none(),
                _ => it.severity() != Severity::Note,
            });
            all.extend(problems.map(|it| format!("{}: {}. {}", pod.number, it.text, it.remedy)));
        }
        all
    }

    async fn check_final_state(&self) {
        let (journal, began) = (&self.journal, self.now());
        let has_leader = async || self.history.led_at.get() > Some(began);
        journal.expect(self.within(30, has_leader).await, NO_LEADER, ());
        if self.manifest.get().has_ordinals {
            let has_primary = async || self.replies.last_at.get() > Some(began);
            journal.expect(self.within(30, has_primary).await, NO_LEADER, "no primary");
        }
        let names = self.running_names();
        for pod in self.running_pods() {
            let store = pod.store().expect("the pod serves");
            let members = members_of(&pod);
            journal.expect(members == names, WRONG_MEMBERS, (&members, &names));
            let is_right = self.within(30, async || owners(store) == names).await;
            journal.expect(is_right, WRONG_OWNERS, (owners(store), &names));
            pod.host.run(self.read(&pod, store)).await;
            self.check_handed_over(store);
        }
        let pod = &self.running_pods()[0];
        let jobs = pod.store().expect("the pod serves").budgets(&JOBS);
        let spend = async { jobs.expect("the store is running").spend("last", 1).await };
        let spent = pod.host.run(spend).await;
        journal.expect_unless(
            self.doubt_about_writes(),
            spent.is_ok(),
            LIMIT_CLOSED,
            spent,
        );
    }

    /// Checks that `store` has all writes of the pods whose stop succeeded.
    fn check_handed_over(&self, store: &Store) {
        for pod in self.pods_where(|_| true) {
            if let (Some(began), Phase::Ended(ended)) = (pod.clean_stop.get(), pod.phase.get()) {
                let (found, accepted) = (
                    writes_of(store, pod.number),
                    self.accepted_writes(pod.number),
                );
                // A network fault makes the pod count as lost itself.
                let tolerated = usize::from(self.was_lost(&pod));
                let excuse = self.risk_to_write(&(began..=ended), tolerated);
                let example = (pod.number, found, accepted);
                (self.journal).expect_unless(excuse, found == accepted, WRITES_LOST, example);
            }
        }
    }
}

fn members_of(pod: &Pod) -> BTreeSet<NodeId> {
    let members = pod.node.get().map(|node| node.cluster.members());
    let members = members
        .into_iter()
        .flatten()
        .filter(|it| it.state.is_member());
    members.map(|member| member.node).collect()
}

/// Returns the nodes that own a key in `store`.
fn owners(store: &Store) -> BTreeSet<NodeId> {
    let keys = store.keys(ONLINE.prefix(), None, usize::MAX);
    let owner = |key: &String| key.split('/').nth(1)?.parse().ok();
    let keys = keys.expect("the store is running");
    keys.iter().filter_map(owner).collect()
}
