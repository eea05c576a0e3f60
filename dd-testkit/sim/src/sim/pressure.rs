//! Memory pressure, enabled in some runs. Nodes become short of memory and recover at random.
//!
//! A node under pressure drops tombstones, transactions and expired keys without waiting for absent
//! members. Some also get a small budget for tombstones. The oracle checks and the key expiry checks
//! all still apply.

use dd_testkit::Rng;

use crate::sim::world::World;

/// A budget for tombstones that a run can exceed.
const TOMBSTONE_BUDGET: u64 = 8;

/// Returns the source of randomness for memory pressure, if the run for `seed` has any.
pub(super) fn rng_for(seed: u64) -> Option<Rng> {
    matches!(seed % 13, 5 | 11).then(|| Rng::new(seed.rotate_left(16)))
}

impl World {
    /// Occasionally switches a node's memory pressure on or off.
    pub(super) fn maybe_change_pressure(&mut self) -> Result<(), String> {
        let Some(rng) = &mut self.pressure else {
            return Ok(());
        };
        if !rng.chance(20) {
            return Ok(());
        }
        let (at, is_short) = (rng.below(self.nodes.len()), rng.chance(75));
        let Some(replica) = &mut self.nodes[at].replica else {
            return Ok(());
        };
        let mut policy = replica.memory_policy();
        policy.is_under_pressure = is_short;
        policy.tombstone_budget = rng.chance(50).then_some(TOMBSTONE_BUDGET);
        replica.set_memory_policy(self.now, policy);
        self.tally.memory_pressures += u64::from(is_short);
        self.pump(at, "memory pressure")
    }
}
