//! Decides when a newly started replica has caught up, and may serve clients.
//!
//! A replica has caught up once it has every event in the first context that each live member
//! reported. [`Core::has_caught_up`] is the only place that decides this, and it runs after
//! every input that can change its answer. Catching up is final: a replica that later falls behind
//! reports its lag, but keeps serving, as it does during a partition.
//!
//! A node that has not joined a cluster yet knows none or only some of the members, so it would
//! mistake itself for the whole cluster. It would be caught up and have a vote at once, and would
//! keep that vote after joining the minority side of a partition. Until it has joined, it therefore
//! does not finish its catch-up, gains no vote and completes no majority barrier.

use std::time::Duration;

use crdt_core::{Context, holds};
use dd_gossip_types::{NodeId, Time};

use crate::config::Config;
use crate::core::Core;
use crate::core::events::Event;
use crate::core::incoming_sync::SMALL_BACKLOG;
use crate::core::marks::has_events;
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, Process};

/// Startup state of this process.
#[derive(Clone, Debug)]
pub(crate) struct Startup {
    /// Whether the node has joined a cluster, so that it knows all members.
    has_joined: bool,
    is_caught_up: bool,
    /// Whether the process started with data from its disk.
    has_data: bool,
    /// Whether it started without events, either from its disk or from its driver.
    started_empty: bool,
    /// Whether a sync has completed that gave it events, and with them all marks of their source.
    pub(crate) has_synced: bool,
    /// Events that the replica [needs in any case](crate::Replica::require_for_catch_up).
    required: Context,
    /// Whether the members [refuse this node](crate::Replica::set_refused).
    is_refused: bool,
    /// Whether the wait for silent members is over.
    has_waited: bool,
    /// When that wait ends, or afterwards, when to ask for the missing contexts again.
    check_at: Time,
}

impl Startup {
    /// Creates the initial state. `is_only_member` is whether the node knows no other member.
    pub(crate) fn new(
        has_joined: bool,
        is_only_member: bool,
        here: &Context,
        now: Time,
        config: &Config,
    ) -> Self {
        Self {
            has_joined,
            is_caught_up: has_joined && is_only_member,
            has_data: false,
            started_empty: !has_events(here),
            has_synced: false,
            required: Context::new(),
            is_refused: false,
            has_waited: false,
            check_at: now + member_wait(config),
        }
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Records that the node has joined, and restarts the wait for the members that it now knows.
    pub(crate) fn set_joined(&mut self, now: Time, config: &Config) {
        self.has_joined = true;
        self.has_waited = false;
        self.check_at = now + member_wait(config);
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Returns true if the replica has not caught up, and the members refuse its node.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused && !self.is_caught_up
    }

    pub(crate) fn started_empty(&self) -> bool {
        self.started_empty
    }

    /// Returns true if the replica started empty and has not caught up.
    pub(crate) fn is_loading(&self) -> bool {
        self.started_empty && !self.is_caught_up
    }

    /// Records whether the process started with data from its disk.
    pub(crate) fn set_has_data(&mut self, has_data: bool) {
        self.has_data = has_data;
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        (!self.is_caught_up).then_some(self.check_at)
    }
}

/// Returns how long a starting replica waits for silent members. Such a member may never
/// respond: it may run no store, or be unreachable from just this node.
fn member_wait(config: &Config) -> Duration {
    config.timing.retry * 2
}

impl Core {
    /// Implements [`Replica::is_caught_up`](crate::Replica::is_caught_up).
    pub(crate) fn is_caught_up(&self) -> bool {
        self.startup.is_caught_up
    }

    /// Implements [`Replica::set_refused`](crate::Replica::set_refused).
    pub(crate) fn set_refused(&mut self, now: Time, is_refused: bool) {
        self.startup.is_refused = is_refused;
        self.update_caught_up(now);
    }

    /// Implements [`Replica::require_for_catch_up`](crate::Replica::require_for_catch_up).
    pub(crate) fn require_for_catch_up(&mut self, events: Context) {
        self.startup.required = events;
    }

    /// Marks the replica as caught up if it now is.
    pub(crate) fn update_caught_up(&mut self, now: Time) {
        if !self.startup.is_caught_up && self.has_caught_up() {
            self.startup.is_caught_up = true;
            self.mark_new_list();
            self.emit(Event::CaughtUp);
            self.feed(now);
        }
    }

