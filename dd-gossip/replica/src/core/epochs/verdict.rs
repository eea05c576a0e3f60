//! Decides whether to merge a peer's data, to refuse it, or to discard ours.

use crdt_core::kernel::Dot;
use crdt_core::{Context, holds};
use dd_gossip_sync::wire::epoch::{Epoch, EpochReport};
use dd_gossip_types::{NodeId, Time};

use super::exchange::report_of;
use super::{Discard, LOG_TARGET};
use crate::core::Core;
use crate::core::events::Event;
use crate::core::health::Damage;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, Process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Merge,
    /// We have late writes, but must keep them for this reason.
    MergeLateWrites(&'static str),
    Refuse,
    Discard,
}

impl Core {
    /// Returns true if data from `node` may be applied now.
    #[inline]
    pub(crate) fn admits(&self, node: &NodeId) -> bool {
        let merges = |peer| {
            matches!(
                self.verdict(peer),
                Verdict::Merge | Verdict::MergeLateWrites(_)
            )
        };
        !self.epochs.are_used || self.peers.get(node).is_none_or(merges)
    }

    /// Acts on the verdicts after a step for a frame from `node`.
    #[inline]
    pub(crate) fn review_epochs_after(&mut self, now: Time, node: &NodeId) {
        self.follow_epoch(node);
        if !self.epochs.are_used {
            return;
        }
        if let Some(discard) = &mut self.epochs.discard
            && let Some(peer) = self.peers.get(node).filter(|it| !it.is_reader())
            && let Some((epoch, _)) = report_of(peer).and_then(EpochReport::whole)
            && epoch > discard.floor
        {
            discard.gives_up_at = now + self.config.timing.retry;
        }
        self.review_epochs(now);
    }

    /// Acts on the verdicts that have changed.
    pub(super) fn review_epochs(&mut self, now: Time) {
        if self.health.has_stopped() {
            return;
        }
        let own = self.epochs.own.epoch;
        let is_ahead =
            |peer: &Peer| peer.member && report_of(peer).is_some_and(|it| it.epoch > own);
        if self.epochs.is_open
            && self.peers.values().any(is_ahead)
            && holds!("later-epoch-closes-ours")
            && let Err(error) = self.close_epoch(now)
        {
            tracing::warn!(target: LOG_TARGET, %error, "failed to record the end of this node's term");
        }
        let mut changed = Vec::new();
        for peer in self.peers.values() {
            let Some(Process { epoch, .. }) = &peer.process else {
                continue;
            };
            let verdict = self.verdict(peer);
            let has_waited = now >= epoch.received_at + self.config.timing.retry;
            if verdict == Verdict::Discard
                || epoch.is_refused != (verdict == Verdict::Refuse)
                || epoch.has_waited != has_waited
            {
                changed.push((peer.node.clone(), verdict, has_waited));
            }
        }
        for (node, verdict, has_waited) in changed {
            if let (Verdict::Discard, Some(floor)) = (verdict, own) {
                let gives_up_at = now + self.config.timing.retry;
                self.epochs.discard = Some(Discard { floor, gives_up_at });
                return self.stop_replicating(Damage::LateWrites);
            }
            let Ok(process) = self.peers.process_mut(&node) else {
                continue;
            };
            process.epoch.has_waited = has_waited;
            let is_refused = verdict == Verdict::Refuse;
            if std::mem::replace(&mut process.epoch.is_refused, is_refused) != is_refused {
                process.catch_up.asked = None;
                process.control.add(ControlFrame::Digest);
                self.abandon_incoming(&node);
                self.peers.resume_deferred_requests();
            }
        }
    }

    /// Reports if the data that `node` is about to deliver takes our late writes into its epoch.
    #[inline]
    pub(crate) fn report_late_writes(&mut self, node: &NodeId) {
        let peer = self.peers.get(node).filter(|_| self.epochs.are_used);
        if let Some(Verdict::MergeLateWrites(reason)) = peer.map(|it| self.verdict(it)) {
            self.emit(Event::LateWritesMerged(reason));
        }
    }

