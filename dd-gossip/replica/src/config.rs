//! Replica configuration.

use std::time::Duration;

use crdt_core::{Limits, ReplicaId};
use dd_gossip_sync::wire::message::MAX_PART;
use dd_gossip_types::{ClusterId, ConfigError, MAX_CHUNK, MAX_INTERVAL, NodeId, check_intervals};

/// Maximum key length in bytes. The minimum is 1.
pub const MAX_KEY: usize = 1024;

/// Maximum number of transactions kept while waiting for peers. At about 100 bytes each, this is 2
/// MiB, or about 300 MiB if each has the maximum number of paths.
///
/// Above the limit, the oldest transactions that all responsive peers have are collected first. If
/// there are none, any whose events this replica has in full are collected without waiting.
pub const MAX_TRANSACTIONS: usize = 16 * 1024;

/// Default value of `Config::shared`, a setting that has no effect.
pub const MIN_SHARED: usize = 4096;

/// Minimum chunk size in bytes. A chunk is the data carried by one frame.
pub const MIN_CHUNK: usize = 64;

/// A replica's identity, peers and timing.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster name. Fingerprints are keyed with it, among other inputs.
    pub cluster: ClusterId,
    /// The local node's name.
    pub node: NodeId,
    /// The ID of this incarnation, which must never have been used before.
    ///
    /// It only appears on other replicas after the first write under it. In a cluster with regions,
    /// it must come from [`NodeId::incarnation`].
    pub replica: ReplicaId,
    /// A random number that identifies this process. When it changes, peers discard what they knew
    /// about the previous process.
    pub nonce: u64,
    /// Seed for the state machine's random number generator. The same inputs and seed produce the
    /// same frames.
    pub seed: u64,
    /// The other cluster members known at startup. Use
    /// [`Replica::set_members`](crate::Replica::set_members) to update them later. Tombstones are
    /// kept until all members have received them. Every replica that writes must be on the list of
    /// every other, or it loses the writes that it makes while it is disconnected.
    pub peers: Vec<NodeId>,
    /// Whether this process bootstraps a new cluster.
    ///
    /// If `true`, it votes in quorum reads immediately, because its node cannot have acknowledged
    /// any writes yet. Otherwise it starts voting once it has caught up with the other nodes. This
    /// must be `false` on every later start, or a read can miss a write that a majority confirmed.
    pub bootstrap: bool,
    /// Intervals and timeouts.
    pub timing: Timing,
    /// Size limits for values.
    pub limits: Limits,
    /// Maximum bytes of data per frame, from [`MIN_CHUNK`] to [`MAX_CHUNK`] (the default). Smaller
    /// frames let small updates overtake large ones sooner, but add overhead.
    pub chunk: usize,
    /// This setting has no effect, because a joining node syncs from a single peer.
    #[doc(hidden)]
    pub shared: usize,
    /// Approximate size in bytes above which the events at one path are split across several
    /// messages. Each side holds only one encoded message at a time, and the events are still
    /// applied atomically. Defaults to [`MAX_PART`].
    pub part: usize,
}

impl Config {
    /// Creates a configuration with no peers and default settings. `nonce` is also used as the
    /// seed.
    ///
    /// ```
    /// use crdt_core::ReplicaId;
    /// use dd_gossip::{Config, Replica, Time};
    ///
    /// let config = Config {
    ///     peers: vec!["b".parse()?],
    ///     ..Config::new("shop".parse()?, "a".parse()?, ReplicaId::new(1, 1), 7)
    /// };
    /// let replica = Replica::new(config, Time::ZERO);
    /// assert_eq!(replica.node().as_str(), "a");
    /// # Ok::<(), dd_gossip::NameError>(())
    /// ```
    pub fn new(cluster: ClusterId, node: NodeId, replica: ReplicaId, nonce: u64) -> Self {
        Self {
            cluster,
            node,
            replica,
            nonce,
            seed: nonce,
            peers: Vec::new(),
            bootstrap: false,
            timing: Timing::default(),
            limits: Limits::default(),
            chunk: MAX_CHUNK,
            shared: MIN_SHARED,
            part: MAX_PART,
        }
    }
}

