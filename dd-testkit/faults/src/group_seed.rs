//! Presents the seeds of a transport as one name for all nodes, like that of a headless service.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    AddressError, Medium, NodeId, SeedCheck, SendError, Transport, TransportEvent, TransportStats,
};

#[derive(Debug)]
pub(crate) struct GroupSeed {
    pub(crate) inner: Box<dyn Transport>,
    /// The local node, which the name lists even if it is a spare.
    pub(crate) node: NodeId,
}

impl Transport for GroupSeed {
    fn poll_seed_check(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<SeedCheck>>> {
        let mut group = SeedCheck::of_one("nodes", Some(self.node.clone()));
        let checks = std::task::ready!(self.inner.poll_seed_check(cx));
        for check in checks.into_iter().flatten() {
            let others = check.nodes.into_iter().filter(|it| *it != self.node);
            group.nodes.extend(others);
            group.silent.extend(check.silent);
        }
        Poll::Ready(Some(vec![group]))
    }

    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.inner.connect(node, address)
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.inner.seed(address)
    }

    fn forget_seeds(&mut self) {
        self.inner.forget_seeds();
    }

    fn forget(&mut self, node: &NodeId) {
        self.inner.forget(node);
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.inner.send(peer, frame)
    }

    fn send_lossy(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.inner.send_lossy(peer, frame)
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.inner.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.inner.poll_event(cx)
    }

    fn close(&mut self) {
        self.inner.close();
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_closed(cx)
    }

    fn stats(&self) -> TransportStats {
        self.inner.stats()
    }

    fn round_trip(&self, peer: &NodeId) -> Option<Duration> {
        self.inner.round_trip(peer)
    }

    fn medium(&self) -> Medium {
        self.inner.medium()
    }

    fn redial(&mut self) {
        self.inner.redial();
    }

    fn has_delivered(&self, peer: &NodeId) -> bool {
        self.inner.has_delivered(peer)
    }
}
