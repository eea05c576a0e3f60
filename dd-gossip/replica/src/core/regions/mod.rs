//! Multi-region replication: each change crosses between two regions once, then spreads locally.
//!
//! Members of a region push their own events to each other. For each remote region, one local
//! member acts as *gateway*. A member of the remote region, the *source*, pushes that whole
//! region's events to the gateway, which forwards them along with its own.
//!
//! The gateway is derived from the names of the running members, so no election is needed. If two
//! members both act as gateway, events arrive twice. If none delivers, members still learn the IDs of
//! the events, and [one of them takes over](stalls).
//!
//! Members of different regions stay connected for quorums, sealing and membership. They compare
//! contexts for tombstone collection and clocks, but don't request missing events from each other.
//! Otherwise every member would fetch its backlog over the long-distance link when a region
//! reconnects.
//!
//! A node without a region treats all peers as local and is local to them, as in a cluster without
//! regions.

mod stalls;

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::{Context, ReplicaId, holds};
use dd_gossip_sync::PushOrigins;
use dd_gossip_types::rng::mix;
use dd_gossip_types::{NodeId, Region, Time};
use dd_membership::Member;

use self::stalls::Awaited;
pub(crate) use self::stalls::step as stall_step;
use crate::config::Config;
use crate::core::Core;
use crate::core::catch_up::Startup;
use crate::core::incoming_sync::SMALL_BACKLOG;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, PushScope};
use crate::core::peers::Peers;
use crate::core::read_replicas::Role;

/// Delay before choosing which remote members to replicate from, so that peers that connect or
/// disconnect together are handled in one batch.
const SOURCE_SELECTION_DELAY: Duration = Duration::from_millis(50);

/// Age at which an event is assumed to have reached the members of a remote region, provided that
/// they stayed connected and up to date. Remote members rarely report their contexts. A wrong
/// assumption costs a reconciliation.
pub(crate) const REMOTE_PROPAGATION_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub(crate) struct Regions {
    /// This node's region.
    own: Option<Region>,
    /// The region of each node, keyed by the node half of a replica id ([`NodeId::incarnation`]).
    /// Includes nodes that left recently.
    of_nodes: BTreeMap<u64, Region>,
    /// Our view of the remote regions.
    others: BTreeMap<Region, RemoteRegion>,
    /// Whether this node is the gateway for the first remote region that has a responsive member.
    /// Only that gateway fetches large backlogs.
    is_first: bool,
    /// When the region timer fires next.
    next_check: Time,
    /// When we last compared contexts with a remote member.
    crossed_at: Time,
    /// When the first wait for a gateway may be over.
    stall_check: Option<Time>,
    /// Whether we tell our region that a long transfer is arriving from another one.
    receives_backlog: bool,
}

/// The state of a remote region.
#[derive(Clone, Debug, Default)]
struct RemoteRegion {
    /// The local member that forwards the region's events. `before` is the number of members that
    /// rank ahead of this node for that role.
    gateway: Option<NodeId>,
    before: u32,
    /// If we are its gateway or a backup: the remote member that pushes to us, and when we
    /// chose it.
    source: Option<(NodeId, Time)>,
    /// The pending request for a remote member to confirm that it has our writes.
    request: Option<LagRequest>,
    /// How long the region took to confirm our writes the last time that we asked.
    took: Option<Duration>,
    /// The time since which the region has been confirming our writes without a long delay.
    current_since: Option<Time>,
    /// An event that the region has, and that we may still lack.
    awaited: Option<Awaited>,
    /// Since when we act as a backup gateway, because the gateway has [stalled](stalls).
    backup_since: Option<Time>,
}

#[derive(Clone, Debug)]
struct LagRequest {
    /// The peer that was asked and the request number, or `None` if no member is connected.
    asked: Option<(NodeId, u64)>,
    at: Time,
    /// When the first request since the last response was sent.
    since: Time,
}

/// The status of a remote region, as seen from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegionStatus {
    /// The region's name.
    pub region: Region,
    /// The number of members in the region.
    pub members: usize,
    /// The number of members that are connected and responsive.
    pub up: usize,
    /// The time for a local write to reach a member of the region and be confirmed, or the time
    /// spent waiting for a confirmation if that is longer. `None` before the first measurement
    /// starts.
    pub lag: Option<Duration>,
    /// The local member that this node considers the gateway for the region.
    pub gateway: Option<NodeId>,
    /// The remote member that pushes to this node, if this node is the gateway or a backup.
    pub source: Option<NodeId>,
}

