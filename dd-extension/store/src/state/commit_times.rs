//! How long the disk takes to write and fsync a commit, and whether it stays slow.

use std::collections::VecDeque;
use std::time::Duration;

use dd_gossip::Time;

use crate::state::histogram::Histogram;

/// The typical commit time from which a disk is slow. Local and network SSDs take under 10 ms.
const SLOW_COMMIT: Duration = Duration::from_millis(50);
/// How long a disk must be slow before that is reported. A pause of this length also ends the
/// report.
const LASTING_TIME: Duration = Duration::from_secs(30);
/// The number of commits whose median counts, so that a single large one does not.
const SAMPLES: usize = 9;

#[derive(Clone, Debug, Default)]
pub(crate) struct CommitTimes {
    pub(crate) all: Histogram,
    latest: VecDeque<Duration>,
    /// The first and the last commit since which the median has been slow.
    slow: Option<(Time, Time)>,
}

impl CommitTimes {
    pub(crate) fn record(&mut self, time: Duration, now: Time) {
        self.all.record(time);
        if self.latest.len() == SAMPLES {
            self.latest.pop_front();
        }
        self.latest.push_back(time);
        let slow = self.latest.iter().filter(|it| **it >= SLOW_COMMIT).count();
        let ongoing = self
            .slow
            .filter(|(_, last)| now.since(*last) < LASTING_TIME);
        self.slow = (slow > SAMPLES / 2).then(|| (ongoing.map_or(now, |(first, _)| first), now));
    }

    /// If the disk stays slow, returns its typical commit time, and for how long it has been slow.
    pub(crate) fn slowness(&self, now: Time) -> Option<(Duration, Duration)> {
        let (first, last) = self.slow?;
        let mut times = Vec::from(self.latest.clone());
        times.sort_unstable();
        let is_lasting = last.since(first) >= LASTING_TIME && now.since(last) < LASTING_TIME;
        is_lasting.then(|| (times[times.len() / 2], now.since(first)))
    }
}
