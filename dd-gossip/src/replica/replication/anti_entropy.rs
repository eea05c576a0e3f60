//! Anti-entropy: periodically compares contexts with a random peer to recover lost events.

use std::time::Duration;

use crate::replica::Replica;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process};
use crate::rng::Rng;
use crate::time::Time;

/// The anti-entropy schedule. The interval doubles while there is nothing to exchange.
#[derive(Clone, Debug)]
pub(crate) struct AntiEntropy {
    due: Time,
    interval: Duration,
    /// When the last comparison started.
    compared_at: Time,
}

impl AntiEntropy {
    pub(crate) fn new(now: Time, interval: Duration, rng: &mut Rng) -> Self {
        Self {
            due: now + rng.spread(interval),
            interval,
            compared_at: now,
        }
    }

    pub(crate) fn poll_timeout(&self) -> Time {
        self.due
    }

    /// Returns the delay until the next comparison, with jitter.
    pub(crate) fn wait(&self, rng: &mut Rng) -> Duration {
        rng.spread(self.interval)
    }
}

impl Replica {
    /// Starts a comparison with a random peer in this region, if one is due.
    ///
    /// When all nodes are writing, contexts are never equal, and each comparison costs two context
    /// transfers and two syncs. Peers that pushed recently are therefore chosen less often, and
    /// only to compare clocks.
    pub(crate) fn compare_contexts(&mut self, now: Time) {
        let (timing, schedule) = (self.config.timing, &mut self.anti_entropy);
        if now < schedule.due {
            return;
        }
        schedule.due = now + schedule.wait(&mut self.rng);
        schedule.interval = (schedule.interval * 2).min(timing.exchange_idle);
        let all_in_turn = now >= schedule.compared_at + timing.exchange_idle;
        self.look_for_former();
        let has_turn = |process: &Process| all_in_turn || !process.has_pushed(now, timing.exchange);
        if self.compare_with_one(now, |peer, process| !peer.is_far && has_turn(process)) {
            self.anti_entropy.compared_at = now;
        }
    }

    /// Starts a comparison with a random connected, idle peer that satisfies `is_one`. Returns
    /// `false` if there is no such peer.
    pub(crate) fn compare_with_one(
        &mut self,
        now: Time,
        is_one: impl Fn(&Peer, &Process) -> bool,
    ) -> bool {
        let then = now.before(self.config.timing.retry);
        let is_idle = |peer: &&Peer| {
            // A read replica only compares with its source, and starts the comparison itself.
            (peer.member || !self.is_reader())
                && peer.process.as_ref().is_some_and(|process| {
                    process.outgoing.sync.is_none()
                        && !process.catch_up.is_under_way(then)
                        && !process.is_reader()
                        && is_one(peer, process)
                })
        };
        let idle: Vec<&Peer> = self.peers.values().filter(is_idle).collect();
        if idle.is_empty() {
            return false;
        }
        let chosen = idle[self.rng.below(idle.len())].node.clone();
        let keeps = self.disk.acknowledges();
        if let Ok(process) = self.process(&chosen) {
            process.due.add(Due::Digest);
            // Repeat which events are on our disk, in case the last report was lost.
            process.due.add_if(keeps, Due::Kept);
        }
        true
    }

    /// Resets the anti-entropy interval to its minimum, because there are events to exchange.
    pub(crate) fn note_different(&mut self, now: Time) {
        let (interval, schedule) = (self.config.timing.exchange, &mut self.anti_entropy);
        if schedule.interval > interval {
            schedule.interval = interval;
            schedule.due = schedule.due.min(now + schedule.wait(&mut self.rng));
            let due = schedule.due;
            self.look_after_regions_by(due);
        }
    }
}