/// Returns the rank of `node` as a gateway for `region`. The highest wins.
fn gateway_rank(node: &NodeId, region: &Region) -> u64 {
    mix(node.hashed() ^ region.hashed())
}

impl Regions {
    /// Returns whether the remote `peer` can be assumed to have the events that we received
    /// [`REMOTE_PROPAGATION_DELAY`] ago, because it and its region have been up to date since then.
    pub(crate) fn is_current(&self, now: Time, peer: &Peer) -> bool {
        let region = peer.region.as_ref();
        let region = region.and_then(|region| self.others.get(region)?.current_since);
        let process = peer.process.as_ref().map(|process| process.since);
        let is_long = |since: Time| now.since(since) >= REMOTE_PROPAGATION_DELAY;
        // Remote members rarely report their contexts, so tombstones would pile up otherwise.
        region.is_some_and(is_long)
            && process.is_some_and(is_long)
            && holds!("tombstones-skip-remote-region-contexts")
    }

    /// Returns true if this node is in a region.
    pub(crate) fn has_region(&self) -> bool {
        self.own.is_some()
    }

    /// Returns whether we are the gateway for the region of `node`, and `node` is the member that
    /// pushes that region's events to us.
    pub(crate) fn is_gateway_for(&self, node: &NodeId) -> bool {
        let others = self.others.values();
        let mut sources = others.filter_map(|other| other.source.as_ref());
        sources.any(|(source, _)| source == node)
    }

    /// Returns whether we should fetch the events in `theirs` that we are missing from the remote
    /// member `node`. Only the gateway that replicates from `node` does so.
    ///
    /// Every remote member has the events of all regions. When our region reconnects, only the
    /// gateway for the first remote region fetches a large backlog, and the other local members get
    /// it from that gateway.
    pub(crate) fn should_fetch(&self, node: &NodeId, theirs: &Context, here: &Context) -> bool {
        let missing = || theirs.difference(here).len();
        // Only one gateway fetches a large backlog. Otherwise each would fetch the events of all
        // regions.
        let is_first = self.is_first || !holds!("one-gateway-fetches-backlog");
        self.is_gateway_for(node) && (is_first || missing() <= SMALL_BACKLOG)
    }

    /// Makes the region timer fire no later than `at`.
    pub(crate) fn check_by(&mut self, at: Time) {
        self.next_check = self.next_check.min(at);
    }

    /// Schedules choosing the remote members to replicate from. The delay batches peers that
    /// connect or disconnect together.
    pub(crate) fn choose_sources_soon(&mut self, now: Time) {
        self.check_by(now + SOURCE_SELECTION_DELAY);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let next = self
            .stall_check
            .map_or(self.next_check, |at| at.min(self.next_check));
        self.has_region().then_some(next)
    }

    /// Updates each peer's region from the member list.
    pub(crate) fn handle_members(
        &mut self,
        now: Time,
        members: &[Member],
        config: &Config,
        role: Role,
        peers: &mut Peers,
    ) {
        let members: BTreeMap<&NodeId, &Member> = members.iter().map(|of| (&of.node, of)).collect();
        let region = |node: &NodeId| members.get(node).and_then(|member| member.region.clone());
        // A read replica follows its source regardless of region.
        let own = region(&config.node).filter(|_| !role.is_reader());
        let in_remote_region =
            |region: &Option<Region>| own.is_some() && region.is_some() && *region != own;
        let mut previous = std::mem::take(&mut self.others);
        for member in members.values().filter(|member| member.state.is_member()) {
            if let Some(region) = member
                .region
                .clone()
                .filter(|of| in_remote_region(&Some(of.clone())))
            {
                let other = previous.remove(&region).unwrap_or_default();
                // This runs once for each member of a region, so don't overwrite the entry made for
                // its first member.
                self.others.entry(region).or_insert(other);
            }
        }
        let of_nodes = members.keys();
        let of_nodes = of_nodes.filter_map(|node| Some((node.hashed(), region(node)?)));
        self.of_nodes = of_nodes.collect();
        if own.is_none() && peers.values().all(|peer| peer.region.is_none()) {
            return;
        }
        for peer in peers.values_mut() {
            peer.region = region(&peer.node);
            peer.in_remote_region = in_remote_region(&peer.region);
            if let Some(process) = &mut peer.process {
                process.in_remote_region = peer.in_remote_region;
            }
        }
        self.own = own;
        self.choose_sources_soon(now);
    }

