//! Splits a burst of writes into pushes that a peer can apply in a short step.
//!
//! A push is applied in one step, which blocks the peer's writers. It normally has all events that
//! were written since the last one, and thousands pile up while the driver or the link is busy.
//!
//! So the writer *prepares* a push whenever a step's worth of events is unsent. That is exactly the
//! push that the driver would have sent at this moment, so it ends between two transactions and
//! depends on no later event. The peer can't tell it from one that was delayed on the way.
//!
//! A larger push omits more overwritten values. Bursts in which that matters are not split.

use crdt_core::holds;
use crdt_core::kernel::EventLog;
use dd_gossip_sync::wire::frame::SyncKind;
use dd_gossip_sync::{Base, PushOrigins, SharedPush};
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::peer::{ACCEPTS_LOGS, COUNTS_FROM_LAST, Process, PushScope};
use crate::core::pushes::{base_of, due_push};

/// Maximum number of prepared pushes per peer. With the events that follow them, that is more than
/// writers may be ahead under backpressure. Peers share them, and each has at most a log's 512 KiB.
const MAX_PREPARED: usize = 8;
/// How often the unsent events are counted while a step's worth is written.
const CHECKS_PER_STEP: u64 = 4;
/// A burst is not split if that would send more than one event in this many for nothing.
const EVENTS_PER_WASTED_EVENT: u64 = 20;

impl Process {
    /// Returns the newest event of `core` that is in a push to this peer, if the next push can be
    /// prepared.
    fn prepared_up_to(&self, core: &Core) -> Option<u64> {
        let (outgoing, log) = (&self.outgoing, core.keys.observer().log()?);
        let is_syncing = (outgoing.sync.as_ref()).is_some_and(|it| it.kind() != SyncKind::Push);
        let may_prepare = self.push_scope() == PushScope::Own
            && self.features & ACCEPTS_LOGS != 0
            && !is_syncing
            && outgoing.holdback.is_none()
            && outgoing.prepared.len() < MAX_PREPARED
            // The peer would learn that our events have their causes before it gets an older context.
            && !core.syncing.is_on();
        let last = outgoing.prepared.back().map(|it| it.as_sync().context());
        let sent = self.sent().filter(|_| may_prepare)?;
        let newest = last.unwrap_or(sent).max(core.config.replica);
        log.has_all_after(newest).then_some(newest)
    }

    /// Returns the state that a push builds on if it follows all current ones.
    fn base_of_next_prepared(&self) -> Option<Base> {
        let mut base = base_of(self)?;
        let prepared = self.outgoing.prepared.iter().map(SharedPush::as_sync);
        for push in self.outgoing.sync.iter().chain(prepared) {
            base.advance(push, self.features & COUNTS_FROM_LAST != 0);
        }
        Some(base)
    }

    /// Takes the oldest prepared push. Drops all if they do not carry the events of `origins`, or if
    /// something else has been sent meanwhile.
    pub(super) fn take_prepared(&mut self, origins: &PushOrigins) -> Option<SharedPush> {
        let push = self.outgoing.prepared.pop_front()?;
        if base_of(self).is_some_and(|base| push.fits(origins, &base)) {
            return Some(push);
        }
        self.outgoing.prepared.clear();
        None
    }
}

impl Core {
    /// Prepares pushes of the unsent events if they fill a step. Call this between two writes.
    #[inline]
    pub(super) fn split_burst(&mut self, now: Time) {
        let Some(log) = self.keys.observer().log() else {
            return;
        };
        let interval = self.settings.backlog_limits.step_events / CHECKS_PER_STEP;
        // The log may have started over since the last check.
        let checked = &mut self.push_cache.checked_log_len;
        *checked = log.len().min(*checked);
        if (log.len() - *checked) as u64 > interval && holds!("burst-is-split") {
            *checked = log.len();
            if self.is_worth_splitting(log) {
                self.prepare_pushes(now);
            }
        }
    }

    /// Returns whether half of the room for some peer's prepared pushes is used. A peer for which no
    /// more can be prepared does not count, because waiting no longer helps it.
    pub(crate) fn is_ahead_of_pushes(&self) -> bool {
        self.peers.processes().any(|process| {
            process.outgoing.prepared.len() >= MAX_PREPARED / 2
                && process.prepared_up_to(self).is_some()
        })
    }

    /// Examines the events that the slowest peer has not been sent.
    #[cold]
    fn is_worth_splitting(&self, log: &EventLog) -> bool {
        let limits = &self.settings.backlog_limits;
        let sent = self
            .peers
            .processes()
            .filter_map(|it| it.prepared_up_to(self));
        let Some(sent) = sent.min() else {
            return false;
        };
        let (mut needed, mut wasted) = (0, 0);
        for distance in log.replacements_after(sent) {
            match distance {
                // Even a split push mostly omits the replaced event.
                Some(distance) if distance <= limits.step_events / 2 => continue,
                Some(distance) if distance <= limits.push_events / 2 => wasted += 1,
                _ => {}
            }
            needed += 1;
        }
        // The events that a log drops can't be split any more.
        (needed >= limits.step_events || log.is_nearly_full())
            && (wasted * EVENTS_PER_WASTED_EVENT <= needed || !holds!("overwrites-stay-batched"))
    }

    /// Prepares a push for each peer, so that all can share the next one, and clears the log.
    fn prepare_pushes(&mut self, now: Time) {
        let peers = self.peers.values().map(|peer| peer.node.clone());
        let mut built: Vec<SharedPush> = Vec::new();
        for node in Vec::from_iter(peers) {
            if let Some(push) = self.prepare_push(now, &node, &mut built)
                && let Ok(process) = self.peers.process_mut(&node)
            {
                process.outgoing.prepared.push_back(push);
            }
        }
        self.clear_log();
    }

    /// Returns a push of the logged events that `node` has not been sent. Reuses one that was `built`
    /// for another peer, or adds to those.
    fn prepare_push(
        &self,
        now: Time,
        node: &NodeId,
        built: &mut Vec<SharedPush>,
    ) -> Option<SharedPush> {
        let process = self.peers.process(node).filter(|_| self.sends_to(node))?;
        let newest = self.keys.context().max(self.config.replica);
        process.prepared_up_to(self).filter(|sent| *sent < newest)?;
        let (origins @ PushOrigins::Own(_), _) = self.events_to_push(now, node)? else {
            return None;
        };
        let base = process.base_of_next_prepared()?;
        if let Some(push) = built.iter().find(|push| push.fits(&origins, &base)) {
            return Some(push.clone());
        }
        let push = due_push(base, origins, &self.config, &self.keys).make();
        // A push of several messages would keep its snapshot.
        let push = push.into_shared()?.to_cacheable()?;
        built.push(push.clone());
        Some(push)
    }
}
