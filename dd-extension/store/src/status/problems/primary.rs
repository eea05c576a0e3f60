//! Problems that keep the primary port from serving clients.

use super::{Diagnosis, ProblemKind};
use crate::CertificateState;
use crate::state::diagnostics::PrimaryOutage;

impl Diagnosis<'_> {
    pub(super) fn check_primary(&mut self) {
        let port = self.status.primary.as_ref();
        let Some((outage, since)) = port.and_then(|port| port.outage.as_ref()) else {
            return;
        };
        let local = self.local();
        let remedy = match outage {
            PrimaryOutage::Electing => {
                "Wait a few seconds. Only a node that has caught up and has --redis-primary can be \
                 elected"
            }
            PrimaryOutage::NoMajority => {
                "Start or reconnect the other nodes. More than half of --nodes are needed"
            }
            PrimaryOutage::TooFewMembers => {
                "Add nodes, or restart the members with a lower --nodes"
            }
            PrimaryOutage::OutdatedMember(node) => {
                &format!("Upgrade {node}, or remove it from the cluster")
            }
            PrimaryOutage::Unconfirmed => {
                "More than half of the nodes need a disk that is neither full nor stalled. If the \
                 disks work, the nodes are overloaded, or busy with a very large command. Or the \
                 network drops batches of UDP packets: try --no-segmentation-offload"
            }
            PrimaryOutage::Unreachable(_)
                if self.status.certificate == Some(CertificateState::Over) =>
            {
                "Renew the primary's certificate if it has expired too, and then this node's. Restart \
                 no node before that, because only the existing connections still work"
            }
            PrimaryOutage::Unreachable(_) => {
                "If the primary is running, let the nodes reach each other's --redis-primary port \
                 over TCP, at the IP addresses that they use for the cluster. If the error is about \
                 a certificate, check the certificates and the clocks of both nodes"
            }
        };
        let (kind, text) = match outage {
            PrimaryOutage::Unreachable(_) => (
                ProblemKind::PrimaryUnreachable,
                format!("{local} can't forward clients to the primary: {outage}"),
            ),
            _ => (
                ProblemKind::NoPrimary,
                format!("{local} knows no primary: {outage}"),
            ),
        };
        let problem = self.report(kind, text, remedy);
        problem.node = Some(local.clone());
        problem.since = Some(*since);
    }
}
