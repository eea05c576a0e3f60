//! What the status reports about the transport itself.

use std::time::SystemTime;

use dd_gossip::{Medium, NodeId, SendError};

#[derive(Clone, Debug, Default)]
pub(crate) struct TransportHealth {
    pub(crate) medium: Medium,
    /// The latest frame that the transport rejected with [`SendError::Size`].
    pub(crate) rejected_frame: Option<RejectedFrame>,
}

#[derive(Clone, Debug)]
pub(crate) struct RejectedFrame {
    pub(crate) peer: NodeId,
    pub(crate) bytes: usize,
    pub(crate) at: SystemTime,
}

impl TransportHealth {
    /// Records that a frame for `peer` is lost, because the transport has returned `error`.
    pub(crate) fn record_send_error(&mut self, peer: &NodeId, error: &SendError) {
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
