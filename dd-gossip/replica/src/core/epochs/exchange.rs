//! Tells peers our epoch, and ties each data frame to the announcement before it.
//!
//! A data frame's `bind` includes the [tag](EpochReport::tag) of the last report that its sender has
//! sent. If that report is lost or overtaken, the frame counts as lost too. So data from a later epoch
//! is never taken for data from ours.

use crdt_core::holds;
use dd_gossip_sync::wire::epoch::{EpochRank, EpochReport};
use dd_gossip_sync::wire::frame::Body;
use dd_gossip_types::{FrameError, NodeId, Time};

use crate::core::Core;
use crate::core::peer::Peer;

/// The latest epoch frames to and from a peer's process.
#[derive(Clone, Debug, Default)]
pub(crate) struct EpochExchange {
    sent: Option<EpochRank>,
    pub(super) received: Option<EpochReport>,
    /// When the peer first reported its current epoch.
    pub(super) received_at: Time,
    /// Whether we have waited long enough for the confirmation of that epoch.
    pub(super) has_waited: bool,
    /// Whether we refused the peer's data at the last review.
    pub(super) is_refused: bool,
    wants_reply: bool,
    owes_reply: bool,
}

impl EpochExchange {
    /// Returns what the peer adds to the `bind` of its data frames.
    pub(crate) fn tag(&self) -> u64 {
        let report = self.received.as_ref();
        (report.filter(|_| holds!("data-names-its-epoch"))).map_or(0, EpochReport::tag)
    }

    /// Asks the peer to repeat its report, which may have been lost.
    pub(crate) fn ask(&mut self) {
        self.wants_reply = true;
    }

    /// Like [`ask`](Self::ask), if we refuse the peer's data or have no report. That also repeats ours.
    pub(crate) fn ask_if_in_doubt(&mut self) {
        self.wants_reply |= self.is_refused || self.received.is_none();
    }
}

impl Core {
    /// Returns our epoch frame if it has to precede the next frame to `node`.
    #[inline]
    pub(crate) fn poll_epoch(&mut self, node: &NodeId) -> Option<Body> {
        if !self.epochs.are_used {
            return None;
        }
        let exchange = &mut self.peers.process_mut(node).ok()?.epoch;
        let rank = self.epochs.own.rank();
        if exchange.sent == Some(rank) && !exchange.wants_reply && !exchange.owes_reply {
            return None;
        }
        (exchange.sent, exchange.owes_reply) = (Some(rank), false);
        Some(Body::Epoch {
            report: self.epochs.own.clone(),
            wants_reply: std::mem::take(&mut exchange.wants_reply) || exchange.received.is_none(),
        })
    }

    /// Returns what we add to the `bind` of a data frame to `node`.
    #[inline]
    pub(crate) fn epoch_tag_for(&self, node: &NodeId) -> u64 {
        let is_tagged = self.epochs.are_used
            && !self.peers.get(node).is_some_and(|peer| peer.lacks_epochs)
            && holds!("data-names-its-epoch");
        match is_tagged {
            true => self.epochs.own.tag(),
            false => 0,
        }
    }

    /// Handles the `report` that `node` has sent.
    pub(crate) fn handle_epoch(
        &mut self,
        now: Time,
        node: &NodeId,
        report: EpochReport,
        wants_reply: bool,
    ) -> Result<(), FrameError> {
        self.epochs.are_used |= report.epoch.is_some();
        self.record_epoch_support(node, true);
        let exchange = &mut self.peers.process_mut(node)?.epoch;
        exchange.owes_reply |= wants_reply;
        let known = exchange.received.as_ref();
        if known.is_some_and(|known| known.rank() >= report.rank()) {
            return Ok(());
        }
        if known.is_none_or(|known| known.epoch != report.epoch) {
            (exchange.received_at, exchange.has_waited) = (now, false);
        }
        exchange.received = Some(report);
        Ok(())
    }

    /// Records whether the process of `node` has said that it `knows_epochs`. Sending a report says so
    /// too.
    pub(crate) fn record_epoch_support(&mut self, node: &NodeId, knows_epochs: bool) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.lacks_epochs = !knows_epochs && report_of(peer).is_none();
            self.peers.any_lacks_epochs |= peer.lacks_epochs;
        }
    }

    /// Returns true if `node` has reported our epoch.
    pub(crate) fn is_level_with(&self, node: &NodeId) -> bool {
        let theirs = || self.peers.get(node).and_then(report_of);
        !self.epochs.are_used || theirs().is_some_and(|it| it.epoch == self.epochs.own.epoch)
    }
}

pub(super) fn report_of(peer: &Peer) -> Option<&EpochReport> {
    peer.process.as_ref()?.epoch.received.as_ref()
}
