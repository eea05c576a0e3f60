//! Shared test helpers: named replicas, random numbers and invariant checks.

pub(crate) mod craft;
pub(crate) mod net;
pub(crate) mod recording;

use std::collections::BTreeSet;

use bytes::Bytes;
use crdt_core::kernel::DotStore;
use crdt_core::{Context, Crdt, Dot, ReplicaId};
use dd_gossip::{ClusterId, Config, NodeId, Replica, Time, UpdateError};

/// The fixed wall-clock time used in tests, in milliseconds.
pub(crate) const WALL: u64 = 1_000;

pub(crate) fn node(name: &str) -> NodeId {
    name.parse().expect("valid name")
}

pub(crate) fn cluster() -> ClusterId {
    "test".parse().expect("valid name")
}

/// Returns the ID of a node's first incarnation.
pub(crate) fn replica_id(name: &str) -> ReplicaId {
    incarnation(name, 1)
}

/// Returns the ID of a node's `n`-th incarnation.
pub(crate) fn incarnation(name: &str, n: u64) -> ReplicaId {
    ReplicaId::new(u64::from(name.as_bytes()[0]), n)
}

/// Returns a deterministic configuration derived from `name`.
pub(crate) fn config(name: &str, peers: &[&str]) -> Config {
    restarted(name, 1, peers)
}

/// Returns the configuration for a node's `n`-th process.
pub(crate) fn restarted(name: &str, n: u64, peers: &[&str]) -> Config {
    let number = u64::from(name.as_bytes()[0]);
    Config {
        seed: number + n,
        peers: peers.iter().map(|peer| node(peer)).collect(),
        ..Config::new(
            cluster(),
            node(name),
            incarnation(name, n),
            number * 1_000 + n,
        )
    }
}

/// Updates the value at `key`. Panics if the update exceeds a limit.
pub(crate) fn write<T: Crdt>(
    replica: &mut Replica,
    now: Time,
    key: &str,
    change: impl FnOnce(&mut T::Edit<'_>),
) {
    // Boxing compiles the write path once per type instead of once per call site.
    type Change<'a, T> =
        Box<dyn FnOnce(&mut <T as Crdt>::Edit<'_>) -> Result<(), UpdateError> + 'a>;
    let change: Change<'_, T> = Box::new(|edit| {
        change(edit);
        Ok(())
    });
    replica
        .update::<T, (), UpdateError>(now, WALL, key.as_bytes(), change)
        .expect("within the limits");
}

/// The state that a rejected frame must leave unchanged.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Visible {
    pub(crate) state: DotStore,
    pub(crate) fingerprint: u128,
    pub(crate) context: Context,
    pub(crate) indexed: usize,
}

pub(crate) fn visible(replica: &mut Replica) -> Visible {
    let status = replica.status();
    Visible {
        state: replica.state(),
        fingerprint: status.fingerprint,
        context: status.context,
        indexed: status.events_indexed,
    }
}

/// Asserts the invariants that always hold for a replica: derived state matches the store, the
/// context contains every live dot, and no dot is live at two leaves.
pub(crate) fn assert_invariants(replica: &mut Replica) {
    let status = replica.status();
    let state = replica.state();
    assert_eq!(
        replica.recompute_fingerprint(),
        status.fingerprint,
        "the stored fingerprint matches the state"
    );
    let mut dots: BTreeSet<Dot> = BTreeSet::new();
    state.root().visit(&mut Vec::new(), &mut |path, entry| {
        let dot = entry.dot;
        assert!(
            status.context.contains(dot),
            "{dot:?} is live and not in the context"
        );
        assert!(
            dots.insert(dot),
            "{dot:?} is live at {path:?} and at another leaf"
        );
    });
    assert_eq!(
        status.events_indexed,
        dots.len() + state.tombstone_count(),
        "the index holds exactly the relevant events"
    );
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

pub(crate) fn unhex(text: &str) -> Bytes {
    let digits = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hex digits");
    (0..text.len()).step_by(2).map(digits).collect()
}

/// A SplitMix64 pseudo-random number generator for tests.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, n: usize) -> usize {
        (self.next() % n as u64) as usize
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next() as u8).collect()
    }
}
