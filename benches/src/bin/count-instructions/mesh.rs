//! A transport between the stores of one process, without sockets.

use std::collections::BTreeMap;
use std::task::{Context, Poll};

use bytes::Bytes;
use dd_gossip::{AddressError, NodeId, SendError, Transport, TransportEvent, TransportStats};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// One node's end of the mesh.
#[derive(Debug)]
pub(crate) struct Mesh {
    node: NodeId,
    inboxes: BTreeMap<NodeId, UnboundedSender<TransportEvent>>,
    inbox: UnboundedReceiver<TransportEvent>,
}

/// Returns a transport for each of `nodes`, which is connected to all others.
pub(crate) fn connect(nodes: &[NodeId]) -> Vec<Mesh> {
    let (senders, receivers): (Vec<_>, Vec<_>) = nodes.iter().map(|_| unbounded_channel()).unzip();
    let inboxes: BTreeMap<_, _> = nodes.iter().cloned().zip(senders).collect();
    for (node, inbox) in &inboxes {
        for peer in nodes.iter().filter(|peer| *peer != node).cloned() {
            let connected = TransportEvent::Connected { peer };
            inbox.send(connected).expect("the receiver is alive");
        }
    }
    let end = |(node, inbox)| Mesh {
        node,
        inboxes: inboxes.clone(),
        inbox,
    };
    nodes.iter().cloned().zip(receivers).map(end).collect()
}

impl Transport for Mesh {
    fn connect(&mut self, _: &NodeId, _: &str) -> Result<(), AddressError> {
        Ok(())
    }

    fn forget(&mut self, _: &NodeId) {}

    fn send(&mut self, to: &NodeId, frame: Bytes) -> Result<(), SendError> {
        let peer = self.node.clone();
        self.inboxes[to]
            .send(TransportEvent::Frame { peer, frame })
            .map_err(|_| SendError::NotConnected)
    }

    fn disconnect(&mut self, _: &NodeId, _: &str) {}

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        let event = self.inbox.poll_recv(cx);
        event.map(|event| event.expect("this end holds a sender"))
    }

    fn close(&mut self) {}

    fn poll_closed(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn stats(&self) -> TransportStats {
        TransportStats::default()
    }
}
