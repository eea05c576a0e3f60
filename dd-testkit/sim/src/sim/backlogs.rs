//! Backlogs: links that stall, and small limits. A run has too few events to reach the real ones.

use std::time::Duration;

use dd_gossip::BacklogLimits;
use dd_testkit::Rng;

use crate::sim::world::World;

/// Returns the limits of the process with this `nonce`. Half of all processes keep the defaults.
pub(super) fn limits(nonce: u64) -> BacklogLimits {
    let mut rng = Rng::new(nonce);
    if rng.chance(50) {
        return BacklogLimits::default();
    }
    let push_events = [1, 4, 16][rng.below(3)];
    BacklogLimits {
        push_events,
        fed_events: push_events * [2, 16][rng.below(2)],
        fed_bytes: [100, 10_000][rng.below(2)],
        min_fed_room: usize::MAX,
        held_back_events: 1,
        long_transfer: rng.chance(75).then_some(Duration::from_micros(1)),
        step_events: [1, 2, 8][rng.below(3)],
    }
}

impl World {
    /// Stalls a link after the first frame of a push, for long enough that the receiver fetches the
    /// events from a third node. Both ends write meanwhile.
    pub(super) fn stall_a_push(&mut self) -> Result<(), String> {
        let from = self.rng.below(self.nodes.len());
        let to = (from + 1) % self.nodes.len();
        let window = std::mem::take(&mut self.network.link(from, to).window);
        (0..4).try_for_each(|_| self.local(from))?;
        let link = self.network.link(from, to);
        link.window = link.in_flight + 1;
        self.pump(from, "a link stalling")?;
        self.network.link(from, to).window = 0;
        for at in [from, to] {
            self.local(at)?;
            self.pass(Duration::from_millis(900))?;
        }
        self.network.link(from, to).window = window;
        self.pump(from, "the end of a stall")
    }
}