/// Intervals and timeouts. [`Timing::default`] is suitable for a local network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long local writes are batched before they are pushed, under sustained load. An idle
    /// replica sends up to eight pushes without waiting. A longer interval saves bandwidth, and a
    /// shorter one reduces latency. Defaults to 1 ms.
    #[doc(alias("push interval"))]
    pub flush: Duration,
    /// Delay between receiving other replicas' events and checking whether some peers are missing
    /// them. In a full mesh, the origin's own push arrives first. In other topologies, this is the
    /// latency per hop. Defaults to 500 ms.
    pub relay: Duration,
    /// The anti-entropy interval: how often contexts are compared with a random peer, with 25%
    /// jitter. Defaults to 1 s.
    #[doc(alias("anti-entropy interval"))]
    pub exchange: Duration,
    /// Maximum anti-entropy interval while comparisons find no differences. Defaults to 8 s.
    pub exchange_idle: Duration,
    /// How long a sync or a response may stall before it is abandoned and retried. Should be at
    /// least a few round trips. Defaults to 5 s.
    pub retry: Duration,
    /// How long a received push may wait for the events it depends on before we request them.
    /// Defaults to 250 ms.
    pub hold: Duration,
    /// How long tombstones are kept for an absent peer. A peer that returns later catches up
    /// through a reconciliation. This is not a minimum: a tombstone is collected as soon as every
    /// member has it. Defaults to 24 h.
    ///
    /// A single node, or a cluster below its configured size, also waits this long for the missing
    /// members before it [seals](Self::seal) anything.
    pub away: Duration,
    /// How often to look for dead incarnations whose events have reached every member. Sealing them
    /// shrinks the contexts. Defaults to 60 s.
    pub seal: Duration,
    /// How often the fingerprint is recomputed and compared with the stored one. This runs
    /// incrementally and takes time proportional to the number of live events. Defaults to 10 min.
    pub scrub: Duration,
    /// How long a node may be dead before its owned keys are deleted or hidden. Defaults to 2 s.
    pub orphaned: Duration,
}

impl Timing {
    /// Checks that the settings are in range and consistent.
    ///
    /// Periodic intervals must be between [`MIN_INTERVAL`](dd_gossip_types::MIN_INTERVAL) and
    /// [`MAX_INTERVAL`], and no delay may exceed that maximum. `exchange_idle` must be at least
    /// `exchange`.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] with the first invalid setting and the rule it violates.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check_intervals([
            ("timing.exchange", self.exchange),
            ("timing.exchange_idle", self.exchange_idle),
            ("timing.retry", self.retry),
            ("timing.seal", self.seal),
            ("timing.scrub", self.scrub),
        ])?;
        let is_valid = self.exchange_idle >= self.exchange;
        let rule = "must not be shorter than timing.exchange";
        ConfigError::unless(is_valid, "timing.exchange_idle", rule)?;
        let waits = [
            ("timing.flush", self.flush),
            ("timing.relay", self.relay),
            ("timing.hold", self.hold),
            ("timing.away", self.away),
            ("timing.orphaned", self.orphaned),
        ];
        waits.into_iter().try_for_each(|(setting, wait)| {
            ConfigError::unless(wait <= MAX_INTERVAL, setting, "must be at most 365 days")
        })
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            flush: Duration::from_millis(1),
            relay: Duration::from_millis(500),
            exchange: Duration::from_secs(1),
            exchange_idle: Duration::from_secs(8),
            retry: Duration::from_secs(5),
            hold: Duration::from_millis(250),
            away: Duration::from_secs(24 * 60 * 60),
            seal: Duration::from_secs(60),
            scrub: Duration::from_secs(600),
            orphaned: Duration::from_secs(2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_intervals_are_rejected() {
        let defaults = Timing::default();
        assert_eq!(defaults.validate(), Ok(()));
        let fields: [fn(&mut Timing) -> &mut Duration; 10] = [
            |timing| &mut timing.exchange_idle,
            |timing| &mut timing.exchange,
            |timing| &mut timing.retry,
            |timing| &mut timing.seal,
            |timing| &mut timing.scrub,
            |timing| &mut timing.flush,
            |timing| &mut timing.relay,
            |timing| &mut timing.hold,
            |timing| &mut timing.away,
            |timing| &mut timing.orphaned,
        ];
        for (n, field) in fields.into_iter().enumerate() {
            let with = |time| {
                let mut timing = defaults;
                *field(&mut timing) = time;
                timing.validate()
            };
            assert!(with(MAX_INTERVAL + Duration::from_nanos(1)).is_err(), "{n}");
            assert!(with(Duration::MAX).is_err(), "{n}");
            let is_repeated = n < 5;
            assert_eq!(with(Duration::ZERO).is_err(), is_repeated, "{n}");
        }
        let mut timing = defaults;
        timing.exchange_idle = timing.exchange - Duration::from_millis(1);
        let error = timing.validate().unwrap_err();
        assert_eq!(
            error.to_string(),
            "setting timing.exchange_idle must not be shorter than timing.exchange"
        );
    }
}