    /// Changes the member of `region` that pushes to us, and notifies the previous and the new one.
    fn set_source(
        &mut self,
        now: Time,
        region: &Region,
        source: Option<NodeId>,
        peers: &mut Peers,
    ) {
        let Some(other) = self.others.get_mut(region) else {
            return;
        };
        let next = source.clone().map(|node| (node, now));
        let previous = std::mem::replace(&mut other.source, next);
        let previous = previous.map(|(node, _)| node);
        for node in previous.into_iter().chain(source.clone()) {
            if let Ok(process) = peers.process_mut(&node) {
                process.features_sent = false;
                // Compare contexts, so that pushes resume from the last state that both sides had.
                process
                    .control
                    .add_if(source.as_ref() == Some(&node), ControlFrame::Digest);
            }
        }
    }

    /// Determines the remote regions for which this node is the gateway, and picks a member of each
    /// to replicate from.
    fn choose_sources(&mut self, now: Time, config: &Config, startup: &Startup, peers: &mut Peers) {
        let Some(own) = self.own.clone() else {
            return;
        };
        let runs = |peer: &&Peer| peer.member && peer.answers_probes() && !peer.is_reader();
        let running = peers.values().filter(runs);
        let running = running.filter_map(|peer| Some((peer, peer.process.as_ref()?)));
        let running: Vec<_> = running.collect();
        // Members that have just started can't be gateways, because they have nothing to forward
        // yet.
        let near = running.iter().filter(|(peer, process)| {
            peer.region.as_ref() == Some(&own) && process.outgoing.base.is_some()
        });
        let near = near.map(|(peer, _)| &peer.node);
        let here = near.chain(startup.is_caught_up().then_some(&config.node));
        let here: Vec<&NodeId> = here.collect();
        let timeout = config.timing.retry;
        let (mut changes, mut first) = (Vec::new(), None);
        for (region, other) in &mut self.others {
            let rank = |node: &NodeId| gateway_rank(node, region);
            let gateway = here.iter().copied().max_by_key(|node| rank(node)).cloned();
            other.backup_since.take_if(|_| gateway != other.gateway);
            other.gateway = gateway;
            let own = rank(&config.node);
            other.before = here.iter().filter(|node| rank(node) > own).count() as u32;
            let is_there = |peer: &Peer| peer.region.as_ref() == Some(region);
            let there = running.iter().filter(|(peer, _)| is_there(peer));
            if there.clone().next().is_some() {
                first = first.or(other.gateway.clone());
            }
            let previous = other.source.as_ref();
            let is_gateway = other.gateway.as_ref() == Some(&config.node);
            if !is_gateway && other.backup_since.is_none() {
                changes.extend(previous.map(|_| (region.clone(), None)));
                continue;
            }
            let feeds = |(node, since): &(NodeId, Time)| {
                let process = there.clone().find(|(peer, _)| peer.node == *node);
                process.is_some_and(|(_, process)| {
                    let catch_up = &process.catch_up;
                    // Our request to compare contexts did not survive a restart or a reconnection.
                    let was_asked = process.since <= *since || !holds!("restarted-source-is-asked");
                    catch_up.incoming.has_base()
                        || catch_up.is_under_way(now.before(timeout))
                        || was_asked && now < *since + timeout
                })
            };
            if previous.is_some_and(feeds) {
                continue;
            }
            // The current source is not delivering, so only pick it again if there is no
            // alternative.
            let rank = |node: &&NodeId| {
                let is_previous = previous.is_some_and(|(previous, _)| previous == *node);
                let hash = mix(node.hashed() ^ config.node.hashed());
                (!is_previous, hash)
            };
            let next = there.map(|(peer, _)| &peer.node).max_by_key(rank);
            changes.push((region.clone(), next.cloned()));
        }
        self.is_first = first.as_ref() == Some(&config.node);
        for (region, source) in changes {
            self.set_source(now, &region, source, peers);
        }
    }

