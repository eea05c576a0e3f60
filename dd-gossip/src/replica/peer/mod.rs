//! The state that a replica keeps for one peer. All that it knows of the peer's process dies with that.

pub(crate) mod catch_up;
pub(crate) mod clock;
pub(crate) mod comparison;
pub(crate) mod due;
pub(crate) mod known;
pub(crate) mod push;
mod reply;

use crdt_core::{Context, ReplicaId, VersionVector, holds};

use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::snapshot::Snapshot;
use crate::replica::peer::catch_up::CatchUp;
use crate::replica::peer::clock::PeerClock;
use crate::replica::peer::comparison::ContextComparison;
use crate::replica::peer::due::DueFrames;
use crate::replica::peer::known::Known;
use crate::replica::peer::push::Push;
use crate::sync::sender::OutgoingSync;
use crate::sync::unsettled::Unsettled;
use crate::time::Time;
use crate::{NodeId, Region};

/// A process cuts the runs of heirs. Bits of a [`Body::Features`](crate::wire::frame::Body::Features).
pub(crate) const CARRIES_CUTS: u64 = 1;
/// It takes pushes that count from the end of the sync before ([`Moved`](crate::wire::moved::Moved)).
pub(crate) const COUNTS_FROM_LAST: u64 = 2;
/// It only reads.
pub(crate) const READS: u64 = 4;
/// It wants to be fed: a reader, or a gateway of another region.
pub(crate) const FED: u64 = 8;
/// It says which events came, instead of its whole context ([`Answer::Moved`](crate::wire::frame::Answer::Moved)).
pub(crate) const REPLIES: u64 = 16;
/// It takes pushes that end with a [hash by the sum](crate::keyspace::fingerprint::Hashes::context_by_sum) of the seals.
pub(crate) const SUMS_SEALS: u64 = 32;
/// All that this version does.
pub(crate) const FEATURES: u64 = CARRIES_CUTS | COUNTS_FROM_LAST | REPLIES | SUMS_SEALS;

/// The events that are pushed to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Takes {
    /// Those of this replica, and what it brings on from other regions.
    Own,
    /// All: it is a reader.
    All,
    /// Those of this replica's region: it is the gateway of another one.
    Region,
    Nothing,
}

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    /// Whether it belongs to the cluster. One that does not may be connected, and is talked to.
    pub(crate) member: bool,
    /// It was removed a short time ago, and may return with what it wrote.
    pub(crate) may_return: bool,
    /// Whether membership takes it to run.
    pub(crate) alive: bool,
    /// Whether membership hears it: it is not even suspected.
    pub(crate) answers: bool,
    pub(crate) connected: bool,
    /// When the current connection was established. No frame on it is older.
    pub(crate) connected_at: Time,
    pub(crate) region: Option<Region>,
    /// It is in another region.
    pub(crate) is_far: bool,
    /// When it was last heard, or its last connection ended.
    pub(crate) seen: Time,
    pub(crate) hello_due: bool,
    pub(crate) hello_sent: Option<Time>,
    pub(crate) process: Option<Process>,
    /// The context of its process when it was last heard. Only for people: its next process may have nothing.
    pub(crate) left_with: Context,
    /// Number of syncs from this peer that began since the last complete one, on any connection.
    pub(crate) sync_attempts: u8,
}

/// One process of a peer.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    /// When it said who it is.
    pub(crate) since: Time,
    pub(crate) nonce: u64,
    pub(crate) replica: ReplicaId,
    pub(crate) bind_out: u64,
    pub(crate) bind_in: u64,
    /// It is in another region.
    pub(crate) is_far: bool,
    /// Its features, as it said.
    pub(crate) said: u64,
    /// Those that count here, and whether it was told those of this process.
    pub(crate) features: u64,
    pub(crate) knows_features: bool,
    pub(crate) clock: PeerClock,
    pub(crate) known: Known,
    /// The contexts that it stated itself, each with all that it had made by then. What was sent
    /// to it and acknowledged is none: it may have made events before that are still on their way.
    pub(crate) stated: Context,
    /// The events of this replica that it said are on its disk.
    pub(crate) kept: Context,
    /// The events that it had stated when all of them were here last. Nothing comes from it any more that was made without them.
    pub(crate) settled: Context,
    pub(crate) due: DueFrames,
    pub(crate) comparison: ContextComparison,
    pub(crate) catch_up: CatchUp,
    pub(crate) push: Push,
    pub(crate) outgoing: Outgoing,
    /// It is a reader that waits for a sync until this replica has all that it has.
    pub(crate) wants_sync: bool,
}

/// Syncs to a peer, one after the other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outgoing {
    pub(crate) syncs: u64,
    pub(crate) sync: Option<OutgoingSync>,
    /// This replica's context at the end of the last one, or when both were equal last.
    pub(crate) base: Option<Context>,
    /// The same at the end of the last one alone: the peer may count from it.
    pub(crate) last_end: Option<Context>,
    /// This replica's floor as the last one stated it.
    pub(crate) floor: VersionVector,
    /// The unsettled events that the peer is told of. Only grows while a sync is being sent.
    pub(crate) unsettled: Unsettled,
}

