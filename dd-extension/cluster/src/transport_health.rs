//! What the status reports about the transport itself.

use std::time::SystemTime;

use dd_gossip::{Medium, NodeId, SendError};

/// The transport's medium, and its failures that need an operator.
#[derive(Clone, Debug, Default)]
pub struct TransportHealth {
    /// What the transport runs on, which decides the remedies in the status.
    pub medium: Medium,
    /// The latest frame that the transport rejected with [`SendError::Size`].
    pub rejected_frame: Option<RejectedFrame>,
    /// What keeps this node from bootstrapping a cluster, with the remedy.
    pub bootstrap_obstacle: Option<String>,
    /// Whether the seeds have long been missing this node, which has no disk.
    pub is_missing_from_seeds: bool,
}

/// A frame that was too large for the transport.
#[derive(Clone, Debug)]
pub struct RejectedFrame {
    /// The node that the frame was for.
    pub peer: NodeId,
    /// The size of the frame.
    pub bytes: usize,
    /// When the transport rejected it.
    pub at: SystemTime,
}

impl TransportHealth {
    /// Records that a frame for `peer` is lost, because the transport has returned `error`.
    pub fn record_send_error(&mut self, peer: &NodeId, error: &SendError) {
        let SendError::Size(bytes) = *error else {
            // The frame was expendable, or a `Disconnected` event for this peer will follow.
            return log!(trace, %peer, %error, "failed to send a frame");
        };
        if self.rejected_frame.is_none() {
            log!(error, %peer, bytes, "the transport rejects a frame because of its size, which stops replication; it must carry frames of up to 64 KiB");
        }
        self.rejected_frame = Some(RejectedFrame {
            peer: peer.clone(),
            bytes,
            at: SystemTime::now(),
        });
    }
}
