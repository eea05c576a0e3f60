//! Roles that lack a working leader, although this node campaigns for them or has tried to.

use crdt_core::printable;

use super::{Diagnosis, ProblemKind, capitalize};
use crate::state::diagnostics::PrimaryOutage;
use crate::state::roles::Trouble;

impl Diagnosis<'_> {
    pub(super) fn check_roles(&mut self) {
        let now = self.now;
        for (name, reason) in &self.status.refused_roles {
            let text = format!("this node can't campaign for the role {}", printable(name));
            self.report(ProblemKind::CannotCampaign, text, capitalize(reason));
        }
        for role in &self.status.roles {
            let name = printable(&role.name);
            match &role.trouble {
                None => {}
                Some(Trouble::NoLeader(obstacle, time)) => {
                    let text = format!("the role {name} has no leader");
                    let problem = self.report(ProblemKind::NoLeader, text, remedy_for(obstacle));
                    problem.since = now.checked_sub(*time);
                }
                Some(Trouble::Panicked(time)) => {
                    let text = format!("the role {name} has no leader");
                    let remedy = "A panic has ended this node's campaign. Fix its cause, and \
                        restart the process or campaign again. `Role::run` only retries a task \
                        that returns an error";
                    self.report(ProblemKind::NoLeader, text, remedy).since = now.checked_sub(*time);
                }
                Some(Trouble::SilentLeader(time)) => {
                    let text = format!("the leader of the role {name} is connected, but silent");
                    let remedy = "No node takes over until it is down. Check that node and the \
                        network. A custom transport must report a silent peer as disconnected";
                    let problem = self.report(ProblemKind::LeaderSilent, text, remedy);
                    (problem.node, problem.since) = (role.leader.clone(), now.checked_sub(*time));
                }
                Some(Trouble::Turnover(terms, window)) => {
                    let seconds = window.as_secs();
                    let text = format!("the role {name} has had {terms} terms in {seconds} s");
                    let remedy = "See the logs of its leaders. Usually their task fails, their \
                        campaigns are cancelled too early, or no majority confirms them";
                    self.report(ProblemKind::LeaderUnstable, text, remedy);
                }
            }
        }
    }
}

fn remedy_for(obstacle: &PrimaryOutage) -> String {
    match obstacle {
        PrimaryOutage::NoMajority => {
            "Start or reconnect the other nodes: this one can't reach a majority of voters".into()
        }
        PrimaryOutage::TooFewMembers => {
            "The cluster has no more than half of its configured size. Add nodes, or lower \
             `ClusterConfig::nodes` and `Role::nodes`"
                .into()
        }
        PrimaryOutage::OutdatedMember(node) => {
            format!("Upgrade or remove {node}, whose version can't elect one")
        }
        _ => {
            "Check that this node has caught up, and that its campaign is not cancelled before it \
             can win. `Role::run` keeps it running"
                .into()
        }
    }
}