    fn verdict(&self, peer: &Peer) -> Verdict {
        let Some(process) = peer.member_process() else {
            return Verdict::Merge;
        };
        let report = process.epoch.received.as_ref();
        let theirs = report.and_then(EpochReport::whole);
        if let Some(Discard { floor, .. }) = self.epochs.discard {
            let is_later = theirs.is_some_and(|(it, _)| it > floor);
            return match is_later || !holds!("discard-has-a-floor") {
                true => Verdict::Merge,
                false => Verdict::Refuse,
            };
        }
        // A replica that has an epoch without its basis got it from an older version, and counts as
        // one. Those merge everything.
        let is_partial = report.is_some_and(|it| it.epoch.is_some()) && theirs.is_none();
        let is_protected = !peer.lacks_epochs && !is_partial;
        let Some((ours, _)) = self.epochs.own.whole().filter(|_| is_protected) else {
            return Verdict::Merge;
        };
        match theirs {
            Some((epoch, _)) if epoch == ours => Verdict::Merge,
            Some((epoch, basis)) if epoch > ours => {
                self.verdict_on_later(peer, process, ours, basis)
            }
            _ if holds!("older-epoch-is-refused") => Verdict::Refuse,
            _ => Verdict::Merge,
        }
    }

    /// Returns the verdict on the `process` of `peer`, whose epoch began with `basis` and follows
    /// `ours`.
    fn verdict_on_later(
        &self,
        peer: &Peer,
        process: &Process,
        ours: Epoch,
        basis: &Context,
    ) -> Verdict {
        if self.epochs.is_open {
            return Verdict::Refuse;
        }
        let here = self.keys.context();
        // A basis has no seals. A conflict with one leads to a reset of its own.
        let is_sealed = |origin| here.is_sealed(origin) || process.reported.is_sealed(origin);
        let is_kept =
            |origin, last| last == 0 || is_sealed(origin) || basis.contains(Dot::new(origin, last));
        let progress = self.progress_of(ours.primary);
        let ended = progress.filter(|it| it.epoch == ours.number && it.end > 0);
        let last = ended.map_or(here.max(ours.primary), |it| it.end);
        if is_kept(ours.primary, last) || !holds!("late-writes-are-discarded") {
            return Verdict::Merge;
        }
        if !peer.member || process.catch_up.first_context.is_none() {
            return Verdict::Refuse;
        }
        // The origins whose events a discard would lose, with what they have recorded.
        let lost = || {
            let origins = here.without(basis).map(|(origin, ..)| origin);
            let origins = origins.filter(|origin| !is_sealed(*origin));
            origins.map(|origin| (origin, self.progress_of(origin)))
        };
        let reason = if lost()
            .any(|(origin, it)| it.is_some_and(|it| !is_kept(origin, it.confirmed)))
            && holds!("confirmed-writes-are-not-discarded")
        {
            "the new primary lacks acknowledged writes"
        } else if self.foreign_context(&peer.node, &Context::new()).is_some() {
            "the new primary belongs to another cluster"
        } else if !self.settings.is_strict && !self.is_reader() {
            "this node is active-active"
        } else if lost().any(|(_, progress)| progress.is_none())
            && holds!("only-strict-events-are-discarded")
        {
            "this node also has writes of an active-active node that the new primary lacks"
        } else if self.peers.values().any(|it| it.member && it.lacks_epochs)
            && holds!("old-member-prevents-discard")
        {
            "a member runs an older version"
        } else {
            // Without a disk to return to, the later epoch should first be safe from one failure.
            let is_confirmed = report_of(peer).is_some_and(|it| it.is_confirmed);
            let waits = !(self.disk.acknowledges() || self.is_reader())
                && !(is_confirmed || process.epoch.has_waited)
                && holds!("discard-from-memory-waits");
            return if waits {
                Verdict::Refuse
            } else {
                Verdict::Discard
            };
        };
        Verdict::MergeLateWrites(reason)
    }
}
