//! Detects a replica that keeps syncing or reconciling without getting any closer to its peers.
//!
//! A replica that catches up under load needs several transfers, each shorter than the last. One
//! that follows its peers' pushes spends next to no time in transfers. We therefore look for
//! periods that are busy with transfers, while those don't get shorter.
//!
//! Periodic batches look the same, so the count starts over whenever the replica has been current for
//! a moment.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::Time;

/// The minimum length of a period. A period is extended until a transfer in progress has ended.
const PERIOD: Duration = Duration::from_secs(10);
/// A period is busy if transfers took at least its length divided by this.
const BUSY_DIVISOR: u32 = 4;
/// The number of busy periods without progress after which a replica counts as staying behind.
const MAX_PERIODS_WITHOUT_PROGRESS: u32 = 3;

/// The syncs and reconciliations that a replica has recently received.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferHistory {
    period_start: Time,
    /// The total and the longest duration of the transfers that have ended in this period.
    total: Duration,
    longest: Duration,
    /// The longest transfer of the last period that made progress. `None` after an idle period.
    best: Option<Duration>,
    periods_without_progress: u32,
    /// When the last transfer ended.
    ended_at: Time,
}

impl TransferHistory {
    /// Records a transfer that began at `began` and has just ended.
    pub(crate) fn record(&mut self, now: Time, began: Time) {
        self.ended_at = now;
        self.total += now.since(began);
        self.longest = self.longest.max(now.since(began));
        self.end_period_if_due(now);
    }

    /// Records that the replica lacks nothing that it knows of. That is also true between two
    /// transfers that follow each other, so it only counts once none has ended for `min_rest`.
    pub(crate) fn record_current(&mut self, now: Time, min_rest: Duration) {
        if now >= self.ended_at + min_rest && holds!("current-node-is-not-lagging") {
            self.periods_without_progress = 0;
        }
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.periods_without_progress > 0
    }

    /// Ends the period if it is long enough. A transfer in progress counts towards the next one.
    pub(crate) fn end_period_if_due(&mut self, now: Time) {
        let length = now.since(self.period_start);
        if length < PERIOD {
            return;
        }
        let is_busy = self.total >= length / BUSY_DIVISOR;
        // Durations vary, so only a clear record counts as progress.
        if is_busy && self.best.is_some_and(|best| self.longest > best * 3 / 4) {
            self.periods_without_progress = self.periods_without_progress.saturating_add(1);
        } else {
            self.best = is_busy.then_some(self.longest);
            self.periods_without_progress = 0;
        }
        self.period_start = now;
        (self.total, self.longest) = Default::default();
    }

    pub(crate) fn stays_behind(&self) -> bool {
        self.periods_without_progress >= MAX_PERIODS_WITHOUT_PROGRESS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether each of the `transfers` leaves the replica reported. Each is a pause and a
    /// duration, in milliseconds.
    fn reports(transfers: impl IntoIterator<Item = (u64, u64)>) -> Vec<bool> {
        let (mut history, mut now) = (TransferHistory::default(), Time::ZERO);
        let report = |(pause, duration)| {
            let began = now + Duration::from_millis(pause);
            history.end_period_if_due(began);
            now = began + Duration::from_millis(duration);
            history.record(now, began);
            history.stays_behind()
        };
        transfers.into_iter().map(report).collect()
    }

    #[test]
    fn endless_transfers_are_reported_until_they_end() {
        let reports = reports([(500, 500); 60].into_iter().chain([(10_000, 1)]));
        assert_eq!(reports.iter().position(|it| *it), Some(39));
        assert_eq!(reports[59..], [true, false]);
    }

    #[test]
    fn transfers_that_grow_are_reported() {
        assert!(reports((1..=4).map(|n| (0, n * 20_000)))[3]);
    }

    #[test]
    fn slow_join_and_routine_syncs_are_not_reported() {
        let join = std::iter::successors(Some(600_000), |it| Some(it * 85 / 100));
        let join = join.take_while(|it| *it > 250).map(|it| (20, it));
        assert!(!reports(join.chain([(900, 100); 600])).contains(&true));
    }
}