    /// Requests the context of `node`, unless we have asked its process before.
    pub(crate) fn query_once(&mut self, node: &NodeId) {
        if let Ok(process) = self.peers.process_mut(node) {
            let is_new = process.comparison.request.is_none() && !process.is_reader();
            process.control.add_if(is_new, ControlFrame::Query);
        }
    }

    fn has_caught_up(&self) -> bool {
        let startup = &self.startup;
        let members = || self.peers.values().filter(|peer| peer.member);
        if !startup.has_joined
            || !self.has_seen(&startup.required) && holds!("dropped-data-must-return")
        {
            return false;
        }
        // Only deletes or evictions can make room, and both need a replica that has caught up.
        if startup.has_data && self.lacks_room_to_catch_up() && holds!("full-node-starts-anyway") {
            return true;
        }
        if members().any(|peer| self.waits_for(peer)) {
            return false;
        }
        let mut sources = members().filter_map(source_process);
        if sources.any(|process| process.catch_up.first_context.is_some()) {
            return true;
        }
        // No member has responded. A read replica can only catch up from its source.
        if self.is_reader() && holds!("read-replica-needs-caught-up-source") {
            return false;
        }
        let is_only_member = members().next().is_none() && !self.is_reader();
        let is_refused = startup.is_refused && holds!("refused-node-does-not-start-alone");
        let are_all_down = startup.has_waited && !is_refused && !members().any(Peer::is_alive);
        is_only_member || are_all_down && startup.has_data
    }

    /// Returns true if the member `peer` may have events that we must not start without.
    fn waits_for(&self, peer: &Peer) -> bool {
        let is_missing =
            |context| !self.has_seen(context) && holds!("empty-replica-waits-for-known-events");
        if let Some(process) = source_process(peer) {
            let may_report = peer.is_alive() || !self.startup.has_waited;
            let first_context = process.catch_up.first_context.as_ref();
            return first_context.map_or(may_report, is_missing);
        }
        // Without this wait, two new nodes could mistake each other for the whole cluster.
        let may_connect = peer.last_context.is_empty()
            && !self.startup.has_data
            && !self.startup.has_waited
            && holds!("empty-replica-waits-for-live-members");
        // With a fixed list, a member counts as down until it has connected.
        let may_be_up = self.has_fixed_members && !has_events(self.keys.context());
        may_connect && (peer.is_alive() || may_be_up)
            || peer.is_alive() && is_missing(&peer.last_context)
            || self.may_have_lost_only_source(peer)
    }

    /// Returns true if we started empty, lack much of what the disconnected `peer` had, and only
    /// reach a minority. Those nodes may all have been loading from that peer too.
    fn may_have_lost_only_source(&self, peer: &Peer) -> bool {
        let connected = || {
            self.peers
                .other_members()
                .filter(|node| self.peers.is_up(node))
        };
        !self.startup.has_data
            && peer.last_context.difference(self.keys.context()).len() > SMALL_BACKLOG
            && !self.peers.side(connected().count() + 1).is_majority()
            && holds!("loading-minority-waits-for-its-source")
    }

    /// Ends the wait for silent members, and asks connected members again if their context has not
    /// arrived.
    pub(crate) fn handle_startup_timeout(&mut self, now: Time) {
        if self.startup.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        self.startup.has_waited = true;
        self.startup.check_at = now + member_wait(&self.config);
        let then = now.before(self.config.timing.retry);
        let members = self.peers.values_mut().filter(|peer| peer.member);
        for process in members.filter_map(|peer| peer.process.as_mut()) {
            let catch_up = &process.catch_up;
            let is_silent = catch_up.first_context.is_none() && !catch_up.is_under_way(then);
            process.control.add_if(is_silent, ControlFrame::Digest);
        }
        self.update_caught_up(now);
    }
}

/// Returns the process of `peer` if we can catch up from it. A read replica does not qualify,
/// because it only has what another node sent it.
fn source_process(peer: &Peer) -> Option<&Process> {
    peer.process.as_ref().filter(|process| !process.is_reader())
}
