//! Congestion control: quinn's Cubic, adapted to connections that are idle most of the time.
//!
//! Cubic takes the window at a loss for the capacity of the path, and leaves slow start for good.
//! On a connection that only carries probes, that window is ten packets. A transfer that begins
//! soon afterwards would need 15 s to reach the speed that slow start reaches in one.
//!
//! A loss on an idle connection therefore restarts Cubic, from the reduced window or the initial
//! one if that is larger. The next transfer begins in slow start, as it would on a new connection.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

use crate::packet_link::Capacity;

/// The initial congestion window in packets. quinn's 12 000 bytes would never admit a large one.
const INITIAL_PACKETS: u64 = 10;
/// The most bytes that an idle connection has in flight, unless that is over half of its window.
const IDLE_BYTES: u64 = 6000;
/// How long a connection must have had few bytes in flight to count as idle. A transfer, or a series
/// of bursts, has no such pause, and so keeps what it has learned about the path.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// Returns how many bytes `connection` should have in flight, or `None` if it is not on a link.
pub(crate) fn capacity_of(connection: &Connection) -> Option<u64> {
    let controller = connection.congestion_state().into_any();
    Some(controller.downcast_ref::<Cubic>()?.capacity?.bytes())
}

/// Creates the congestion controller of each connection.
pub(crate) struct CubicFactory {
    pub(crate) is_link: bool,
}

impl ControllerFactory for CubicFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Cubic {
            inner: in_slow_start(now, mtu, 0),
            mtu,
            acked: 0,
            busy_at: None,
            capacity: self.is_link.then(|| Capacity::new(now)),
        })
    }
}

/// Returns quinn's Cubic in its initial state, with a window of at least `window` bytes.
fn in_slow_start(now: Instant, mtu: u16, window: u64) -> Box<dyn Controller> {
    let mut config = CubicConfig::default();
    config.initial_window(window.max(INITIAL_PACKETS * u64::from(mtu)));
    Arc::new(config).build(now, mtu)
}

struct Cubic {
    inner: Box<dyn Controller>,
    mtu: u16,
    /// The bytes that the current acknowledgement covers.
    acked: u64,
    /// When the connection last had too many bytes in flight to be idle.
    busy_at: Option<Instant>,
    /// Only estimated on a link.
    capacity: Option<Capacity>,
}

impl Controller for Cubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.inner.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.acked += bytes;
        if let Some(capacity) = &mut self.capacity {
            capacity.record_ack(now, sent, bytes);
        }
        self.inner.on_ack(now, sent, bytes, idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        if in_flight + std::mem::take(&mut self.acked) > IDLE_BYTES.min(self.window() / 2) {
            self.busy_at = Some(now);
        }
        self.inner.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persists: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, persists, lost);
        if self.busy_at.is_none_or(|at| at + IDLE_TIME < sent) {
            self.inner = in_slow_start(now, self.mtu, self.window());
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.inner.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.inner.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        let inner = self.inner.clone_box();
        Box::new(Self { inner, ..*self })
    }

    fn initial_window(&self) -> u64 {
        INITIAL_PACKETS * u64::from(self.mtu)
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_losses_on_a_busy_connection_take_the_window_below_the_initial_one() {
        let window_after_losses = |in_flight| {
            let mut now = Instant::now();
            let mut cubic = Arc::new(CubicFactory { is_link: false }).build(now, 1200);
            for _ in 0..10 {
                now += 2 * IDLE_TIME;
                cubic.on_end_acks(now, in_flight, false, None);
                cubic.on_congestion_event(now, now, false, 1200);
            }
            cubic.window()
        };
        assert_eq!(window_after_losses(1200), 12_000);
        assert_eq!(window_after_losses(7200), 2400);
    }
}
