//! The status of a store.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use dd_gossip::{
    ClusterId, Damage, FedReader, Member, MemberState, NodeId, PeerStatus, RegionStatus, Replica,
    Status, TombstonesAwaited, TransportStats, View,
};

use crate::cluster::certificate::CertificateState;
use crate::store::disk::DiskStatus;
use crate::store::key_text::key_text;
use crate::store::member_log::MemberEvent;
use crate::store::memory::resident;
use crate::store::profile::NodeProfile;
use crate::store::quorum::BarrierCounts;
use crate::store::shared::{Inner, MAX_CONFLICTS};
use crate::wall_clock::wall;

/// A region that still lacks a write after so long is late. Less may be due to a member there that was asked and has just started.
const LATE: Duration = Duration::from_secs(60);

/// Beginnings of keys that are counted, at most.
const MAX_PREFIXES: usize = 32;

/// That a store threw its replica away and caught up with its peers, because it was damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// When.
    pub at: SystemTime,
    /// The damage.
    pub damage: Damage,
    /// Events of this process that no peer was known to have. They may be lost, and are after the process was [set
    /// back](Damage::SetBack). So may events of others that had come here and nowhere else, if their maker is gone.
    pub unshared: u64,
}

/// How a store is doing.
///
/// For serde it is what the status page gives at `/status.json`, with names that stay; fields may be added. Neither keys nor
/// certificates, nor values of the store, are in it; names of keys are, under `conflicts`. Times are in milliseconds, those
/// that end in `_ms` and are no length since 1970.
///
/// | field | is |
/// | --- | --- |
/// | `node`, `cluster`, `replica` | this node, its cluster, and the id under which it writes |
/// | `agreement` | `equal`, `behind` or `diverged`: [`Agreement`] |
/// | `role`, `source`, `readers` | `member` or `reader`; the node that feeds a reader, null without one; the readers that this node feeds |
/// | `all_readers` | `node`, `address` and `source` of each reader of the cluster. A reader knows only those behind it |
/// | `diverged` | `node` and `since_ms` of each peer that showed another state |
/// | `problems` | what is wrong, the most urgent first: `kind`, `severity` (`critical`, `warning` or `note`), `node`, `since_ms`, `text`, `remedy` and `command`, as a [`Problem`](crate::Problem) has them |
/// | `member_events` | the last changes of members, the latest first: `node`, `state`, `at_ms` |
/// | `members` | of each node `node`, `self`, `address`, `region`, `state`, `generation` (a text), `started_ms`, `connected`, `replica`, `round_trip_ms`, `skew_ms`, and how many events it lacks (`behind`, 0 where that is [not known](StoreStatus::lacking)) or has beyond this one (`ahead`); and of its [profile](NodeProfile) `version`, `memory_bytes`, `redis_clients`, `history_since_ms` and `disk_fails`, null where it is not known |
/// | `regions` | of each other region `region`, how many `members` it has and how many of them are `up`, the lag of writes (`lag_ms`), whether that is `late`, the member that feeds this node (`source`), null if none does, and the member of this region through which its changes come (`gateway`) |
/// | `keys`, `events`, `writers` | how many there are, or were |
/// | `values` | how many there are under all keys: [`StoreStatus::values`] |
/// | `prefixes` | `prefix` and number of `keys` of the first 32 beginnings that several keys have in common, such as `cart/` |
/// | `expected_nodes` | how many nodes the cluster should have, null if that was not said |
/// | `alone_since_ms` | since when no other node is up, null if one is; a reader has had nothing new since then |
/// | `standstill` | the last time in which this process stood still: `ended_ms`, and how long it `lasted_ms`; null for never |
/// | `context`, `fingerprint` | hashes of what was seen and of what is held, as hexadecimal texts |
/// | `caught_up`, `votes` | whether the first catch-up is done, and whether the node counts in reads |
/// | `syncing`, `syncs_started` | whether a long sync is applied only in part, and how often that began |
/// | `subscriptions`, `subscriptions_behind`, `conflicts`, `refusals`, `refusal_count`, `repairs` | as the fields of these names |
/// | `version`, `memory_bytes` | of this process; the latter null where the system does not say |
/// | `memory_in_use_bytes`, `memory_limit_bytes` | how much of its memory this process uses, and how much it [may](crate::StoreConfig::max_memory) use, null without a limit |
/// | `out_of_memory` | members that have none left |
/// | `barriers` | of those that have ended how many were `reached` and `missed`, and how long all waited (`waited_ms`) |
/// | `records` | tombstones: `kept`, `awaited` by node, `awaited_of_counters`, `forgotten` |
/// | `traffic`, `transport`, `sessions`, `frames_refused`, `scrubs`, `sealed` | counts since the start |
/// | `disk` | how many events are not on disk (`behind`), `bytes`, how many bytes are free and how many have to be (`free_bytes`, `needed_bytes`), the last `error`, and `written_ms`; null without a folder |
/// | `certificate`, `certificate_until_ms` | `valid`, `ends soon` or `over`, and until when; null without one |
///
/// ```
/// # fn example(store: dd_extension::Store) -> Result<(), Box<dyn std::error::Error>> {
/// println!("{}", serde_json::to_string_pretty(&store.status()?)?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replica: keys, context, peers, counts.
    pub replica: Status,
    /// Whether this node is a [reader](crate::Cluster::read).
    pub is_reader: bool,
    /// All nodes that are known, this one included, in the order of their names: members, and for a while
    /// those that left or were removed. A reader knows itself, its source, and as `down` the nodes that it asks to be one.
    pub members: Vec<Member>,
    /// How many nodes the cluster should have, as `ClusterConfig::nodes` says it.
    pub expected_nodes: Option<usize>,
    /// Since when no other node is up. A reader has had nothing new since then.
    pub alone_since: Option<SystemTime>,
    /// The last time in which this process stood still, as a machine that is suspended does: its end, and how long it was.
    pub standstill: Option<(SystemTime, Duration)>,
    /// The first beginnings that several keys have in common, such as `cart/`, each with the number of its keys.
    pub prefixes: Vec<(String, usize)>,
    /// The last changes of other members' states, as this node saw them since its start, the latest at the end.
    pub member_events: Vec<MemberEvent>,
    /// All readers that are known, as [`Cluster::readers`](crate::Cluster::readers) has them.
    pub all_readers: Vec<FedReader>,
    /// The other regions, if this node is in one.
    pub regions: Vec<RegionStatus>,
    /// Version, memory, clients and history of each node that [tells](crate::Store::tell_profile) them, and of this one.
    pub profiles: BTreeMap<NodeId, NodeProfile>,
    /// The transport.
    pub transport: TransportStats,
    /// Subscriptions that are alive.
    pub subscriptions: usize,
    /// Subscriptions whose service has not yet asked for the latest changes.
    pub subscriptions_behind: usize,
    /// Keys that hold values of more than one type, 1024 of them at most: as of the moment of a write here. Of what
    /// comes in where so many keys change that they are not told apart, as in a large catch-up, only those that change
    /// again.
    pub conflicts: Vec<String>,
    /// The last refusals, each with its reason: by the transport before there was a connection, or by the replica for a
    /// frame. The name of a node, or an address where no name was known yet. That two processes run under one name
    /// stands here too.
    pub refusals: Vec<(String, String)>,
    /// When each of them was.
    pub refused_at: Vec<SystemTime>,
    /// How many refusals there were since the start. The same one again counts once, and a node that did not answer refused nobody.
    pub refusal_count: u64,
    /// How waiting for other nodes went.
    pub barriers: BarrierCounts,
    /// Bytes of memory that the process has, where the system says.
    pub memory: Option<u64>,
    /// Bytes of memory in use, as [`MaxMemory`](crate::MaxMemory) counts them. Without a limit the same as `memory`.
    pub memory_in_use: Option<u64>,
    /// How many bytes it may use.
    pub memory_limit: Option<u64>,
    /// Members that have no memory left: until they have, no node takes updates.
    pub out_of_memory: Vec<NodeId>,
    /// Since when each of them has none left, as far as this node knows.
    pub out_of_memory_since: BTreeMap<NodeId, SystemTime>,
    /// The disk, if the node has a folder.
    pub disk: Option<DiskStatus>,
    /// How long a packet to a connected peer and back takes, where the transport knows.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// Why tombstones are still kept.
    pub records_awaited: TombstonesAwaited,
    /// Peers that showed another state after the same events, each with when that was found first.
    /// That this was so stays here until the process ends.
    pub diverged: BTreeMap<NodeId, SystemTime>,
    /// That this store found its replica damaged and made it anew: the latest such times.
    pub repairs: Vec<Repair>,
    /// Until when the certificate of this node is valid, over QUIC: see
    /// [`Cluster::valid_until`](crate::Cluster::valid_until).
    pub valid_until: Option<SystemTime>,
    /// How near that is, as the log warns of it. `None` where there is no certificate.
    pub certificate: Option<CertificateState>,
}

