//! Key expiry, enabled in some runs. Clocks jump and drift as usual, and nodes delete expired keys.
//!
//! These deletes are ordinary events, so the oracle covers them. In addition, no key may expire
//! before a majority of clocks have passed its deadline, and every key must expire once all clocks
//! have.

use std::time::Duration;

use crdt_core::kernel::DotStore;
use crdt_core::{Crdt, LwwRegister, Name, Path};
use dd_testkit::Rng;

use dd_gossip::Replica;

use crate::oracle::Kind;
use crate::sim::world::World;

const KEYS: [&str; 2] = ["k", "l"];
/// Shape name of a key's expiry record.
const EXPIRY_SHAPE: &[u8] = b"deadline";
/// The expiry record value that means "never expires".
const NEVER: u64 = i64::MAX as u64;
/// Maximum TTL, in milliseconds.
const MAX_TTL_MILLIS: usize = 300_000;
/// Tolerated error in a node's estimate of another clock, in milliseconds. Covers the drift since
/// that clock was last reported.
const SLACK: u64 = 60_000;

pub(super) struct Deadlines {
    rng: Rng,
    /// The highest reading so far of each node's clock.
    latest: Vec<u64>,
}

impl Deadlines {
    pub(super) fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: Rng::new(seed.rotate_left(32)),
            latest: vec![0; nodes],
        }
    }
}

impl World {
    /// Records the events that replica `at` created since `before`. Returns true if there is at
    /// least one, and they all modify expiry records.
    pub(super) fn only_wrote_deadlines(
        &mut self,
        at: usize,
        before: &DotStore,
    ) -> Result<bool, String> {
        let events = self.record_new_events(at, before)?;
        let mut shapes = events.iter().map(|(_, path, _)| path.get(1));
        let is_record =
            |shape: Option<&Name>| shape.is_some_and(|it| it.as_bytes() == EXPIRY_SHAPE);
        Ok(!events.is_empty() && shapes.all(is_record))
    }

    /// Occasionally sets or clears a key's deadline.
    pub(super) fn maybe_change_deadline(&mut self) -> Result<(), String> {
        let since = self.now.since_start().as_millis() as u64;
        let Some(Deadlines { rng, .. }) = &mut self.deadlines else {
            return Ok(());
        };
        if !rng.chance(15) {
            return Ok(());
        }
        let (at, key) = (rng.below(self.nodes.len()), KEYS[rng.below(KEYS.len())]);
        let ends = 1_700_000_000_000 + since + rng.below(MAX_TTL_MILLIS) as u64;
        let deadline = (!rng.chance(20)).then_some(ends);
        self.update_wall_clock(at);
        let (now, wall) = (self.now, self.wall(at));
        let Some(replica) = &mut self.nodes[at].replica else {
            return Ok(());
        };
        let before = replica.state();
        replica
            .expire_at(now, wall, key.as_bytes(), deadline)
            .map_err(|error| error.to_string())?;
        self.tally.deadlines += self.record_new_events(at, &before)?.len() as u64;
        self.pump(at, "a deadline")
    }

    pub(super) fn update_wall_clock(&mut self, at: usize) {
        let (now, wall) = (self.now, self.wall(at));
        let Some(deadlines) = &mut self.deadlines else {
            return;
        };
        deadlines.latest[at] = deadlines.latest[at].max(wall);
        if let Some(replica) = &mut self.nodes[at].replica {
            replica.set_wall(now, wall);
        }
    }

    /// Fires a replica's timers and records the deletes that it makes.
    pub(super) fn timeout(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let Some(replica) = &mut self.nodes[at].replica else {
            return Ok(());
        };
        if self.owned.is_some() {
            // In runs with owned keys, the caller records the events that the timers create.
            replica.handle_timeout(now);
            return Ok(());
        }
        let before = replica.state();
        replica.handle_timeout(now);
        for (_, path, kind) in self.record_new_events(at, &before)? {
            // A replica may rewrite a deadline that was set with a wrong clock.
            let is_word = path
                .get(1)
                .is_some_and(|shape| shape.as_bytes() == EXPIRY_SHAPE);
            if kind == Kind::Write && is_word {
                continue;
            }
            if kind != Kind::Remove {
                return Err(format!(
                    "node {at} made an unexpected automatic write at {path:?}"
                ));
            }
            self.check_expired(at, &before, &path)?;
            self.tally.ended += 1;
        }
        Ok(())
    }

