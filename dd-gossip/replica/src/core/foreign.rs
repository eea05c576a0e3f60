//! Refuses peers whose data comes from another bootstrap and can't be merged.
//!
//! A seal only resets a replica that has the same [marks](super::marks). If the marks differ and the
//! seals conflict, neither side knows which data is wanted, so both keep theirs.
//!
//! The peer's [`Process`] is then *suspended*. All layers treat the peer as absent, so nothing waits
//! for its responses. We only keep sending it our context, from which it reaches the same conclusion,
//! and reading its own. If the conflict disappears, the process resumes as if frames had been lost.
//!
//! A replica that most members refuse is *outvoted*. It sends no data at all, because an empty node
//! that loaded from it would be refused too. Empty nodes that reach only one side join that side, so
//! members that never wrote to a replica's data can only outvote it if it is on its own.

use std::collections::VecDeque;

use crdt_core::{Context, ReplicaId, holds};
use dd_gossip_sync::wire::context_chunks;
use dd_gossip_sync::wire::frame::{Body, Frame, WantKind};
use dd_gossip_types::{NodeId, Side, Time};

use crate::core::Core;
use crate::core::marks::{are_foreign, has_events, has_outdated_deletes, is_established};
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, Process};
use crate::core::peers::PeerFlag;

/// Log filters refer to this name, so it does not follow the module path.
const LOG_TARGET: &str = "dd_gossip::replica::foreign";

/// The suspended process of a refused peer.
#[derive(Clone, Debug)]
pub(crate) struct Foreign {
    pub(crate) process: Process,
    /// The union of the contexts that the process has sent.
    context: Context,
    /// The chunks of our context that we have yet to send. A digest follows them.
    unsent: Option<VecDeque<Context>>,
}

impl Foreign {
    /// Starts to send our context `here`. This is repeated with every hello.
    pub(crate) fn queue_report(&mut self, here: &Context) {
        self.unsent
            .get_or_insert_with(|| context_chunks::parts(here, &Context::new()));
    }
}

impl Core {
    /// Returns what we know of the context of `node`, including the `part` that it has just sent, if
    /// that is foreign to ours. A single report may lack the marks.
    pub(crate) fn foreign_context(&self, node: &NodeId, part: &Context) -> Option<Context> {
        let here = self.keys.context();
        if here.seals() == part.seals() && !part.seals().is_empty() {
            return None;
        }
        let reported = &self.peers.process(node)?.reported;
        if here.seals() == reported.seals() && part.seals().is_empty() {
            return None;
        }
        let mut whole = reported.clone();
        whole.union(part);
        are_foreign(here, &whole).then_some(whole)
    }

    /// Adopts the matching seals in the `part` of its context that `node` has sent.
    ///
    /// Foreign marks only arrive with a complete sync. On their own, they would make the peer's other
    /// seals binding, including those that it has yet to report.
    pub(crate) fn adopt_seals(&mut self, node: &NodeId, part: &Context) {
        if self.foreign_context(node, part).is_none() || !holds!("foreign-marks-come-with-data") {
            self.keys.adopt_seals(part);
        }
    }

    /// Returns true if we must refuse the process `peer`, whose context `theirs` is foreign.
    ///
    /// This checks both directions, because a long sync is applied before its receiver sees the
    /// sender's context.
    pub(crate) fn conflicts_with(&self, peer: ReplicaId, theirs: &Context) -> bool {
        let here = self.keys.context();
        if !has_events(here) || !has_events(theirs) || self.follows_any_source(peer, theirs) {
            return false;
        }
        let overrules = |one: &Context, other: &Context, process| {
            one.is_sealed(process)
                || other.contradicts(one)
                || has_outdated_deletes(one, other) && holds!("outdated-deletes-are-refused")
        };
        // Otherwise a restarted member would take the seals, and turn against the other members.
        let seals_running_peer = || {
            let mut running = self.peers.processes().map(|process| process.replica);
            running.any(|it| theirs.is_sealed(it) && !here.is_sealed(it))
                && self.has_chosen_side()
                && holds!("foreign-seal-of-running-peer-is-refused")
        };
        overrules(theirs, here, self.config.replica)
            || overrules(here, theirs, peer)
            || seals_running_peer()
    }

    /// Returns true if this replica belongs to one bootstrap, because it has started with that
    /// data or has loaded it. It need not be ready yet.
    fn has_chosen_side(&self) -> bool {
        !self.startup.is_loading()
            || is_established(self.keys.context())
            || self.startup.has_synced && holds!("loaded-node-keeps-its-data")
    }

    /// Returns true if this replica has not completed its first sync, and is not loading from a
    /// cluster other than that of `peer`, whose context is `theirs`. It then has no marks yet, and
    /// may be reset.
    fn follows_any_source(&self, peer: ReplicaId, theirs: &Context) -> bool {
        let is_other_source = |process: &Process| {
            process.replica != peer
                && process.catch_up.brought > 0
                && are_foreign(&process.reported, theirs)
                && holds!("loading-node-keeps-its-source")
        };
        !self.has_chosen_side()
            && !self.peers.processes().any(is_other_source)
            && holds!("loading-node-obeys-seals")
    }

