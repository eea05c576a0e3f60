//! Configures, updates and checks replicas whose names start with distinct letters.

use std::collections::BTreeSet;

use crdt_core::kernel::Dot;
use crdt_core::{Crdt, ReplicaId};
use dd_gossip::{ClusterId, Config, NodeId, Replica, Time, UpdateError};

/// The fixed wall-clock time used in tests, in milliseconds.
pub const WALL: u64 = 1_000;

pub fn node(name: &str) -> NodeId {
    name.parse().expect("valid name")
}

pub fn cluster() -> ClusterId {
    "test".parse().expect("valid name")
}

/// Returns the ID of a node's first incarnation.
pub fn replica_id(name: &str) -> ReplicaId {
    incarnation(name, 1)
}

/// Returns the ID of a node's `n`-th incarnation.
pub fn incarnation(name: &str, n: u64) -> ReplicaId {
    ReplicaId::new(u64::from(name.as_bytes()[0]), n)
}

/// Returns a deterministic configuration derived from `name`.
pub fn config(name: &str, peers: &[&str]) -> Config {
    restarted(name, 1, peers)
}

/// Returns the configuration for a node's `n`-th process.
pub fn restarted(name: &str, n: u64, peers: &[&str]) -> Config {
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
pub fn write<T: Crdt>(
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

/// Asserts the invariants that always hold for a replica: derived state matches the store, the
/// context contains every live dot, and no dot is live at two leaves.
pub fn assert_invariants(replica: &mut Replica) {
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
