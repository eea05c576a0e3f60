//! Routes around a gateway or a source that has stopped delivering.
//!
//! A gateway that has only lost its links to another region still answers probes, so it keeps its
//! role. Majority calls then wait for events that nobody fetches. Each member therefore watches for
//! events of that region which it lacks. It learns of them when a remote member reports its context or
//! asks for a confirmation, or when a push depends on them.
//!
//! If none of the region's events arrives for a moment, the gateway changes its source to the member
//! that has been heard, or else to the next. Any other member becomes a *backup gateway* a little later, by rank. It steps
//! down once a member of higher rank delivers again.
//!
//! A backlog must still cross only once, but its receiver forwards nothing until the end. A gateway
//! therefore announces a long transfer with [`RECEIVES_BACKLOG`], and the others wait for it. After a
//! partition, they also give it time to reconnect before they fetch much.

use std::time::Duration;

use crdt_core::{Dot, holds};
use dd_gossip_sync::wire::frame::SyncKind;
use dd_gossip_types::{NodeId, Region, Time};

use super::{Regions, RemoteRegion, gateway_rank};
use crate::config::{Config, Timing};
use crate::core::Core;
use crate::core::incoming_sync::SMALL_BACKLOG;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, Process, RECEIVES_BACKLOG};

/// Number of steps in [`Timing::hold`]. A step is about a round trip between regions, and the first
/// ranks take over before a buffered push is given up.
const STEPS_PER_HOLD: u32 = 4;
/// Number of steps for which a gateway waits for its source.
const SOURCE_STEPS: u32 = 2;
/// Number of pushes on an event's way: to the source, to the gateway and to us.
const HOPS: u32 = 3;
/// Number of cross-region comparison intervals for which we wait for an event while others arrive,
/// for a gateway to reconnect after a partition, and for the next frame of a backlog.
const OVERDUE_INTERVALS: u32 = 2;

/// An event that should arrive through a gateway.
#[derive(Clone, Debug)]
pub(super) struct Awaited {
    event: Dot,
    /// A member of the region that has the event, and can reach us.
    holder: Option<NodeId>,
    since: Time,
    /// When a push last brought any event of the region, or `since`.
    progress_at: Time,
    /// Whether a backlog was arriving at the last check. Its receiver needs time to forward it.
    follows_backlog: bool,
}

impl RemoteRegion {
    /// Returns when we stop waiting for the awaited event.
    fn deadline(&self, config: &Config) -> Option<Time> {
        let (awaited, timing) = (self.awaited.as_ref()?, config.timing);
        // The first ranks may not be waiting for anything, so the last must not take much longer.
        let turn = match self.backup_since {
            Some(_) => 0,
            None => self.before.checked_ilog2().map_or(0, |it| it + 1),
        };
        let patience = step(timing) * (SOURCE_STEPS + turn) + timing.flush * HOPS;
        let overdue = awaited.since + overdue_time(timing);
        Some(awaited.progress_at.min(overdue) + patience)
    }
}

fn step(timing: Timing) -> Duration {
    timing.hold / STEPS_PER_HOLD
}

fn overdue_time(timing: Timing) -> Duration {
    timing.exchange_idle * OVERDUE_INTERVALS
}

impl Process {
    /// Returns true if a sync from the peer is in progress, or a push that has taken over a step.
    fn sends_backlog(&self, now: Time, timing: Timing) -> bool {
        let incoming = &self.catch_up.incoming;
        let Some((began, last)) = incoming.began().zip(incoming.last_frame_at()) else {
            return false;
        };
        let is_long = incoming.under_way() != Some(SyncKind::Push) || last >= began + step(timing);
        is_long && now < last + overdue_time(timing)
    }
}

impl Regions {
    pub(crate) fn receives_backlog(&self) -> bool {
        self.receives_backlog
    }
}

impl Core {
    /// Records that a push from `node` has brought `events`.
    pub(crate) fn record_pushed(&mut self, now: Time, node: &NodeId, events: &[Dot]) {
        let Regions {
            of_nodes, others, ..
        } = &mut self.regions;
        if others.is_empty() {
            return;
        }
        for events in events.chunk_by(|a, b| a.replica == b.replica) {
            let region = of_nodes.get(&events[0].replica.node());
            let Some((region, other)) = region.and_then(|it| Some((it, others.get_mut(it)?)))
            else {
                continue;
            };
            if let Some(awaited) = &mut other.awaited {
                awaited.progress_at = now;
            }
            // Until its broken connection times out, the gateway forwards what it gets from others.
            other.backup_since.take_if(|since| {
                now >= *since + self.config.timing.retry
                    && !self.peers.in_remote_region(node)
                    && gateway_rank(node, region) > gateway_rank(&self.config.node, region)
            });
        }
    }