    /// Returns whether `origin` is in a region for which we are the gateway.
    fn comes_from_source(&self, origin: ReplicaId) -> bool {
        let region = self.of_nodes.get(&origin.node());
        let other = region.and_then(|region| self.others.get(region));
        other.is_some_and(|other| other.source.is_some())
    }

    fn is_in_local_region(&self, origin: ReplicaId) -> bool {
        self.of_nodes.get(&origin.node()) == self.own.as_ref()
    }

    /// Schedules pushes to the peers in our region after receiving events from `from`, if we are
    /// the gateway that replicates from that node.
    pub(crate) fn schedule_forwarding(
        &self,
        now: Time,
        from: &NodeId,
        config: &Config,
        peers: &mut Peers,
    ) {
        if !self.is_gateway_for(from) {
            return;
        }
        let is_near = |peer: &&Peer| peer.region == self.own && peer.has_said_hello();
        let near = peers.values().filter(is_near);
        let near: Vec<NodeId> = near.map(|peer| peer.node.clone()).collect();
        let interval = config.timing.flush;
        for node in near {
            if let Ok(process) = peers.process_mut(&node) {
                process.push_after(now, interval);
            }
        }
    }

    /// Updates the lag of the region of `node`, which has confirmed request `number`.
    pub(crate) fn record_lag(&mut self, now: Time, node: &NodeId, number: u64, peers: &Peers) {
        let region = peers.get(node).and_then(|peer| peer.region.as_ref());
        let other = region.and_then(|region| self.others.get_mut(region));
        let Some(other) = other else { return };
        // Ignore a response to an earlier request, which says nothing about the current lag.
        let is_asked = |request: &mut LagRequest| {
            let asked = request.asked.as_ref();
            asked.is_some_and(|(asked, first)| asked == node && *first <= number)
        };
        if let Some(request) = other.request.take_if(is_asked) {
            other.took = Some(now.since(request.at));
            other.current_since.get_or_insert(now);
        }
    }
}

impl Core {
    /// Returns whether we may request any amount of missing events from `node`. Fetching from a
    /// remote region is left to the gateway, except during our initial catch-up.
    pub(crate) fn may_fetch_from(&self, node: &NodeId) -> bool {
        // Without this restriction, every member would fetch the region's backlog over the
        // long-distance link.
        !self.peers.in_remote_region(node)
            || !self.is_caught_up()
            || !holds!("only-gateway-queries-remote-region")
    }

    /// Handles the region timer: replaces stalled gateways, chooses sources, measures lag, and
    /// compares contexts with a remote member. Returns whether that comparison was due.
    ///
    /// `request` asks a peer to confirm that it has our writes, and returns the request's number.
    pub(crate) fn handle_region_timeout(
        &mut self,
        now: Time,
        request: impl FnMut(&mut Self, &NodeId) -> u64,
    ) -> bool {
        self.check_stalls(now);
        if !self.regions.has_region() || now < self.regions.next_check {
            return false;
        }
        self.regions
            .choose_sources(now, &self.config, &self.startup, &mut self.peers);
        self.announce_backlog(now);
        self.measure_lags(now, request);
        let idle = self.config.timing.exchange_idle;
        let compares = now >= self.regions.crossed_at + idle;
        if compares {
            self.regions.crossed_at = now;
            self.compare_with_random_peer(now, true, |peer, _| peer.in_remote_region);
        }
        let next = now + self.anti_entropy.wait(&mut self.rng);
        self.regions.next_check = next.min(self.regions.crossed_at + idle);
        compares
    }

