//! Routes around a gateway or a source that has stopped delivering.
//!
//! A gateway that has only lost its links to another region still answers probes, so it keeps its
//! role. Majority calls then wait for events that nobody fetches. Each member therefore watches for
//! events of that region which it lacks. It learns of them when a remote member reports its context or
//! asks for a confirmation, or when a push depends on them.
//!
//! If such an event makes no progress for a step, the member probes the region with a digest. An
//! answer shows that the fault is not in all links, and names a member that can deliver. The gateway then
//! makes that its source. Any other member becomes a *backup gateway* a little later, by rank. It steps
//! down once a member of higher rank delivers again.
//!
//! Only events that can be queued ahead of the awaited one count as progress. A source that is cut off
//! from the writer keeps pushing newer events of the others.
//!
//! A backlog must still cross only once, but its receiver forwards nothing until the end. A gateway
//! therefore announces a long transfer with [`RECEIVES_BACKLOG`], and the others wait for it. After a
//! partition, they also give it time to reconnect before they fetch much.

use std::time::Duration;

use crdt_core::kernel::Dot;
use crdt_core::{Context, holds};
use dd_gossip_sync::wire::frame::SyncKind;
use dd_gossip_types::{NodeId, Region, Time};

use super::{Regions, RemoteRegion, gateway_rank};
use crate::config::Timing;
use crate::core::Core;
use crate::core::incoming_sync::SMALL_BACKLOG;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, Process, RECEIVES_BACKLOG};

/// Number of steps in [`Timing::hold`]. A step is about a round trip between regions, and the first
/// ranks take over before a buffered push is given up.
const STEPS_PER_HOLD: u32 = 4;
/// The shortest step, for a `hold` of zero.
const MIN_STEP: Duration = Duration::from_millis(1);
/// Number of steps for which a gateway waits for its source.
const SOURCE_STEPS: u32 = 2;
/// Number of pushes on an event's way: to the source, to the gateway and to us.
const HOPS: u32 = 3;
/// Number of random members that are probed, besides the one that told us of the event.
const RANDOM_PROBES: usize = 2;
/// Number of cross-region comparison intervals for which we wait for an event while others arrive,
/// for a gateway to reconnect after a partition, and for the next frame of a backlog.
const OVERDUE_INTERVALS: u32 = 2;

/// An event that should arrive through a gateway.
#[derive(Clone, Debug)]
pub(super) struct Awaited {
    event: Dot,
    /// The member of the region that has last shown that it has the event.
    holder: Option<NodeId>,
    since: Time,
    /// The events that we lacked and `holder` had, when it first answered a probe.
    backlog: Option<Context>,
    /// When a push last brought an event of the same writer or of `backlog`, or `since`.
    progress_at: Time,
    /// When we last probed the region, and when `holder` was heard after that.
    probed_at: Option<Time>,
    heard_at: Option<Time>,
    /// Whether we have had to fetch events from any remote member since the probe. That also brings the
    /// awaited event if others depend on it, and must not hide that its gateway has stalled.
    was_fetched: bool,
}

impl Awaited {
    /// Returns true if the arrival of `event` shows that the awaited one is on its way.
    fn is_progress(&self, event: Dot) -> bool {
        event.replica == self.event.replica
            || self.backlog.as_ref().is_some_and(|it| it.contains(event))
            || !holds!("newer-events-hide-no-stall")
    }

    /// Returns when the stall began. Other events only postpone that for a while.
    fn stalled_at(&self, timing: Timing) -> Time {
        self.progress_at.min(self.since + overdue_time(timing))
    }

    /// Returns when we last probed the region during this stall.
    fn probed_at(&self, timing: Timing) -> Option<Time> {
        self.probed_at.filter(|at| *at >= self.stalled_at(timing))
    }

    /// Returns the member that has been heard during this stall.
    fn live_holder(&self, timing: Timing) -> Option<&NodeId> {
        let is_heard = self.heard_at >= Some(self.stalled_at(timing));
        self.holder.as_ref().filter(|_| is_heard)
    }
}

impl RemoteRegion {
    /// Returns for how long a stall may last before we take over.
    fn patience(&self, timing: Timing) -> Duration {
        // The first ranks may not be waiting for anything, so the last must not take much longer.
        let turn = match self.backup_since {
            Some(_) => 0,
            None => self.before.checked_ilog2().map_or(0, |it| it + 1),
        };
        step(timing) * (SOURCE_STEPS + turn) + timing.flush * HOPS
    }

    /// Returns when to probe the region or to take over, unless the awaited event has arrived.
    fn deadline(&self, timing: Timing) -> Option<Time> {
        let awaited = self.awaited.as_ref()?;
        let stalled_at = awaited.stalled_at(timing);
        Some(
            match (awaited.live_holder(timing), awaited.probed_at(timing)) {
                (Some(_), _) => stalled_at + self.patience(timing),
                (None, Some(probed_at)) => probed_at + self.patience(timing),
                (None, None) => stalled_at + step(timing) + timing.flush * HOPS,
            },
        )
    }
}