    /// Starts to wait for the events that we lack and `node` has, if that is in another region.
    pub(crate) fn await_remote_events(&mut self, now: Time, node: &NodeId) {
        if let Some(peer) = self.peers.get(node).filter(|peer| peer.in_remote_region)
            && let Some(region) = &peer.region
            && !self.is_awaiting(region)
            && let Some(event) = self.first_missing(peer)
        {
            self.await_event(now, &region.clone(), event, Some(node.clone()));
        }
    }

    /// Updates the waits and our announcement, after a data frame from `node`.
    pub(crate) fn watch_gateways(&mut self, now: Time, node: &NodeId) {
        let Some(process) = self.peers.process(node) else {
            return;
        };
        let mut causes = Vec::new();
        if let Some(push) = process.catch_up.incoming.newest_buffered() {
            let (missing, brought) = (push.context.without(self.keys.context()), push.brings());
            let missing = missing.filter(|(origin, ..)| brought.max(*origin) == 0);
            causes.extend(missing.map(|(origin, first, _)| Dot::new(origin, first)));
        }
        if process.in_remote_region
            && process.sends_backlog(now, self.config.timing) != self.regions.receives_backlog
        {
            self.announce_backlog(now);
        }
        for event in causes {
            if let Some(region) = self.regions.of_nodes.get(&event.replica.node())
                && !self.is_awaiting(region)
            {
                self.await_event(now, &region.clone(), event, None);
            }
        }
    }

    /// Tells our region whether a long transfer is arriving from another one, if that has changed.
    pub(super) fn announce_backlog(&mut self, now: Time) {
        let mut remote = self.peers.processes().filter(|it| it.in_remote_region);
        let receives = remote.any(|it| it.sends_backlog(now, self.config.timing));
        drop(remote);
        if std::mem::replace(&mut self.regions.receives_backlog, receives) != receives {
            for process in self.peers.processes_mut() {
                let is_local = !process.in_remote_region && !process.is_reader();
                process.control.add_if(is_local, ControlFrame::Features);
            }
        }
    }

    /// Ends the waits that are over, and takes over where their event has not arrived.
    pub(super) fn check_stalls(&mut self, now: Time) {
        if self.regions.stall_check.is_none_or(|at| now < at) {
            return;
        }
        let (config, others) = (&self.config, &self.regions.others);
        let is_due = |other: &RemoteRegion| other.deadline(config).is_some_and(|at| at <= now);
        // One region's events may only be late because they depend on another's. Fetching them brings
        // those too, and would hide each time that the other gateway has stalled.
        let fetches = others
            .iter()
            .any(|(region, other)| is_due(other) && self.is_awaiting(region))
            && holds!("stalled-regions-are-taken-over-together");
        let is_late = |it: &Awaited| fetches && now >= it.progress_at + step(config.timing);
        let due = others
            .iter()
            .filter(|(_, it)| is_due(it) || it.awaited.as_ref().is_some_and(is_late));
        for region in Vec::from_iter(due.map(|(region, _)| region.clone())) {
            self.end_wait(now, &region);
        }
        let others = self.regions.others.values();
        self.regions.stall_check = others.filter_map(|it| it.deadline(&self.config)).min();
    }

    fn end_wait(&mut self, now: Time, region: &Region) {
        let is_stalled = self.is_awaiting(region);
        let has_backlog = is_stalled && self.is_backlog_arriving(now);
        let Some(other) = self.regions.others.get_mut(region) else {
            return;
        };
        if let Some(awaited) = other.awaited.as_mut().filter(|_| is_stalled)
            && (std::mem::replace(&mut awaited.follows_backlog, has_backlog) || has_backlog)
        {
            (awaited.since, awaited.progress_at) = (now, now);
            return;
        }
        if let Some(awaited) = other.awaited.take().filter(|_| is_stalled) {
            self.take_over(now, region, awaited.holder);
        }
        for node in Vec::from_iter(self.members_of(region).map(|(peer, _)| peer.node.clone())) {
            self.await_remote_events(now, &node);
        }
    }

