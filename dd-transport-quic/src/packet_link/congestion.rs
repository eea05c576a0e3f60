//! Congestion control for links, which treats a long delay like a lost packet.
//!
//! Cubic only slows down when packets are lost. Brokers and TCP queue them instead, so on a slow
//! link it would build a queue of many seconds. The failure detector's probes would wait in that
//! queue, and healthy members would be declared down.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// Increase of the round-trip time that counts as congestion. A probe is answered within its
/// interval of 1 s even if both directions have such a queue, and slow start overshoots it.
const MAX_QUEUEING_DELAY: Duration = Duration::from_millis(150);
/// If slowing down has not reduced the delay for this long, the path itself has become longer.
const PATH_CHANGE_TIME: Duration = Duration::from_secs(10);
/// The initial congestion window in packets.
const INITIAL_PACKETS: u64 = 4;

/// Creates the congestion controller of each connection over a link.
pub(super) struct DelayLimit;

impl ControllerFactory for DelayLimit {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(INITIAL_PACKETS * u64::from(mtu));
        Box::new(DelayLimited {
            cubic: Arc::new(cubic).build(now, mtu),
            queue: QueueDetector::default(),
        })
    }
}

/// Tells from round-trip times whether packets are queueing.
#[derive(Clone, Copy, Debug, Default)]
struct QueueDetector {
    /// The round-trip time without a queue.
    base: Option<Duration>,
    /// Since when every round trip has been too long, and the shortest of them.
    delayed: Option<(Instant, Duration)>,
}

impl QueueDetector {
    /// Records a round trip that ended `now`, and returns whether it shows a queue.
    fn record(&mut self, now: Instant, rtt: Duration) -> bool {
        let base = self.base.map_or(rtt, |base| base.min(rtt));
        self.base = Some(base);
        if rtt <= base + MAX_QUEUEING_DELAY {
            self.delayed = None;
            return false;
        }
        let (since, shortest) = self.delayed.get_or_insert((now, rtt));
        *shortest = rtt.min(*shortest);
        if now.duration_since(*since) >= PATH_CHANGE_TIME {
            self.base = Some(*shortest);
            self.delayed = None;
        }
        true
    }
}

struct DelayLimited {
    cubic: Box<dyn Controller>,
    queue: QueueDetector,
}

impl Controller for DelayLimited {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        match self.queue.record(now, now.duration_since(sent)) {
            true => self.cubic.on_congestion_event(now, sent, false, 0),
            false => self.cubic.on_ack(now, sent, bytes, idle, rtt),
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persists: bool, lost: u64) {
        self.cubic.on_congestion_event(now, sent, persists, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            cubic: self.cubic.clone_box(),
            queue: self.queue,
        })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_delay_is_a_longer_path_and_a_recurring_one_is_a_queue() {
        let (mut queue, start) = (QueueDetector::default(), Instant::now());
        let mut record = |second, millis| {
            let now = start + Duration::from_secs(second);
            queue.record(now, Duration::from_millis(millis))
        };
        assert!(!record(0, 50));
        for second in (0..60).step_by(2) {
            assert!(!record(second, 200) && record(second + 1, 201));
        }
        assert!((60..70).all(|second| record(second, 400)));
        assert!(!record(70, 350));
        assert!(!record(71, 50) && record(72, 400));
    }
}
