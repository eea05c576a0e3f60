//! Timeout handling: per-peer retries and scheduling of periodic work.

use std::time::Duration;

use crdt_core::Context;

use crate::config::Config;
use crate::replica::Replica;
use crate::replica::core::peer::Peer;
use crate::replica::core::peer::comparison::ConfirmRequest;
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::peers::Mark;
use crate::replica::quorum::Quorum;
use crate::sync::sender::OutgoingSync;
use crate::{NodeId, Time, Timing};

/// A per-peer timer. Expired timers are handled in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    /// The peer's hello has not arrived.
    Hello,
    /// The peer has not confirmed that it has our events.
    Confirm,
    /// An incoming sync that holds a lot of memory has stalled.
    Stuck,
    /// A push to the peer is due.
    Push,
    /// The peer may be missing events that we received from other nodes.
    Relay,
    /// The peer has not responded to our context query, or may have started to count in quorum
    /// reads since its last response.
    Query,
    /// Events that the peer reported, and that should be in flight, have not arrived.
    Missing,
    /// The peer has not responded to a request in our outgoing sync.
    Answer,
    /// The peer's buffered pushes are still waiting for an earlier one.
    BufferedPush,
    /// We requested missing events, but the peer is not sending any.
    Asked,
    /// A reconciliation that did not fit in memory may be requested again.
    Retry,
}

impl Peer {
    /// Returns the peer's active timers with their deadlines.
    fn timers(
        &self,
        config: &Config,
        quorum: &Quorum,
    ) -> impl Iterator<Item = (Timer, Time)> + use<> {
        let Timing { hold, retry, .. } = config.timing;
        let hello = self.hello_sent.filter(|_| self.process.is_none());
        let of_process = self.process.as_ref().map(|process| {
            let (catch_up, incoming) = (&process.catch_up, &process.catch_up.incoming);
            let confirm = process.comparison.confirm.filter(|request| {
                let (number, newest) = (request.number, request.newest);
                !process
                    .control
                    .contains(&ControlFrame::Confirm { number, newest })
            });
            let is_urgent = confirm.is_some() && quorum.awaits_reconfirmation(&self.node);
            let confirm_wait = if is_urgent { hold } else { retry };
            let missing = catch_up.missing.as_ref();
            let sync = process.outgoing.sync.as_ref();
            [
                (Timer::Confirm, confirm.map(|asked| asked.at), confirm_wait),
                (Timer::Stuck, incoming.holds_memory_since(), retry * 5),
                (Timer::Push, process.push.due_at, Duration::ZERO),
                (Timer::Relay, process.push.relay_at, Duration::ZERO),
                (
                    Timer::Query,
                    quorum.next_query_at(self, config),
                    Duration::ZERO,
                ),
                (Timer::Missing, missing.map(|(at, _)| *at), hold),
                (
                    Timer::Answer,
                    sync.and_then(OutgoingSync::waits_since),
                    retry,
                ),
                (Timer::BufferedPush, incoming.buffered_since(), hold),
                (Timer::Asked, catch_up.asked, retry),
                (Timer::Retry, catch_up.retry_at, Duration::ZERO),
            ]
        });
        let all = [(Timer::Hello, hello, retry)].into_iter();
        let all = all.chain(of_process.into_iter().flatten());
        all.filter_map(|(timer, since, wait)| Some((timer, since? + wait)))
    }

    /// Returns the deadline of the peer's earliest timer.
    fn first_timer(&self, config: &Config, quorum: &Quorum) -> Option<Time> {
        let timers = self.timers(config, quorum).filter(|_| self.connected);
        timers.map(|(_, at)| at).min()
    }
}

