//! Problems that keep the primary port from serving clients.

use super::{Diagnosis, ProblemKind};
use crate::state::diagnostics::PrimaryOutage;

impl Diagnosis<'_> {
    pub(super) fn check_primary(&mut self) {
        let port = self.status.primary.as_ref();
        let Some((outage, since)) = port.and_then(|port| port.outage.as_ref()) else {
            return;
        };
        let local = self.local();
        let no_primary = |cause: &str| format!("{local} knows no primary: {cause}");
        let problem = match outage {
            PrimaryOutage::Electing => self.report(
                ProblemKind::NoPrimary,
                no_primary("none has been elected yet"),
                "Wait a few seconds. Only a node that has caught up and has --redis-primary can be \
                 elected",
            ),
            PrimaryOutage::NoMajority => self.report(
                ProblemKind::NoPrimary,
                no_primary("it can't reach a majority of nodes that have a vote"),
                "Start or reconnect the other nodes. More than half of --nodes are needed",
            ),
            PrimaryOutage::TooFewMembers => self.report(
                ProblemKind::NoPrimary,
                no_primary("the cluster has no more than half of its --nodes"),
                "Add nodes, or restart the members with a lower --nodes",
            ),
            PrimaryOutage::OutdatedMember(node) => self.report(
                ProblemKind::NoPrimary,
                no_primary(&format!("{node} runs a version that can't elect one")),
                format!("Upgrade {node}, or remove it from the cluster"),
            ),
            PrimaryOutage::Unreachable(error) => self.report(
                ProblemKind::PrimaryUnreachable,
                format!("{local} can't forward clients to the primary: {error}"),
                "If the primary is running, let the nodes reach each other's --redis-primary port \
                 over TCP, at the IP addresses that they use for the cluster",
            ),
        };
        problem.node = Some(local.clone());
        problem.since = Some(*since);
    }
}
