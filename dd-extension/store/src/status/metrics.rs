//! Prometheus metrics derived from a store's status.
//!
//! Requires the `metrics` feature. Register one collector for all stores in your application's
//! registry. `dd_extension::guide::metrics` describes each metric.
//!
//! ```
//! use dd_extension::metrics::StoreMetrics;
//! use prometheus_client::registry::Registry;
//!
//! # fn example(store: dd_extension::Store) {
//! let mut registry = Registry::default();
//! registry.register_collector(Box::new(StoreMetrics::new(store)));
//! # }
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use dd_gossip::{MemberState, PeerStatus, RegionStatus, Traffic};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::state::histogram::Histogram;
use crate::status::stocks::total_units;
use crate::{CertificateState, ProblemKind, Store, StoreStatus};

/// Member states that are reported even when their count is zero.
const STATES: [MemberState; 5] = [
    MemberState::Up,
    MemberState::Suspect,
    MemberState::Down,
    MemberState::Left,
    MemberState::Removed,
];

/// A [`prometheus_client`] collector for one or more stores. Each scrape calls [`Store::status`]
/// once per store. Stopped stores are omitted.
#[derive(Clone, Debug)]
pub struct StoreMetrics {
    stores: Vec<Store>,
    has_store_label: bool,
}

impl StoreMetrics {
    /// Creates a collector for a single store.
    pub fn new(store: Store) -> Self {
        Self {
            stores: vec![store],
            has_store_label: false,
        }
    }

    /// Creates a collector for several stores. Samples get a `store` label with the cluster and
    /// node name, such as `shop/a`.
    ///
    /// Use one collector for all stores, because each metric may appear only once in a registry's
    /// output.
    ///
    /// ```
    /// # use dd_extension::{Store, metrics::StoreMetrics};
    /// # use prometheus_client::registry::Registry;
    /// fn register(registry: &mut Registry, shop: Store, staging: Store) {
    ///     registry.register_collector(Box::new(StoreMetrics::of_all([shop, staging])));
    /// }
    /// ```
    pub fn of_all(stores: impl IntoIterator<Item = Store>) -> Self {
        Self {
            stores: stores.into_iter().collect(),
            has_store_label: true,
        }
    }
}

impl Collector for StoreMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families::default();
        for store in &self.stores {
            // Returning an error would fail the scrape of the application's other metrics too.
            let Ok(status) = store.status() else {
                continue;
            };
            let name = format!("{}/{}", status.cluster, status.replica.node);
            families.of = self.has_store_label.then_some(name);
            families.store(&status);
            families.memory(&status);
            families.members(&status);
            families.peers(&status);
            families.regions(&status);
            families.readers(&status);
            families.tombstones(&status);
            families.traffic(&status);
            families.callers(&status);
            families.stocks(&status);
            families.disk(&status);
            families.faults(&status);
            families.redis(store);
            families.redis_commands(store);
            families.servers(store);
            families.backups(store);
            families.primary(&status);
            families.roles(&status);
        }
        families.encode(encoder)
    }
}

/// A sample's labels, as name-value pairs.
type Labels<'a, const N: usize> = [(&'static str, &'a str); N];

/// All metric families and their samples, in output order.
#[derive(Default)]
struct Families {
    all: Vec<Family>,
    /// The `store` label for subsequent samples, if this is a multi-store collector.
    of: Option<String>,
}

struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Vec<(&'static str, String)>, Number)>,
}

#[derive(Clone)]
enum Number {
    Signed(i64),
    Unsigned(u64),
    Float(f64),
    Histogram(Histogram),
}

impl From<i64> for Number {
    fn from(number: i64) -> Self {
        Self::Signed(number)
    }
}

impl From<u64> for Number {
    fn from(number: u64) -> Self {
        Self::Unsigned(number)
    }
}

impl From<f64> for Number {
    fn from(number: f64) -> Self {
        Self::Float(number)
    }
}

