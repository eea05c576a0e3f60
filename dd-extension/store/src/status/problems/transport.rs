//! Problems with an application's own transport or link.

use std::time::Duration;

use dd_gossip::Medium;

use super::{Diagnosis, ProblemKind};

/// How long a rejected frame is reported. The replica retries at least once per minute.
const REJECTION_RETENTION: Duration = Duration::from_secs(3 * 60);

impl Diagnosis<'_> {
    pub(super) fn check_transport(&mut self) {
        let (status, kind) = (self.status, ProblemKind::TransportFault);
        if status.transport_health.medium == Medium::EndedLink {
            let text = "this node is cut off, because its link's pump has ended".to_owned();
            let remedy = "Restart the node. The task that carries the link's packets must keep \
                both channels open, and reconnect after errors";
            self.report(kind, text, remedy);
        }
        if let Some(rejected) = &status.transport_health.rejected_frame
            && self.now.duration_since(rejected.at).unwrap_or_default() < REJECTION_RETENTION
        {
            let text = format!(
                "this node's transport rejects a frame of {} bytes for {} because of its size",
                rejected.bytes, rejected.peer
            );
            let remedy = "Replication stops at such a frame. Make the transport carry frames of \
                up to 64 KiB, or use `ClusterConfig::over`, which needs only 1200 bytes per message";
            let problem = self.report(kind, text, remedy);
            problem.node = Some(rejected.peer.clone());
            problem.since = Some(rejected.at);
        }
        for peer in status.replica.peers.iter().filter(|it| it.loses_frames) {
            let text = format!(
                "the transport loses or reorders frames from {}, so large values don't arrive",
                peer.node
            );
            let remedy = "Deliver the frames of a connection reliably and in order, or use \
                `ClusterConfig::over`, which retransmits. Until the nodes reconnect, retries are up \
                to a minute apart";
            self.report(kind, text, remedy).node = Some(peer.node.clone());
        }
    }
}