    /// Fetches the events of `region` ourselves from now on, from their `holder` if we know one.
    fn take_over(&mut self, now: Time, region: &Region, holder: Option<NodeId>) {
        let holder = holder.filter(|node| self.peers.has_said_hello(node));
        let Some(holder) = holder.or_else(|| self.next_source(region)) else {
            return;
        };
        if !self.is_caught_up() || !holds!("late-events-bypass-gateway") {
            return;
        }
        if self.may_have_backlog(now, region) {
            // The response tells us how much we lack.
            if let Ok(process) = self.peers.process_mut(&holder) {
                let is_unknown = process.catch_up.first_context.is_none();
                process.control.add_if(is_unknown, ControlFrame::Digest);
            }
            return;
        }
        let Some(other) = self.regions.others.get_mut(region) else {
            return;
        };
        if other.gateway.as_ref() != Some(&self.config.node) {
            other.backup_since.get_or_insert(now);
        }
        if !self.regions.is_gateway_for(&holder) {
            self.regions
                .set_source(now, region, Some(holder.clone()), &mut self.peers);
        }
        let then = now.before(self.config.timing.retry);
        if self.may_request_events(now, &holder)
            && let Ok(process) = self.peers.process_mut(&holder)
            && !process.catch_up.is_under_way(then)
        {
            process.queue_context(now, true);
        }
    }

    /// Returns the member of `region` after our source there, so that each gets its turn.
    fn next_source(&self, region: &Region) -> Option<NodeId> {
        let source = self.regions.others.get(region)?.source.as_ref();
        let members = self.members_of(region).map(|(peer, _)| peer);
        let running = members.filter(|peer| peer.answers_probes());
        let has_had_turn = |node: &NodeId| source.is_some_and(|(source, _)| node <= source);
        let next = running.min_by_key(|peer| has_had_turn(&peer.node));
        next.map(|peer| peer.node.clone())
    }

    fn await_event(&mut self, now: Time, region: &Region, event: Dot, holder: Option<NodeId>) {
        let Some(other) = self.regions.others.get_mut(region) else {
            return;
        };
        other.awaited = Some(Awaited {
            event,
            holder,
            since: now,
            progress_at: now,
            follows_backlog: false,
        });
        let times = [self.regions.stall_check, other.deadline(&self.config)];
        self.regions.stall_check = times.into_iter().flatten().min();
    }

    fn is_awaiting(&self, region: &Region) -> bool {
        let other = self.regions.others.get(region);
        let awaited = other.and_then(|other| other.awaited.as_ref());
        awaited.is_some_and(|it| !self.keys.context().contains(it.event))
    }

    /// Returns an event that the remote `peer` has, that we lack, and that is not from our region.
    fn first_missing(&self, peer: &Peer) -> Option<Dot> {
        let (process, here) = (peer.process.as_ref()?, self.keys.context());
        let asked = process.comparison.pending.filter(|(_, newest)| *newest > 0);
        let asked = asked.map(|(_, newest)| Dot::new(process.replica, newest));
        asked.filter(|event| !here.contains(*event)).or_else(|| {
            let known = process.known.whole();
            let mut missing = known.without(here);
            let found = missing.find(|(origin, ..)| !self.regions.is_in_local_region(*origin));
            found.map(|(origin, first, _)| Dot::new(origin, first))
        })
    }

    /// Returns true if we, or a member of our region, are receiving a long transfer.
    fn is_backlog_arriving(&self, now: Time) -> bool {
        let is_arriving = |peer: &Peer| {
            peer.process.as_ref().is_some_and(|process| {
                let is_announced = process.advertised & RECEIVES_BACKLOG != 0;
                process.sends_backlog(now, self.config.timing)
                    || is_announced && !peer.in_remote_region && peer.answers_probes()
            })
        };
        self.peers.values().any(is_arriving) && holds!("gateway-announces-backlog")
    }

    /// Returns true if `region` has only just become reachable, and we may lack many of its events.
    /// The gateway may take longer to reconnect than we did.
    fn may_have_backlog(&self, now: Time, region: &Region) -> bool {
        let then = now.before(overdue_time(self.config.timing));
        let processes = || self.members_of(region).map(|(_, process)| process);
        let reported = processes().filter(|it| it.catch_up.first_context.is_some());
        let missing = reported.map(|it| it.known.whole().difference(self.keys.context()).len());
        processes().all(|process| process.since > then)
            && missing.max().is_none_or(|most| most > SMALL_BACKLOG)
            && holds!("gateway-gets-time-to-reconnect")
    }

    /// Returns the connected members of `region`.
    fn members_of(&self, region: &Region) -> impl Iterator<Item = (&Peer, &Process)> {
        let peers = self.peers.values();
        let there = peers.filter(move |peer| peer.region.as_ref() == Some(region));
        there.filter_map(|peer| Some((peer, peer.member_process()?)))
    }
}