/// Whether nodes agree, as far as one of them knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Agreement {
    /// All connected members have the events that this node has, and no others; those that are away
    /// had when they were last heard. Members of other regions may get them a moment later: see
    /// [`StoreStatus::regions`].
    Equal,
    /// Something is missing here or at a member, or this node has not caught up since its start.
    Behind,
    /// A peer had seen the same events and held another state. That is a fault in somebody's memory,
    /// and nothing that goes away.
    Diverged,
}

impl fmt::Display for Agreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Equal => "equal",
            Self::Behind => "behind",
            Self::Diverged => "diverged",
        })
    }
}

impl StoreStatus {
    /// How many values there are under all keys, each element of a set and field of a map by itself, and a counter once
    /// for each node that counted in it: what memory grows with.
    pub fn values(&self) -> usize {
        let replica = &self.replica;
        replica.events_indexed.saturating_sub(replica.records)
    }

    pub(crate) fn of(store: &Inner) -> Self {
        let known = store.conflicts.lock();
        let replica = store.replica.read();
        let mut conflicts = known.clone();
        drop(known);
        conflicts.extend(replica.untold_with_several_shapes().cloned());
        let still = conflicts
            .iter()
            .filter(|key| replica.has_several_shapes(key));
        let conflicts = still
            .take(MAX_CONFLICTS)
            .map(|key| key_text(key).into_owned())
            .collect();
        let records_awaited = replica.tombstones_awaited(store.now());
        let disk = DiskStatus::of(store, &replica);
        let profiles = NodeProfile::all(store, &replica);
        let out_of_memory = replica.out_of_memory().cloned().collect();
        let (cluster, is_reader) = (replica.cluster().clone(), replica.is_reader());
        let mut regions = replica.regions(store.now());
        // All have left, or were removed.
        regions.retain(|region| region.members > 0);
        drop(replica);
        let now = SystemTime::now();
        let certificate = store.certificate.lock();
        let ends = certificate
            .as_ref()
            .map(|valid| (valid.until, valid.state(now)));
        drop(certificate);
        let (valid_until, certificate) = ends.unzip();
        let view = store.look(Replica::freeze, View::clone);
        let prefixes = view.values(wall()).prefixes(MAX_PREFIXES).into_iter();
        let prefixes = prefixes.map(|(prefix, keys)| (key_text(&prefix).into_owned(), keys));
        let log = store.member_log.lock();
        let (alone_since, member_events) = (log.alone_since(), log.events());
        drop(log);
        let refusals = store.refusals.lock().iter().cloned().unzip();
        let (refusals, refused_at): (Vec<_>, Vec<_>) = refusals;
        Self {
            cluster,
            is_reader,
            replica: store.replica.write().status(),
            members: store.members.lock().clone(),
            expected_nodes: store.expected_nodes,
            alone_since,
            standstill: *store.standstill.lock(),
            prefixes: prefixes.collect(),
            member_events,
            all_readers: store.readers.lock().clone(),
            regions,
            profiles,
            transport: *store.transport_stats.lock(),
            subscriptions: store.subscribers.len(),
            subscriptions_behind: store.subscribers.behind(),
            conflicts,
            refusals,
            refused_at,
            memory: resident(),
            memory_in_use: store.memory.in_use(),
            memory_limit: store.memory.limit(),
            out_of_memory,
            out_of_memory_since: store.memory.out_since(),
            refusal_count: store.refusal_count.load(Ordering::Relaxed),
            barriers: *store.barriers.lock(),
            round_trips: store.round_trips.lock().clone(),
            records_awaited,
            diverged: store.diverged.lock().clone(),
            repairs: store.repairs.lock().iter().copied().collect(),
            valid_until,
            certificate,
            disk,
        }
    }