    /// Checks that a value that a node deleted automatically had really expired.
    fn check_expired(&mut self, at: usize, before: &DotStore, path: &Path) -> Result<(), String> {
        let key = before.root().get(&path[..1]);
        let key = key.ok_or("an automatic delete removed nothing")?;
        let is_word = |shape: &[u8]| shape == EXPIRY_SHAPE;
        let has_value = key.children().iter().any(|(shape, _)| !is_word(shape));
        if !has_value || path.get(1).is_some_and(|shape| is_word(shape)) {
            return Ok(());
        }
        let expiry = LwwRegister::<u64>::view(key.children().get(EXPIRY_SHAPE));
        let ends = expiry.get().map_err(|error| error.to_string())?;
        let ends = ends.ok_or("a key without a deadline expired")?;
        // Nodes in a minority partition may delete an expired value that no absent member has. They
        // must not delete the whole key, which includes its expiry record.
        let is_whole = path.len() == 1;
        let peers = self.nodes[at].replica.as_mut().map(|r| r.status().peers);
        let connected = 1 + peers.iter().flatten().filter(|peer| peer.up).count();
        if is_whole && connected * 2 < self.nodes.len() {
            return Err(format!("{path:?} was cleared by {connected} nodes"));
        }
        let latest = self
            .deadlines
            .iter()
            .flat_map(|deadlines| &deadlines.latest);
        // Use each clock's current reading too, because it may have advanced past the highest
        // recorded one.
        let clocks = latest.enumerate();
        let clocks = clocks.map(|(at, latest)| self.wall(at).max(*latest));
        let passed = clocks.filter(|wall| *wall + SLACK >= ends).count();
        // Deleting a whole key requires a majority of clocks to have passed the deadline. One clock
        // is enough for a value, because a partitioned node expires the writes that it made during
        // the partition by its own clock.
        if passed * 2 > self.nodes.len() || !is_whole && passed > 0 {
            Ok(())
        } else {
            Err(format!(
                "{path:?} expired when only {passed} clocks had passed its deadline"
            ))
        }
    }

    /// Removes all clock offsets and drift for the end of the run.
    pub(super) fn correct_clocks(&mut self) {
        if self.deadlines.is_some() {
            for node in &mut self.nodes {
                (node.wall_offset, node.wall_drift) = (0, 0);
            }
        }
    }

    /// Counts the keys with an expiry record, summed over all nodes.
    pub(super) fn expiring_key_count(&self) -> usize {
        let replicas = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let count = |replica: &Replica| {
            let state = replica.state();
            let expiry = |key: &&str| {
                state
                    .root()
                    .get(&[Name::from(*key), Name::new(EXPIRY_SHAPE)])
            };
            KEYS.iter().filter(|key| expiry(key).is_some()).count()
        };
        replicas.map(count).sum()
    }

    /// Waits until all deadlines have passed, then checks that the expired keys are gone.
    pub(super) fn await_expiry(&mut self) -> Result<(), String> {
        if self.deadlines.is_none() {
            return Ok(());
        }
        self.pass(Duration::from_millis(MAX_TTL_MILLIS as u64 * 2))?;
        // Expiry records only have to be gone if all nodes are running, because an absent node may
        // still hold events for the key.
        let is_whole = self.nodes.iter().all(|node| node.replica.is_some());
        // Keys only have to expire if a majority is running, because a node needs a majority of the
        // clocks to expire other nodes' writes.
        let up = self.nodes.iter().filter(|node| node.replica.is_some());
        let are_most = up.count() * 2 > self.nodes.len();
        let right = 1_700_000_000_000 + self.now.since_start().as_millis() as u64;
        for (at, node) in self.nodes.iter().enumerate() {
            let Some(replica) = &node.replica else {
                continue;
            };
            let state = replica.state();
            for key in KEYS {
                let place = state.root().get(&[Name::from(key)]);
                let Some(place) = place.and_then(|place| place.children().get(EXPIRY_SHAPE)) else {
                    continue;
                };
                let expiry = LwwRegister::<u64>::view(Some(place)).get();
                let expiry = expiry.map_err(|error| error.to_string())?;
                // Skip deadlines that are still in the future or have only just passed. An isolated
                // node may have set them while its clock was far ahead.
                let is_later =
                    expiry.is_some_and(|expiry| expiry + SLACK > right && expiry < NEVER);
                let is_shown = replica.deadline(key.as_bytes()).is_some();
                if !is_later && (is_whole || is_shown && are_most) {
                    return Err(format!(
                        "node {at} still has the key {key} with the expiry record {expiry:?}, \
                         which should have been cleared by {right}"
                    ));
                }
            }
        }
        Ok(())
    }
}