impl Families {
    fn gauge<'l, const N: usize, V: Into<Number>>(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels<'l, N>, V)>,
    ) {
        self.family(name, help, MetricType::Gauge, samples);
    }

    /// Adds a counter. The encoder appends `_total` to its name.
    fn counter<'l, const N: usize, V: Into<Number>>(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels<'l, N>, V)>,
    ) {
        self.family(name, help, MetricType::Counter, samples);
    }

    fn histogram(&mut self, name: &'static str, help: &'static str, times: Option<&Histogram>) {
        let sample = times.map(|times| ([], Number::Histogram(times.clone())));
        self.family(name, help, MetricType::Histogram, sample);
    }

    fn family<'l, const N: usize, V: Into<Number>>(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        samples: impl IntoIterator<Item = (Labels<'l, N>, V)>,
    ) {
        let store = self.of.iter().map(|store| ("store", store.clone()));
        let samples = samples.into_iter().map(|(labels, value)| {
            let labels = labels.map(|(name, value)| (name, value.to_owned()));
            (store.clone().chain(labels).collect(), value.into())
        });
        let samples: Vec<_> = samples.collect();
        match self.all.iter_mut().find(|family| family.name == name) {
            Some(family) => family.samples.extend(samples),
            None => self.all.push(Family {
                name,
                help,
                kind,
                samples,
            }),
        }
    }

    /// Encodes all families that have samples.
    fn encode(self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in self.all.iter().filter(|family| !family.samples.is_empty()) {
            let (name, help, kind) = (family.name, family.help, family.kind);
            let mut encoder = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, number) in &family.samples {
                let mut encoder = encoder.encode_family(labels)?;
                match (kind, number.clone()) {
                    (MetricType::Counter, Number::Unsigned(n)) => {
                        ConstCounter::new(n).encode(encoder)
                    }
                    (MetricType::Counter, Number::Float(n)) => ConstCounter::new(n).encode(encoder),
                    (_, Number::Histogram(times)) => {
                        let (sum, count, buckets) = times.parts();
                        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
                    }
                    (_, Number::Signed(n)) => ConstGauge::new(n).encode(encoder),
                    (_, Number::Unsigned(n)) => ConstGauge::new(n).encode(encoder),
                    (_, Number::Float(n)) => ConstGauge::new(n).encode(encoder),
                }?;
            }
        }
        Ok(())
    }

    fn store(&mut self, status: &StoreStatus) {
        let replica = &status.replica;
        let written = replica.context.get(replica.replica);
        let labels = [
            ("node", replica.node.as_str()),
            ("version", env!("CARGO_PKG_VERSION")),
        ];
        self.gauge(
            "dd_node_info",
            "Identity and version of the node",
            [(labels, 1_u64)],
        );
        self.gauge(
            "dd_ready",
            "1 while the store passes its readiness probe",
            [([], i64::from(status.readiness == crate::Readiness::Ready))],
        );
        self.gauge(
            "dd_syncing",
            "1 while a long sync is only partly applied",
            [([], i64::from(replica.syncing))],
        );
        self.counter(
            "dd_syncs_started",
            "Long syncs that were applied incrementally",
            [([], replica.syncs_started)],
        );
        self.gauge("dd_keys", "Keys in the store", [([], replica.keys as u64)]);
        self.gauge(
            "dd_values",
            "Values under all keys, counting each set element and map field separately",
            [([], status.values() as u64)],
        );
        self.counter(
            "dd_events_written",
            "Events created by this process",
            [([], written.map_or(0, |seqs| seqs.len()))],
        );
        self.counter(
            "dd_events_received",
            "Events received from peers, including duplicates",
            [([], replica.counts.events_received)],
        );
    }

    fn memory(&mut self, status: &StoreStatus) {
        self.gauge(
            "dd_memory_bytes",
            "Size of the stored data, in bytes",
            status.memory_in_use.map(|bytes| ([], bytes)),
        );
        self.gauge(
            "dd_memory_limit_bytes",
            "Limit on the stored data, in bytes",
            status.memory_limit.map(|bytes| ([], bytes)),
        );
        self.gauge(
            "dd_memory_resident_bytes",
            "Resident memory of the process, in bytes",
            status.memory.map(|bytes| ([], bytes)),
        );
        self.gauge(
            "dd_memory_ceiling_bytes",
            "Ceiling on the resident memory of the process, in bytes",
            status.memory_ceiling.map(|bytes| ([], bytes)),
        );
        self.gauge(
            "dd_eviction_target_bytes",
            "Size of the stored data above which this node evicts keys, in bytes",
            status.eviction_target.map(|bytes| ([], bytes)),
        );
        self.counter(
            "dd_evicted_keys",
            "Keys that this node evicted to stay below its memory limit",
            [([], status.replica.counts.keys_evicted)],
        );
    }

    fn members(&mut self, status: &StoreStatus) {
        let states = STATES.map(|state| (state.to_string(), 0_u64));
        let mut count = BTreeMap::from(states);
        for member in &status.members {
            *count.entry(member.state.to_string()).or_default() += 1;
        }
        let members = count.iter().map(|(state, n)| ([("state", &**state)], *n));
        self.gauge("dd_members", "Known nodes, by state", members);
    }

    fn peers(&mut self, status: &StoreStatus) {
        let peers = || members_among(status);
        self.gauge(
            "dd_peer_connected",
            "1 when the peer is connected and has completed the handshake",
            peers().map(|peer| (of(peer), i64::from(peer.up))),
        );
        self.gauge(
            "dd_peer_behind_events",
            "Events on this node that the peer is known to be missing",
            peers().map(|peer| (of(peer), status.lacking(peer).unwrap_or(0))),
        );
        self.gauge(
            "dd_peer_ahead_events",
            "Events on the peer that this node is known to be missing",
            peers().map(|peer| (of(peer), peer.ahead)),
        );
        // The connected peers include the read replicas that replicate from this node.
        let connected = || status.replica.peers.iter().filter(|peer| peer.up);
        self.gauge(
            "dd_peer_behind_seconds",
            "Age of this node's oldest write that the peer has not acknowledged",
            connected().map(|peer| (of(peer), peer.behind_by.as_secs_f64())),
        );
        self.gauge(
            "dd_peer_ahead_seconds",
            "Age of the peer's oldest write that this node has not acknowledged",
            connected().map(|peer| (of(peer), peer.ahead_by.as_secs_f64())),
        );
        let skews = peers().filter_map(|peer| Some((of(peer), peer.skew? as f64 / 1000.0)));
        self.gauge(
            "dd_peer_clock_skew_seconds",
            "How far the peer's clock is ahead of this node's",
            skews,
        );
        let trips = status.round_trips.iter();
        self.gauge(
            "dd_peer_round_trip_seconds",
            "Round-trip time to the peer",
            trips.map(|(node, time)| ([("peer", node.as_str())], time.as_secs_f64())),
        );
    }

    /// Adds region metrics, if the node is in a region.
    fn regions(&mut self, status: &StoreStatus) {
        let regions = || status.regions.iter();
        self.gauge(
            "dd_region_members_up",
            "Connected members of another region",
            regions().map(|region| (named(region), region.up as u64)),
        );
        self.gauge(
            "dd_region_lag_seconds",
            "Time until a member of another region acknowledges a write of this node",
            regions().filter_map(|region| Some((named(region), region.lag?.as_secs_f64()))),
        );
    }

    fn readers(&mut self, status: &StoreStatus) {
        let fed = status.readers().count() as u64;
        self.gauge(
            "dd_readers",
            "Read replicas that this node serves",
            [([], fed)],
        );
        let source = i64::from(status.source().is_some());
        self.gauge(
            "dd_reader_has_source",
            "1 when this read replica has a source",
            status.is_reader.then_some(([], source)),
        );
    }

    fn tombstones(&mut self, status: &StoreStatus) {
        self.gauge(
            "dd_tombstones",
            "Retained tombstones",
            [([], status.replica.records as u64)],
        );
        let awaited = &status.records_awaited.by_peer;
        let awaits = |peer| awaited.get(peer).copied().unwrap_or_default();
        self.gauge(
            "dd_peer_awaited_tombstones",
            "Tombstones retained because the peer has not seen them",
            members_among(status).map(|peer| (of(peer), awaits(&peer.node))),
        );
    }

    fn traffic(&mut self, status: &StoreStatus) {
        let counts = &status.replica.counts;
        let (sent, received) = (counts.sent.kinds(), counts.received.kinds());
        let both = [("sent", sent), ("received", received)];
        let all = |figure: fn(Traffic) -> u64| {
            both.iter().flat_map(move |(direction, kinds)| {
                let labels = |kind| [("direction", *direction), ("kind", kind)];
                kinds
                    .iter()
                    .map(move |(kind, n)| (labels(kind), figure(*n)))
            })
        };
        self.counter("dd_frames", "Frames, by kind", all(|n| n.frames));
        self.counter(
            "dd_frame_bytes",
            "Bytes of frames, by kind",
            all(|n| n.bytes),
        );
        let transport = &status.transport;
        self.counter(
            "dd_wire_bytes",
            "Bytes on the network including all headers, if the transport reports them",
            [
                ([("direction", "sent")], transport.wire_bytes_sent),
                ([("direction", "received")], transport.wire_bytes_received),
            ],
        );
    }

    /// Adds metrics for barriers (calls that wait for other nodes) and subscriptions.
    fn callers(&mut self, status: &StoreStatus) {
        let barriers = &status.barriers;
        self.counter(
            "dd_barriers",
            "Calls that waited for other nodes, by result",
            [
                ([("result", "reached")], barriers.reached),
                ([("result", "missed")], barriers.missed),
            ],
        );
        self.counter(
            "dd_barrier_wait_seconds",
            "Total time that calls spent waiting for other nodes",
            [([], barriers.waited.as_secs_f64())],
        );
        self.counter(
            "dd_rate_limit_fallbacks",
            "Requests that a rate-limit layer served or refused by this node's own count",
            [([], status.rate_limit_fallbacks)],
        );
        self.counter(
            "dd_write_wait_seconds",
            "Total time that writers spent waiting for replication to catch up",
            [([], status.write_wait.as_secs_f64())],
        );
        let (all, behind) = (status.subscriptions, status.subscriptions_behind);
        self.gauge("dd_subscriptions", "Subscriptions", [([], all as u64)]);
        self.gauge(
            "dd_subscriptions_behind",
            "Subscriptions with changes that the application has not consumed yet",
            [([], behind as u64)],
        );
    }

    fn stocks(&mut self, status: &StoreStatus) {
        let stocks = &status.stocks;
        self.gauge(
            "dd_stocks_uncounted",
            "Stocks that cannot be spent until a count completes",
            [([], stocks.uncounted.len() as u64)],
        );
        self.gauge(
            "dd_stock_units_written_off",
            "Units of stocks that processes held when they crashed, at most",
            [([], total_units(&stocks.written_off))],
        );
        self.gauge(
            "dd_stock_units_unreachable",
            "Units of stocks that unreachable nodes hold, at most",
            [([], total_units(&stocks.unreachable))],
        );
    }

    /// Adds disk metrics, if the node has a data directory.
    fn disk(&mut self, status: &StoreStatus) {
        let disk = || status.disk.iter();
        self.histogram(
            "dd_disk_commit_duration_seconds",
            "Time to write and fsync one commit",
            status.commit_times.as_ref(),
        );
        self.gauge(
            "dd_disk_behind_events",
            "Events that are not on disk yet",
            disk().map(|disk| ([], disk.behind)),
        );
        self.gauge(
            "dd_disk_failing",
            "1 when no disk write has succeeded since the last error",
            disk().map(|disk| ([], i64::from(disk.error.is_some()))),
        );
        self.gauge(
            "dd_disk_bytes",
            "Size of the active store file, in bytes",
            disk().map(|disk| ([], disk.bytes)),
        );
        self.gauge(
            "dd_disk_written_timestamp_seconds",
            "Time of the last successful commit to disk",
            disk().filter_map(|disk| Some(([], since_epoch(disk.written?)))),
        );
    }

    fn faults(&mut self, status: &StoreStatus) {
        let found = status.problems();
        let kinds = ProblemKind::ALL.map(|kind| {
            let count = found.iter().filter(|problem| problem.kind == kind).count();
            (kind.to_string(), kind.severity().to_string(), count as u64)
        });
        self.gauge(
            "dd_problems",
            "Current problems, as listed by `dd-node status`",
            kinds.iter().map(|(kind, severity, count)| {
                ([("kind", &**kind), ("severity", &**severity)], *count)
            }),
        );
        self.counter(
            "dd_refusals",
            "Connections and frames refused by either side",
            [([], status.refusal_count)],
        );
        self.gauge(
            "dd_conflicting_keys",
            "Keys that are used with more than one type",
            [([], status.conflicts.len() as u64)],
        );
        self.gauge(
            "dd_diverged_peers",
            "Peers that had a different state after the same events",
            [([], status.diverged.len() as u64)],
        );
        let last = status.repairs.last();
        self.gauge(
            "dd_last_reset_timestamp_seconds",
            "Time at which this replica was last reset because of damage, or 0 if never",
            [([], last.map_or(0.0, |reset| since_epoch(reset.at)))],
        );
        self.gauge(
            "dd_certificate_expiry_timestamp_seconds",
            "Expiry time of this node's certificate",
            status.valid_until.map(|until| ([], since_epoch(until))),
        );
        let ends_soon = |state| state != CertificateState::Valid;
        self.gauge(
            "dd_certificate_ends_soon",
            "1 when the certificate is due for renewal",
            status
                .certificate
                .map(|state| ([], i64::from(ends_soon(state)))),
        );
    }

    /// Adds Redis metrics if the Redis server is running, and its certificate's expiry if it has
    /// one.
    fn redis(&mut self, store: &Store) {
        let clients = store
            .inner
            .contributed(crate::by_bytes::Contribution::RedisClients);
        self.gauge(
            "dd_redis_clients",
            "Connected Redis clients",
            clients.map(|clients| ([], clients)),
        );
        let ends = store
            .inner
            .contributed(crate::by_bytes::Contribution::RedisCertificateEnds);
        self.gauge(
            "dd_redis_certificate_expiry_timestamp_seconds",
            "Expiry time of the Redis server's certificate",
            ends.filter(|ends| *ends > 0).map(|ends| ([], ends)),
        );
    }

    fn redis_commands(&mut self, store: &Store) {
        let Some(server) = store.inner.redis_stats() else {
            return;
        };
        let (counts, details) = (server.counts(), server.details());
        let (commands, errors) = (details.commands.iter(), details.errors.iter());
        self.counter(
            "dd_redis_commands",
            "Redis commands that have run",
            commands
                .clone()
                .map(|(name, calls, _)| ([("command", *name)], *calls)),
        );
        self.counter(
            "dd_redis_command_seconds",
            "Time spent running Redis commands",
            commands.map(|(name, _, time)| ([("command", *name)], time.as_secs_f64())),
        );
        self.counter(
            "dd_redis_slow_commands",
            "Redis commands that were slow enough for the slow log",
            [([], details.slow_commands)],
        );
        self.counter(
            "dd_redis_errors",
            "Error replies to Redis clients",
            errors.map(|(code, count)| ([("code", &**code)], *count)),
        );
        let uncoordinated = details.uncoordinated.iter();
        self.counter(
            "dd_redis_uncoordinated_commands",
            "Pops, WATCH and lock-like writes on the ordinary port of a cluster with a primary",
            uncoordinated.map(|(kind, count)| ([("kind", *kind)], *count)),
        );
        self.counter(
            "dd_redis_lookups",
            "Key lookups by Redis commands that read",
            [
                ([("result", "hit")], counts.hits),
                ([("result", "miss")], counts.misses),
            ],
        );
    }

    fn servers(&mut self, store: &Store) {
        let mut metrics = Vec::new();
        for reporter in store.inner.diagnostics.reporters() {
            reporter.metrics(&mut metrics);
        }
        // Of two servers of one kind, the later one counts, as for their other metrics.
        let by_name: BTreeMap<_, _> = metrics.into_iter().map(|it| (it.name, it)).collect();
        for metric in by_name.into_values() {
            let kind = match metric.is_counter {
                true => MetricType::Counter,
                false => MetricType::Gauge,
            };
            self.family(metric.name, metric.help, kind, [([], metric.value)]);
        }
    }

    fn backups(&mut self, store: &Store) {
        let last = *store.inner.diagnostics.last_backup.lock();
        let last = last.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
        self.gauge(
            "dd_last_backup_timestamp_seconds",
            "Last time at which this process completed a backup",
            last.map(|since| ([], since.as_secs())),
        );
    }

    fn roles(&mut self, status: &StoreStatus) {
        let roles = || status.roles.iter();
        self.gauge(
            "dd_role_leader",
            "1 for the node that leads a role",
            roles().filter_map(|role| {
                let node = role.leader.as_ref()?.as_str();
                Some(([("role", role.name.as_str()), ("node", node)], 1_u64))
            }),
        );
        self.gauge(
            "dd_role_term",
            "Number of a role's term, which increases with each new leader",
            roles().map(|role| ([("role", role.name.as_str())], role.term)),
        );
    }

    fn primary(&mut self, status: &StoreStatus) {
        let Some(port) = &status.primary else {
            return;
        };
        let primary = port.confirmed_primary();
        let is_local = primary.is_some_and(|(node, _)| *node == status.replica.node);
        self.gauge(
            "dd_is_primary",
            "1 while this node is the primary",
            [([], i64::from(is_local))],
        );
        self.gauge(
            "dd_primary_term",
            "Number of the primary's term, which increases with each failover",
            primary.map(|(_, term)| ([], *term)),
        );
        self.histogram(
            "dd_primary_fence_duration_seconds",
            "Durations of the exchanges with a majority that this node has completed as the primary",
            Some(&port.fence_times),
        );
        self.gauge(
            "dd_primary_fence_seconds",
            "Duration of the primary's latest exchange with a majority, which each reply waits for",
            port.fence_time.map(|time| ([], time.as_secs_f64())),
        );
    }
}

/// Returns the peers that are current members. Metrics for other peers are no longer reported.
fn members_among(status: &StoreStatus) -> impl Iterator<Item = &PeerStatus> {
    let peers = status.replica.peers.iter();
    peers.filter(|peer| {
        let member = status.member(&peer.node);
        member.is_some_and(|member| member.state.is_member())
    })
}

fn of(peer: &PeerStatus) -> Labels<'_, 1> {
    [("peer", peer.node.as_str())]
}

fn named(region: &RegionStatus) -> Labels<'_, 1> {
    [("region", region.region.as_str())]
}

fn since_epoch(time: SystemTime) -> f64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_secs_f64()
}