impl Replica {
    /// Runs all work that is due at `now`. Call this at the deadline returned by
    /// [`poll_timeout`](Self::poll_timeout). Calling it early or late is harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        for node in self.peers.due_peers(now) {
            self.handle_peer_timeout(now, &node);
        }
        self.cluster_clock.handle_timeout(now, &mut self.peers);
        self.compare_contexts(now);
        self.handle_region_timeout(now);
        self.handle_startup_timeout(now);
        if self.is_reader() {
            self.hide_expired(now);
            self.reset_if_ahead(now);
        } else {
            self.delete_orphans(now);
            self.handle_seal_timeout(now);
            self.delete_expired(now);
        }
        let scrubbed = self
            .scrub
            .handle_timeout(now, &self.config, &self.keys, &mut self.rng);
        if let Some(outcome) = scrubbed {
            self.counts.scrubs += 1;
            if let Err(damage) = outcome {
                self.report_damage(damage);
            }
        }
        self.handle_gc_timeout(now);
        self.syncing
            .publish(&self.config, self.keys.context(), &mut self.peers);
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) should next be called, or a frame
    /// becomes due.
    pub fn poll_timeout(&self) -> Time {
        let own = [
            self.startup.poll_timeout(),
            self.tombstone_gc.poll_timeout(),
            self.scrub.poll_timeout(),
            self.regions.poll_timeout(),
            self.cluster_clock.poll_timeout(),
        ];
        let of_role = if self.is_reader() {
            [
                self.deadlines
                    .poll_timeout(&self.cluster_clock, &self.peers),
                self.role.reset_at(),
                None,
            ]
        } else {
            let seals = Some(self.sealing.poll_timeout());
            [self.poll_expiry(), self.owned.poll_timeout(), seals]
        };
        let touched = self
            .peers
            .touched()
            .map(|peer| peer.first_timer(&self.config, &self.quorum));
        let of_peers = touched.chain([self.peers.first_due()]);
        let all = own.into_iter().chain(of_role).chain(of_peers).flatten();
        all.fold(self.anti_entropy.poll_timeout(), Time::min)
    }

    /// Marks `node` as having nothing to send until its next timer expires.
    pub(super) fn settle_peer(&mut self, node: &NodeId) {
        let due = self
            .peers
            .get(node)
            .and_then(|peer| peer.first_timer(&self.config, &self.quorum));
        self.peers.settle(node, due);
    }

    fn handle_peer_timeout(&mut self, now: Time, node: &NodeId) {
        // Borrow the peer mutably to mark it as dirty, so that its timers are recomputed
        // afterwards.
        self.peers.get_mut(node);
        let Some(peer) = self.peers.get(node).filter(|peer| peer.connected) else {
            return self.settle_peer(node);
        };
        let over: Vec<(Timer, Time)> = peer
            .timers(&self.config, &self.quorum)
            .filter(|(_, at)| now >= *at)
            .collect();
        for (timer, _) in over {
            self.handle_timer(now, node, timer);
        }
    }

    fn handle_timer(&mut self, now: Time, node: &NodeId, timer: Timer) {
        let timing = self.config.timing;
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        let Some(process) = &mut peer.process else {
            (peer.hello_sent, peer.hello_due) = (None, true);
            return;
        };
        let here = self.keys.context();
        match timer {
            Timer::Hello => {}
            Timer::Confirm => {
                let request = process.comparison.confirm;
                if process.control.confirms().is_some() {
                    // A newer confirmation request is already queued, so drop the unanswered one.
                    process.comparison.confirm = None;
                } else if let Some(ConfirmRequest { number, newest, .. }) = request {
                    process
                        .control
                        .add(ControlFrame::Confirm { number, newest });
                }
                self.quorum
                    .restart_second_rounds(node, &self.config, &self.disk, &mut self.peers);
            }
            Timer::Stuck => {
                self.counts.cut(process.catch_up.incoming.under_way());
                process.catch_up.incoming.give_up();
            }
            Timer::Push => {
                process.push.due_at = None;
                process.push.is_due = true;
            }
            Timer::Relay => {
                process.push.relay_at = None;
                let may_lack = !process.has_pushed(now, timing.exchange)
                    && !process.known.has_all(here)
                    && process.outgoing.sync.is_none();
                process.control.add_if(may_lack, ControlFrame::Digest);
                self.peers.mark(Mark::Relayed, node, false);
            }
            Timer::Query => {
                process.control.add(ControlFrame::Query);
                self.quorum
                    .restart_second_rounds(node, &self.config, &self.disk, &mut self.peers);
            }
            Timer::Missing => {
                let missing = process.catch_up.missing.take();
                let is_lacking = missing.is_some_and(|(_, events)| !events.is_subset(here));
                process.control.add_if(is_lacking, ControlFrame::Digest);
            }
            Timer::Answer => {
                // Start over by comparing contexts.
                process.outgoing.sync = None;
                process.control.add(ControlFrame::Digest);
                self.counts.sessions_broken += 1;
            }
            Timer::BufferedPush => {
                self.counts.sessions_broken += 1;
                // The peer is up, so this can't fail.
                let _ = self.restart_sync(now, node);
            }
            Timer::Retry => {
                process.catch_up.retry_at = None;
                process.control.add(ControlFrame::Digest);
            }
            Timer::Asked => {
                process.catch_up.asked = None;
                // Our context report may have been lost, so send it in full next time.
                process.comparison.reported = Context::new();
                process.comparison.unreported.clear();
                let then = now.before(timing.retry);
                if !process.catch_up.incoming.is_catching_up(then) {
                    process.control.add(ControlFrame::Digest);
                    if !self.is_caught_up() {
                        self.peers.resume_deferred_requests();
                    }
                }
            }
        }
    }
}
