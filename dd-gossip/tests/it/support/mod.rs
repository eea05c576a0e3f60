//! Shared test helpers: named replicas, random numbers and invariant checks.

pub(crate) mod craft;
pub(crate) mod recording;

use bytes::Bytes;
use crdt_core::kernel::DotStore;
use crdt_core::{Context, OrSet, PnCounter};
use dd_gossip::Replica;
use dd_testkit::net::Net;

pub(crate) use dd_testkit::net;
pub(crate) use net::{
    WALL, assert_invariants, cluster, config, incarnation, node, replica_id, restarted, write,
};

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

/// Adds `element` to the set at `key`, on the node `name`.
pub(crate) fn insert(net: &mut Net, name: &str, key: &str, element: &str) {
    net.write::<OrSet<String>>(name, key, |set| {
        set.insert(element);
    });
}

/// Reconnects `names` as replicas that accept no event logs, so that a long backlog takes a sync.
pub(crate) fn reconnect_without_logs(net: &mut Net, names: &[&str]) {
    for (at, name) in names.iter().enumerate() {
        net[*name].disable_event_logs();
        for other in &names[..at] {
            net.disconnect(name, other);
            net.connect(name, other);
        }
    }
    net.settle();
}

/// Adds `by` to the key `counter`, on the node `name`.
pub(crate) fn count(net: &mut Net, name: &str, by: i64) {
    net.write::<PnCounter>(name, "counter", |counter| counter.add(by));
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