    /// Asks one member of each remote region to confirm that it has our writes.
    fn measure_lags(&mut self, now: Time, mut request: impl FnMut(&mut Self, &NodeId) -> u64) {
        let timeout = self.config.timing.exchange_idle;
        let regions: Vec<Region> = self.regions.others.keys().cloned().collect();
        for region in regions {
            let there = self.peers.values().filter(|peer| {
                peer.region.as_ref() == Some(&region) && peer.has_said_hello() && !peer.is_reader()
            });
            let there: Vec<NodeId> = there.map(|peer| peer.node.clone()).collect();
            let Some(other) = self.regions.others.get_mut(&region) else {
                continue;
            };
            let waits = |open: &LagRequest| {
                let asked = open.asked.as_ref();
                asked.is_some_and(|(node, _)| there.contains(node)) && now < open.at + timeout
            };
            let previous = other.request.as_ref();
            if previous.is_some_and(waits) {
                continue;
            }
            let since = previous.map_or(now, |previous| previous.since);
            if now.since(since) >= REMOTE_PROPAGATION_DELAY {
                other.current_since = None;
            }
            let node = there.get(self.rng.below(there.len())).cloned();
            let asked = node.map(|node| {
                let number = request(self, &node);
                (node, number)
            });
            if let Some(other) = self.regions.others.get_mut(&region) {
                other.request = Some(LagRequest {
                    asked,
                    at: now,
                    since,
                });
            }
        }
    }

    /// Returns which events the next push to `node` should carry, and how many. Returns `None` if
    /// there is no earlier sync to build on, or the peer takes no pushes.
    pub(crate) fn events_to_push(&self, now: Time, node: &NodeId) -> Option<(PushOrigins, u64)> {
        let (own, context) = (self.config.replica, self.keys.context());
        let process = self.peers.get(node)?.process.as_ref()?;
        let base = process.outgoing.base.as_ref()?;
        let scope = process.push_scope();
        let forwards_to = scope == PushScope::Own && self.forwards_to(now, node);
        match scope {
            PushScope::Nothing => None,
            PushScope::Own if !forwards_to => {
                let news = context.max(own).saturating_sub(base.max(own));
                Some((PushOrigins::Own(own), news))
            }
            _ if base == context => Some((PushOrigins::All, 0)),
            // Count at least one, because the contexts may differ only in seals (entries for ended
            // incarnations), which are not events.
            PushScope::All => Some((PushOrigins::All, context.difference(base).len().max(1))),
            PushScope::Own | PushScope::Region => {
                let news = context.difference(base);
                let is_brought = |origin: ReplicaId| match scope {
                    PushScope::Own => origin == own || self.regions.comes_from_source(origin),
                    _ => origin == own || self.regions.is_in_local_region(origin),
                };
                let brought = news.iter().filter(|(origin, _)| is_brought(*origin));
                let (origins, lens): (Vec<ReplicaId>, Vec<u64>) =
                    brought.map(|(origin, seqs)| (origin, seqs.len())).unzip();
                let is_own = origins.iter().all(|origin| *origin == own);
                let origins = match is_own {
                    true => PushOrigins::Own(own),
                    false => PushOrigins::Some(origins),
                };
                Some((origins, lens.into_iter().sum()))
            }
        }
    }

    /// Returns whether we forward events from other regions to `node`, a peer in our region.
    ///
    /// A gateway does not forward while it is catching up, because peers could then expose an
    /// effect before its cause. In the meantime, peers only learn the IDs of the new events.
    fn forwards_to(&self, now: Time, node: &NodeId) -> bool {
        let mut others = self.regions.others.values();
        let is_gateway = others.any(|other| other.source.is_some());
        let region = self.peers.get(node).and_then(|peer| peer.region.as_ref());
        is_gateway && region == self.regions.own.as_ref() && self.may_feed(now)
    }

    /// Implements [`Replica::regions`](crate::Replica::regions).
    pub(crate) fn regions(&self, now: Time) -> Vec<RegionStatus> {
        let status = |(region, other): (&Region, &RemoteRegion)| {
            let is_there = |peer: &&Peer| peer.region.as_ref() == Some(region);
            let there = self.peers.values().filter(is_there);
            let is_up = |peer: &&Peer| peer.has_said_hello() && peer.answers_probes();
            let up = there.clone().filter(is_up).count();
            let waits = other.request.as_ref();
            let waits = waits.map(|request| now.since(request.since));
            RegionStatus {
                region: region.clone(),
                members: there.filter(|peer| peer.member).count(),
                up,
                lag: waits.max(other.took),
                gateway: other.gateway.clone(),
                source: other.source.as_ref().map(|(node, _)| node.clone()),
            }
        };
        self.regions.others.iter().map(status).collect()
    }
}