    /// Suspends `process`, which the layers have just been told is disconnected.
    pub(crate) fn suspend(
        &mut self,
        now: Time,
        node: &NodeId,
        mut process: Process,
        context: Context,
    ) {
        tracing::error!(target: LOG_TARGET, node = %self.config.node, peer = %node, "refusing a peer whose data can't be merged, because one of the two nodes ran as a separate cluster");
        // Release the snapshot of an unfinished sync.
        process.outgoing.sync = None;
        process.outgoing.base = None;
        let peer = self
            .peers
            .get_or_insert(node, || Peer::new(node.clone(), false, now));
        peer.reset(true, now);
        // A starting replica must not wait for these events.
        peer.last_context = Context::new();
        peer.foreign = Some(Box::new(Foreign {
            process,
            context,
            unsent: None,
        }));
        self.peers.resume_deferred_requests();
        self.update_outvoted();
    }

    /// Reads a `frame` from the suspended process of `node`, and resumes the process if there is no
    /// conflict any more. In that case, returns its context.
    pub(crate) fn reconsider(&mut self, now: Time, node: &NodeId, frame: Frame) -> Option<Context> {
        let foreign = self.peers.get_mut(node)?.foreign.as_mut()?;
        match frame {
            Frame::Bound { bind, body } if bind == foreign.process.bind_in => match body {
                Body::Want { context, .. } => foreign.context.union(&context),
                Body::Same(hash) if hash == self.keys.context_hash() as u64 => {
                    foreign.context.union(self.keys.context());
                }
                _ => return None,
            },
            _ => return None,
        }
        let (replica, theirs) = (foreign.process.replica, foreign.context.clone());
        if are_foreign(self.keys.context(), &theirs) && self.conflicts_with(replica, &theirs)
            || !holds!("refusal-ends-with-conflict")
        {
            return None;
        }
        tracing::info!(target: LOG_TARGET, node = %self.config.node, peer = %node, "no longer refusing a peer");
        let peer = self.peers.get_mut(node)?;
        let process = peer.process.insert(peer.foreign.take()?.process);
        process.in_remote_region = peer.in_remote_region;
        process.control.add(ControlFrame::Features);
        process.control.add(ControlFrame::Digest);
        let (is_fed, must_answer) = (process.is_fed(), peer.must_answer());
        self.peers.set_flag(PeerFlag::Fed, node, is_fed);
        self.handle_peer_up(now, node, must_answer);
        Some(theirs)
    }

    /// Returns the non-members that have reported a context which we don't refuse. A replica that
    /// awaits a reset lists all that are connected, because it needs a member to load from.
    pub(crate) fn compatible_strangers(&self) -> Vec<NodeId> {
        let is_compatible = |process: &Process| {
            !process.is_reader()
                && (process.catch_up.first_context.is_some() || self.health.has_stopped())
        };
        self.peers
            .values()
            .filter(|peer| !peer.member && peer.process.as_ref().is_some_and(is_compatible))
            .map(|peer| peer.node.clone())
            .collect()
    }

    /// Returns the next frame for the suspended process of `node`.
    pub(crate) fn poll_foreign(&mut self, node: &NodeId) -> Option<Frame> {
        let foreign = self.peers.get_mut(node)?.foreign.as_mut()?;
        let body = if let Some(mut context) = foreign.unsent.as_mut()?.pop_front() {
            // Like every report, this must cover all events that we have created.
            context.union(&self.keys.context().restrict([self.config.replica]));
            Body::Want {
                ask: WantKind::Nothing,
                context,
            }
        } else {
            // A peer that does not refuse us responds with its context.
            foreign.unsent = None;
            Body::Digest {
                hash: self.keys.context_hash(),
                fingerprint: self.keys.fingerprint() as u64,
                wall: 0,
            }
        };
        let bind = foreign.process.bind_out;
        Some(Frame::Bound { bind, body })
    }

    /// Decides whether this replica is outvoted. It stays so while the members restart one by one:
    /// until none refuses it, or most of them have its marks.
    pub(crate) fn update_outvoted(&mut self) {
        let members = || self.peers.values().filter(|peer| peer.member);
        let here = self.keys.context();
        let is_refused = |peer: &&Peer| peer.foreign.is_some();
        let is_known = |peer: &Peer| has_written(here, &peer.node);
        let agrees = |peer: &&Peer| {
            let reported = peer.process.as_ref().map(|process| &process.reported);
            reported.is_some_and(|it| has_events(it) && !are_foreign(here, it))
        };
        let is_outvoted = members().any(|peer| is_refused(&peer)) && {
            let has_company = members().any(|it| agrees(&it) || !is_refused(&it) && is_known(it))
                && holds!("strangers-outvote-no-cluster");
            let counted =
                || members().filter(|it| !(has_company && is_refused(it) && !is_known(it)));
            let is_majority = |count| Side::new(count, 1 + counted().count()).is_majority();
            let stays = self.is_outvoted && !is_majority(1 + members().filter(agrees).count());
            is_majority(counted().filter(is_refused).count())
                || stays && holds!("outvoted-outlasts-restarts")
        };
        if std::mem::replace(&mut self.is_outvoted, is_outvoted) != is_outvoted {
            self.peers.queue_for_all(&ControlFrame::Features);
        }
    }
}

/// Returns true if `context` has events of `node`, which may have been sealed.
fn has_written(context: &Context, node: &NodeId) -> bool {
    let origins = context.iter().map(|(origin, _)| origin);
    let sealed = context.seals().iter().map(|(last, _)| last);
    origins.chain(sealed).any(|id| id.node() == node.hashed())
}