    /// The member of a name.
    pub fn member(&self, node: &NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == *node)
    }

    /// Since when a member is in its state, if that began while this node ran.
    pub fn state_since(&self, node: &NodeId) -> Option<SystemTime> {
        let mut events = self.member_events.iter().rev();
        let last = events.find(|event| event.node == *node);
        last.map(|event| event.at)
    }

    /// The node that feeds this reader. `None` while it looks for one, and on a member.
    pub fn source(&self) -> Option<&NodeId> {
        let mut others = self.members.iter().filter(|_| self.is_reader);
        let is_source =
            |other: &&Member| other.node != self.replica.node && other.state == MemberState::Up;
        others.find(is_source).map(|source| &source.node)
    }

    /// The readers that this node feeds.
    pub fn readers(&self) -> impl Iterator<Item = &NodeId> {
        // Nodes end their connections with all others that are no members.
        let is_reader = move |peer: &&PeerStatus| {
            let member = self.member(&peer.node);
            peer.up && member.is_none_or(|member| !member.state.is_member())
        };
        let peers = self.replica.peers.iter().filter(is_reader);
        peers.map(|peer| &peer.node)
    }

    /// How many of the events seen here a peer lacks, as far as that is known. `None` for a connected member of another region:
    /// contexts are compared with it now and then, so [`PeerStatus::unconfirmed`] counts events that it has got since.
    pub fn lacking(&self, peer: &PeerStatus) -> Option<u64> {
        let region = self.member(&peer.node).map(|member| &member.region);
        let is_there = |other: &RegionStatus| region == Some(&Some(other.region.clone()));
        let is_known = !peer.up || peer.unconfirmed == 0 || !self.regions.iter().any(is_there);
        is_known.then_some(peer.unconfirmed)
    }

    /// Whether nodes agree, as far as this one knows. Those that left or were removed have no say.
    pub fn agreement(&self) -> Agreement {
        let replica = &self.replica;
        let counts = |peer: &&PeerStatus| {
            let member = self.member(&peer.node);
            member.is_some_and(|member| member.state.is_member())
        };
        let mut peers = replica.peers.iter().filter(counts);
        let lacks = peers.any(|peer| self.lacking(peer).unwrap_or(0) + peer.ahead > 0);
        let is_late = self.regions.iter().any(is_late);
        if !self.diverged.is_empty() {
            Agreement::Diverged
        } else if lacks || is_late || !replica.caught_up {
            Agreement::Behind
        } else {
            Agreement::Equal
        }
    }
}

/// Whether members of a region are connected, and none of them has had the latest writes for long.
pub(crate) fn is_late(region: &RegionStatus) -> bool {
    region.up > 0 && region.lag.is_some_and(|lag| lag >= LATE)
}