impl Peer {
    pub(crate) fn new(node: NodeId, member: bool, now: Time) -> Self {
        Self {
            node,
            member,
            may_return: false,
            alive: false,
            answers: false,
            connected: false,
            connected_at: now,
            region: None,
            is_far: false,
            seen: now,
            hello_due: false,
            hello_sent: None,
            process: None,
            left_with: Context::new(),
            sync_attempts: 0,
        }
    }

    pub(crate) fn is_reader(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_reader)
    }

    /// Returns true if nothing that can't be undone is decided without it: it may bring writes that nobody else has. Majorities
    /// count [members](Self::member) alone.
    pub(crate) fn must_answer(&self) -> bool {
        self.member || self.may_return
    }

    /// Returns true if it must answer and is not here. A reader that took its name does not answer for it.
    pub(crate) fn is_absent(&self) -> bool {
        self.must_answer() && (self.process.is_none() || self.is_reader())
    }

    /// Finds out whether it is a reader to this replica. To a reader its source is none, whatever that is to others.
    pub(crate) fn note_role(&mut self, is_reader: bool) {
        let is_source = is_reader && self.member;
        if let Some(process) = &mut self.process {
            let hidden = if is_source { READS | FED } else { 0 };
            process.features = process.said & !hidden;
        }
    }

    /// A connection came or went: nothing of the former one counts any more.
    pub(crate) fn reset(&mut self, connected: bool, now: Time) {
        (self.connected, self.connected_at, self.seen) = (connected, now, now);
        (self.hello_due, self.hello_sent) = (connected, None);
        // The next process may have nothing, and would otherwise be sent only news.
        if holds!("process") {
            self.process = None;
        }
    }
}

impl Process {
    pub(crate) fn new(
        now: Time,
        (nonce, replica): (u64, ReplicaId),
        own_nonce: u64,
        hashes: &Hashes,
    ) -> Self {
        Self {
            since: now,
            nonce,
            replica,
            bind_out: hashes.binding(own_nonce, nonce),
            bind_in: hashes.binding(nonce, own_nonce),
            is_far: false,
            said: 0,
            features: 0,
            knows_features: false,
            clock: PeerClock::default(),
            known: Known::default(),
            stated: Context::new(),
            kept: Context::new(),
            settled: Context::new(),
            due: DueFrames::default(),
            comparison: ContextComparison::default(),
            catch_up: CatchUp::default(),
            push: Push::default(),
            outgoing: Outgoing::default(),
            wants_sync: false,
        }
    }

    /// Returns true if it only reads.
    pub(crate) fn is_reader(&self) -> bool {
        self.features & READS != 0
    }

    /// The events that are pushed to it.
    pub(crate) fn takes(&self) -> Takes {
        let is_fed = self.features & FED != 0;
        match (self.is_reader(), self.is_far) {
            (true, _) if is_fed => Takes::All,
            (false, true) if is_fed => Takes::Region,
            (false, false) => Takes::Own,
            _ => Takes::Nothing,
        }
    }

    pub(crate) fn is_pushed_to(&self) -> bool {
        self.takes() != Takes::Nothing
    }

    /// Returns true if it takes the events of others from here too.
    pub(crate) fn is_fed(&self) -> bool {
        matches!(self.takes(), Takes::All | Takes::Region)
    }

    /// It had this context at one moment.
    pub(crate) fn states(&mut self, context: &Context) {
        self.known.say(context);
        self.stated.union(context);
    }

    /// Both had this context at one moment.
    pub(crate) fn set_equal(&mut self, context: &Context) {
        self.states(context);
        self.catch_up.incoming.set_equal(context);
        let Outgoing { sync, base, .. } = &mut self.outgoing;
        let is_newer = base.as_ref().is_none_or(|base| base.is_subset(context));
        if sync.is_none() && is_newer {
            *base = Some(context.clone());
        }
    }

    /// Begins a sync of everything that it lacks.
    pub(crate) fn begin_sync(&mut self, snapshot: Snapshot, chunk: usize) {
        self.outgoing.syncs += 1;
        let (id, known) = (self.outgoing.syncs, self.known.whole());
        self.outgoing.sync = Some(OutgoingSync::ordinary(id, snapshot, known, chunk));
        self.push.unacknowledged.clear();
    }

    /// It has everything up to the push or sync of this number.
    pub(crate) fn acknowledge(&mut self, sync: u64) {
        let unacknowledged = &mut self.push.unacknowledged;
        while let Some((_, context)) = unacknowledged.pop_front_if(|(id, _)| *id <= sync) {
            self.known.acknowledge(&context);
            self.catch_up.incoming.begin_with(&context);
        }
    }
}