/// Returns the time after which an event from another region counts as late.
pub(crate) fn step(timing: Timing) -> Duration {
    MIN_STEP.max(timing.hold / STEPS_PER_HOLD)
}

fn overdue_time(timing: Timing) -> Duration {
    timing.exchange_idle * OVERDUE_INTERVALS
}

impl Process {
    /// Returns the event that the peer has asked us to confirm.
    fn event_to_confirm(&self) -> Option<Dot> {
        let (_, newest) = self.comparison.pending.filter(|(_, newest)| *newest > 0)?;
        Some(Dot::new(self.replica, newest))
    }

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
            if let Some(awaited) = &mut other.awaited
                && events.iter().any(|event| awaited.is_progress(*event))
            {
                (awaited.progress_at, awaited.was_fetched) = (now, false);
            }
            // Until its broken connection times out, the gateway forwards what it gets from others.
            other.backup_since.take_if(|since| {
                now >= *since + self.config.timing.retry
                    && !self.peers.in_remote_region(node)
                    && gateway_rank(node, region) > gateway_rank(&self.config.node, region)
            });
        }
    }

    /// Handles a frame in which `node` has shown which events it has, if it is in another region.
    pub(crate) fn await_remote_events(&mut self, now: Time, node: &NodeId) {
        let timing = self.config.timing;
        let peer = self.peers.get(node).filter(|peer| peer.in_remote_region);
        let Some((region, process)) =
            peer.and_then(|it| it.region.as_ref().zip(it.process.as_ref()))
        else {
            return;
        };
        if self.is_awaiting(region)
            && let Some(other) = self.regions.others.get_mut(region)
            && let patience = other.patience(timing)
            && let Some(awaited) = &mut other.awaited
        {
            if awaited.probed_at(timing).is_none() || awaited.live_holder(timing).is_some() {
                return;
            }
            let is_late = now >= awaited.stalled_at(timing) + patience;
            let is_own = awaited.event.replica == process.replica;
            if is_own || process.known.whole().contains(awaited.event) {
                (awaited.holder, awaited.heard_at) = (Some(node.clone()), Some(now));
                let lacked = || process.known.whole().difference(self.keys.context());
                awaited.backlog.get_or_insert_with(lacked);
                // All links may have been silent, so give the gateway its turn again.
                if is_late && holds!("gateway-gets-its-turn-after-an-outage") {
                    awaited.progress_at = now;
                }
                return self.schedule_stall_check();
            }
            // Unless the event was lost with its holder, keep waiting for that one.
            if !is_late {
                return;
            }
        }
        if let Some(event) = self.first_missing(process) {
            self.await_event(now, &region.clone(), event, Some(node.clone()));
        }
    }

    /// Keeps the stalled waits going, before we apply data that we have fetched from `node`.
    pub(crate) fn record_fetch(&mut self, node: &NodeId) {
        if !self.peers.in_remote_region(node) || !holds!("fetch-hides-no-stalled-gateway") {
            return;
        }
        for awaited in self
            .regions
            .others
            .values_mut()
            .flat_map(|it| &mut it.awaited)
        {
            awaited.was_fetched |= awaited.probed_at(self.config.timing).is_some()
                && !self.keys.context().contains(awaited.event);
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

    /// Takes the next step in the waits whose time has come.
    pub(super) fn check_stalls(&mut self, now: Time) {
        if self.regions.stall_check.is_none_or(|at| now < at) {
            return;
        }
        let (timing, others) = (self.config.timing, &self.regions.others);
        let is_due = |other: &RemoteRegion| other.deadline(timing).is_some_and(|at| at <= now);
        let due = others.iter().filter(|(_, other)| is_due(other));
        for region in Vec::from_iter(due.map(|(region, _)| region.clone())) {
            self.advance_wait(now, &region);
        }
        self.schedule_stall_check();
    }

    fn schedule_stall_check(&mut self) {
        let others = self.regions.others.values();
        self.regions.stall_check = others
            .filter_map(|it| it.deadline(self.config.timing))
            .min();
    }

    fn advance_wait(&mut self, now: Time, region: &Region) {
        let is_stalled = self.is_awaiting(region) && self.members_of(region).next().is_some();
        let has_backlog = is_stalled
            && (self.is_backlog_arriving(now)
                || self.has_healed_backlog(now, region) == Some(true));
        let Some(slot) = self
            .regions
            .others
            .get_mut(region)
            .map(|it| &mut it.awaited)
        else {
            return;
        };
        if let Some(awaited) = slot.as_mut().filter(|_| is_stalled) {
            if has_backlog {
                (awaited.since, awaited.progress_at) = (now, now);
                awaited.was_fetched = false;
                return;
            }
            let holder = awaited.live_holder(self.config.timing).cloned();
            // Nobody answers for an event that was lost with its writer, so the probes have to end.
            let may_probe = now < awaited.since + overdue_time(self.config.timing)
                || awaited.probed_at.is_none()
                || !holds!("probes-for-a-lost-event-end");
            if holder.is_none() && may_probe {
                awaited.probed_at = Some(now);
                let holder = awaited.holder.clone();
                return self.probe_region(region, holder);
            }
            *slot = None;
            if let Some(holder) = holder {
                self.take_over(now, region, &holder);
            }
        } else {
            *slot = None;
        }
        let next = self
            .members_of(region)
            .find_map(|(peer, process)| Some((self.first_missing(process)?, peer.node.clone())));
        if let Some((event, holder)) = next {
            self.await_event(now, region, event, Some(holder));
        }
    }

    /// Makes `holder` and a few other members of `region` report their contexts, unless we have
    /// already asked them.
    fn probe_region(&mut self, region: &Region, holder: Option<NodeId>) {
        let mut others = Vec::from_iter(self.members_of(region).map(|(peer, _)| peer.node.clone()));
        others.retain(|node| Some(node) != holder.as_ref());
        let mut probed = Vec::from_iter(holder);
        for _ in 0..RANDOM_PROBES.min(others.len()) {
            probed.push(others.swap_remove(self.rng.below(others.len())));
        }
        for node in probed {
            if let Ok(process) = self.peers.process_mut(&node) {
                let is_answered = process.comparison.digest.is_none();
                process.control.add_if(is_answered, ControlFrame::Digest);
            }
        }
    }

    /// Fetches the events of `region` from `holder` from now on.
    fn take_over(&mut self, now: Time, region: &Region, holder: &NodeId) {
        let may_take_over = self.is_caught_up()
            && self.peers.has_said_hello(holder)
            && self.has_healed_backlog(now, region) == Some(false)
            && holds!("late-events-bypass-gateway");
        let other = self.regions.others.get_mut(region);
        let Some(other) = other.filter(|_| may_take_over) else {
            return;
        };
        if other.gateway.as_ref() != Some(&self.config.node) {
            other.backup_since.get_or_insert(now);
        }
        if !self.regions.is_gateway_for(holder) {
            self.regions
                .set_source(now, region, Some(holder.clone()), &mut self.peers);
        }
        let then = now.before(self.config.timing.retry);
        if self.may_request_events(now, holder)
            && let Ok(process) = self.peers.process_mut(holder)
            && !process.catch_up.is_under_way(then)
        {
            process.queue_context(now, true);
        }
    }

    fn await_event(&mut self, now: Time, region: &Region, event: Dot, holder: Option<NodeId>) {
        let Some(other) = self.regions.others.get_mut(region) else {
            return;
        };
        other.awaited = Some(Awaited {
            event,
            holder,
            since: now,
            backlog: None,
            progress_at: now,
            probed_at: None,
            heard_at: None,
            was_fetched: false,
        });
        let times = [self.regions.stall_check, other.deadline(self.config.timing)];
        self.regions.stall_check = times.into_iter().flatten().min();
    }

    fn is_awaiting(&self, region: &Region) -> bool {
        let other = self.regions.others.get(region);
        let awaited = other.and_then(|other| other.awaited.as_ref());
        awaited.is_some_and(|it| it.was_fetched || !self.keys.context().contains(it.event))
    }

    /// Returns an event that the remote `process` has, that we lack, and that is not from our region.
    fn first_missing(&self, process: &Process) -> Option<Dot> {
        let (asked, here) = (process.event_to_confirm(), self.keys.context());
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

    /// Returns whether `region` has only just become reachable, and we lack many of its events. The
    /// gateway may take longer to reconnect than we did. Returns `None` until we can tell.
    fn has_healed_backlog(&self, now: Time, region: &Region) -> Option<bool> {
        let then = now.before(overdue_time(self.config.timing));
        let processes = || self.members_of(region).map(|(_, process)| process);
        if processes().any(|it| it.since <= then) || !holds!("gateway-gets-time-to-reconnect") {
            return Some(false);
        }
        let reported = processes().filter(|it| it.catch_up.first_context.is_some());
        let missing = reported.map(|it| it.known.whole().difference(self.keys.context()).len());
        missing.max().map(|most| most > SMALL_BACKLOG)
    }

    /// Returns the connected members of `region`.
    fn members_of(&self, region: &Region) -> impl Iterator<Item = (&Peer, &Process)> {
        let peers = self.peers.values();
        let there = peers.filter(move |peer| peer.region.as_ref() == Some(region));
        there.filter_map(|peer| Some((peer, peer.member_process()?)))
    }
}
