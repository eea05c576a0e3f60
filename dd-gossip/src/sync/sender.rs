//! The sending side of a sync: what a peer lacks, from a snapshot, frame by frame.
//!
//! The view is frozen when the sync begins, so that the pieces, the tombstones and the context at
//! the end are those of one moment, whatever is written, received or forgotten meanwhile. Frames are
//! made when they are asked for; only one message is held as bytes.
//!
//! A sync can be rebased on a newer snapshot. New and old events then take turns, even between the chunks of a large
//! message.

use std::collections::VecDeque;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::{ComparisonPart, Unit};
use crdt_core::{Context, Dot, ReplicaId, VersionVector, holds};

use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::snapshot::Snapshot;
use crate::sync::atomic_groups::{ConnectedGroups, Effort};
use crate::sync::missing_events::MissingEvents;
use crate::sync::reconciliation::Reconciliation;
use crate::time::Time;
use crate::wire::frame::{Data, Ends, SyncKind};
use crate::wire::message::{Brought, Message, News, PushEnd};
use crate::wire::moved::Moved;

/// A sync with larger connected atomic groups is not rebased, because each rebase searches for them again.
const REBASED_GROUPS: Effort = Effort {
    paths: 256,
    events: 1024,
};

/// The pause between two rebases is at least 1/1024 of the sync's age. Each rebase may leave a gap in the peer's
/// context.
const REBASE_SHARE: u32 = 1024;

/// Bytes of a push that is kept for other peers, at most.
const MAX_SHARED: usize = 2 * PUSH_WEIGHT;

/// The weight of the first unit of a push: mostly it has all, and one message serves all peers. Later units are made under the
/// replica's lock, and are small.
const PUSH_WEIGHT: usize = 512 * 1024;

/// A push of so many events is worth making without the replica's lock, and worth sending when there are newer ones.
pub(crate) const LARGE_PUSH: u64 = 64;

/// How what is sent is cut.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// Bytes of data in a frame.
    pub(crate) chunk: usize,
    /// Bytes of a unit that go in one message.
    pub(crate) part: usize,
}

impl Sizes {
    /// The weight of a unit: three quarters of a frame mostly fit one, with the bytes around them.
    fn weight(self) -> usize {
        self.chunk / 4 * 3
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OutgoingSync {
    id: u64,
    plan: Plan,
    snapshot: Snapshot,
    against: Context,
    /// The floor of a sync was stated, or the context of a reconciliation.
    begun: bool,
    walk: MissingEvents,
    /// The rest of a unit that was cut.
    parts: VecDeque<Unit>,
    /// Events of the unit under way. They count as sent only after its last chunk, because news may overtake it.
    under_way: Vec<Dot>,
    turns: Turns,
    message: Bytes,
    number: u64,
    ended: bool,
}

/// The purpose of a sync, and the state that it alone needs.
#[derive(Clone, Debug)]
enum Plan {
    /// The events since the sync before.
    Push(PushEnd),
    /// Everything that the peer lacks.
    Everything,
    /// Everything that the peer lacks, and the ranges whose live events differ.
    Reconciliation(Box<Reconciliation>),
}

/// How the old and the new events of a rebased sync take turns.
#[derive(Clone, Debug, Default)]
struct Turns {
    /// The first and the last check for a newer snapshot.
    checked: Option<(Time, Time)>,
    /// The sync is not rebased any more: its original events are sent, or a rebase is impossible.
    is_last: bool,
    /// The last message had old events, so that new ones have their turn.
    is_for_news: bool,
    /// The message is news.
    is_news: bool,
    /// News that does not fit a frame, and waits for the end of what is under way.
    waiting: Option<Unit>,
}

/// A push that was made for one peer. Others whose last sync ended alike get the same bytes: where many nodes write, what a
/// push names takes longer than what it brings.
#[derive(Clone, Debug)]
pub(crate) struct SharedPush {
    base: Base,
    brings: Brings,
    push: OutgoingSync,
}

/// A push of many events that is due; see [`Replica::large_push`](crate::Replica::large_push).
#[derive(Debug)]
pub struct DuePush {
    pub(crate) snapshot: Snapshot,
    pub(crate) base: Base,
    pub(crate) brings: Brings,
    pub(crate) sizes: Sizes,
    pub(crate) hashes: Hashes,
}

/// A push that was [made](DuePush::make), for [`Replica::begin_push`](crate::Replica::begin_push).
#[derive(Debug)]
pub struct MadePush(pub(crate) Option<SharedPush>);

impl DuePush {
    /// Looks up its events and encodes them, which takes a microsecond or two for each.
    pub fn make(self) -> MadePush {
        MadePush(OutgoingSync::push(self))
    }
}

/// The origins of which a push brings the events. It names the others on which it builds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Brings {
    /// This replica.
    Own(ReplicaId),
    /// Some, in order: to the nodes of a region.
    Some(Vec<ReplicaId>),
    /// All, to a reader.
    All,
}

impl Brings {
    /// The origins, unless it is all.
    fn origins(&self) -> &[ReplicaId] {
        match self {
            Self::Own(own) => std::slice::from_ref(own),
            Self::Some(origins) => origins,
            Self::All => &[],
        }
    }

    /// The same as the receiver is told, for this news.
    fn of(&self, news: &Context) -> Brought {
        let is_one = |(origin, _): (ReplicaId, _)| self.origins().binary_search(&origin).is_ok();
        match self {
            Self::Own(_) => Brought::Own,
            Self::Some(_) => Brought::Some(news.iter().map(is_one).collect()),
            Self::All => Brought::All,
        }
    }
}

/// The state that a push builds on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Base {
    /// This replica's context at the end of the sync before, or when both were equal since.
    pub(crate) context: Context,
    pub(crate) floor: VersionVector,
    /// The context at the end of the sync before, if the peer takes [`News::Moved`]. That both were equal since they learn at
    /// different times, so they don't count from there.
    pub(crate) last_end: Option<Context>,
    /// The peer takes a hash with a sum of the seals.
    pub(crate) sums_seals: bool,
}

impl SharedPush {
    /// A copy for other peers. `None` if the push has more than a message, or a large one: these would hold much that is gone by
    /// then.
    pub(crate) fn for_others(&self) -> Option<Self> {
        let is_small = self.push.ended && self.push.message.len() <= MAX_SHARED;
        is_small.then(|| self.clone())
    }

    /// Returns true if it is a push for a peer that is to get these origins on this base.
    pub(crate) fn fits(&self, brings: &Brings, base: &Base) -> bool {
        self.brings == *brings && self.base == *base
    }

    /// Returns true if it has all that it is to bring, or much of it; `here` is the present context.
    pub(crate) fn is_current(&self, here: &Context) -> bool {
        let then = self.push.context();
        match self.brings {
            // Events that came from others meanwhile do not matter. Newer own ones go with the next push.
            Brings::Own(own) => {
                let newest = then.max(own);
                newest == here.max(own) || newest >= self.base.context.max(own) + LARGE_PUSH
            }
            _ => then == here,
        }
    }

    /// The push as the sync `id` of a peer.
    pub(crate) fn into_sync(self, id: u64) -> OutgoingSync {
        OutgoingSync { id, ..self.push }
    }
}

impl OutgoingSync {
    /// Everything that a peer with context `against` lacks, in frames with `chunk` bytes of data.
    pub(crate) fn ordinary(id: u64, snapshot: Snapshot, against: Context, chunk: usize) -> Self {
        let store = &snapshot.store;
        let connected = ConnectedGroups::of(store, &against);
        if let Ok(connected) = connected
            && !store.is_behind_floor(&against)
        {
            let walk = MissingEvents::connected(connected);
            return Self::new(id, Plan::Everything, snapshot, against, walk);
        }
        // A reconciliation is committed as one, so atomic groups need no connecting.
        let atomic_groups = store.atomic_groups_lacked_by(&against).cloned();
        // The peer would otherwise pass the events of a transaction on one by one.
        let atomic_groups = atomic_groups.filter(|_| holds!("txncompare"));
        let walk = MissingEvents::as_one(atomic_groups.collect());
        let lacking = store.context().difference(&against).len();
        let ranges = Reconciliation::new(snapshot.live(), &against, lacking, chunk);
        let plan = Plan::Reconciliation(Box::new(ranges));
        Self::new(id, plan, snapshot, against, walk)
    }

    /// Makes a push of the newest events, and its first message.
    fn push(due: DuePush) -> Option<SharedPush> {
        let DuePush {
            snapshot,
            base,
            brings,
            sizes,
            hashes,
        } = due;
        let before = &base.context;
        let context = snapshot.store.context();
        let mut against = match brings {
            Brings::All => before.clone(),
            _ => context.clone(),
        };
        for origin in brings.origins() {
            against.set(*origin, before.get(*origin).cloned().unwrap_or_default());
        }
        let risen = snapshot.store.floor().beyond(&base.floor);
        if snapshot.store.is_behind_floor(&against) {
            return None;
        }
        let atomic_groups = snapshot.store.atomic_groups_lacked_by(&against);
        // The peer would otherwise pass one half of a transaction on.
        let atomic_groups =
            atomic_groups.filter(|group| holds!("txnpush") && group.is_news(context, &against));
        let atomic_groups = atomic_groups.cloned().collect();
        let walk = MissingEvents::of_newest(atomic_groups, &snapshot.store, &against);
        let last_end = base.last_end.as_ref();
        let moved = last_end.and_then(|end| {
            let news = context.difference(end);
            Some((Moved::of(&news, end)?, brings.of(&news)))
        });
        let (news, brought) = match moved {
            Some((moved, brought)) => (News::Moved(moved), brought),
            None => {
                let news = context.difference(before);
                let brought = brings.of(&news);
                (News::Named(news), brought)
            }
        };
        let plan = Plan::Push(PushEnd {
            news,
            brought,
            hash: match base.sums_seals {
                true => hashes.context_by_sum(context),
                false => hashes.context(context) as u64,
            },
            floor: risen,
        });
        let mut push = Self::new(0, plan, snapshot, against, walk);
        push.message = push.next_of_push(sizes)?.encode();
        Some(SharedPush { base, brings, push })
    }

    fn new(id: u64, plan: Plan, snapshot: Snapshot, against: Context, walk: MissingEvents) -> Self {
        let turns = Turns {
            is_for_news: true,
            ..Turns::default()
        };
        Self {
            id,
            plan,
            snapshot,
            against,
            begun: false,
            walk,
            parts: VecDeque::new(),
            under_way: Vec::new(),
            turns,
            message: Bytes::new(),
            number: 0,
            ended: false,
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn kind(&self) -> SyncKind {
        match self.plan {
            Plan::Push(_) => SyncKind::Push,
            Plan::Everything => SyncKind::Ordinary,
            Plan::Reconciliation(_) => SyncKind::Reconciliation,
        }
    }

    /// Whether any frame of it was made.
    pub(crate) fn has_begun(&self) -> bool {
        self.number > 0
    }

    /// Whether its last message is made, so that each further frame takes little time.
    pub(crate) fn is_made(&self) -> bool {
        self.ended
    }

    /// Returns true if the sync should be rebased, at most once per `interval`. `context` is this replica's; `has` says
    /// whether the peer is known to have some events.
    pub(crate) fn is_outdated(
        &mut self,
        now: Time,
        interval: Duration,
        context: &Context,
        has: impl FnOnce(&Context) -> bool,
    ) -> bool {
        let looked = self.turns.checked;
        let is_due = looked.is_none_or(|(first, last)| {
            last + interval.max(now.since(first) / REBASE_SHARE) <= now
        });
        let is_open = self.has_begun() && !self.turns.is_last;
        let is_sync = matches!(self.plan, Plan::Everything);
        if !is_due || !is_open || !is_sync || self.has_news() {
            return false;
        }
        self.turns.checked = Some((looked.map_or(now, |(first, _)| first), now));
        !context.is_subset(self.context()) && !has(&context.difference(self.context()))
    }

    /// Rebases the sync on a newer snapshot. Returns false, and stops trying, if the floor or seals forbid it or atomic
    /// groups connect too much.
    pub(crate) fn renew(&mut self, snapshot: Snapshot) -> bool {
        let (later, store) = (&snapshot.store, &self.snapshot.store);
        // The peer would otherwise keep values of which the tombstones were forgotten meanwhile.
        self.turns.is_last = holds!("behind") && later.is_behind_floor(&self.against)
            || later.context().seals() != store.context().seals();
        let connected = ConnectedGroups::with(REBASED_GROUPS, later, &self.against);
        let Some(connected) = connected.ok().filter(|_| !self.turns.is_last) else {
            self.turns.is_last = true;
            return false;
        };
        self.begun &= later.floor() == store.floor();
        self.walk.renew(store.context().clone(), connected);
        self.snapshot = snapshot;
        true
    }

    fn has_news(&self) -> bool {
        self.walk.has_news() || self.turns.waiting.is_some()
    }

    /// The context that the peer takes over at the end.
    pub(crate) fn context(&self) -> &Context {
        self.snapshot.store.context()
    }

    /// The floor that the peer knows of at the end.
    pub(crate) fn floor(&self) -> &VersionVector {
        self.snapshot.store.floor()
    }

    /// Since when the peer has been owing an answer without which the sync can't go on.
    pub(crate) fn waits_since(&self) -> Option<Time> {
        match &self.plan {
            Plan::Reconciliation(ranges) => ranges.waits_since(),
            _ => None,
        }
    }

    /// The peer says which of the ranges of a question differ. Returns whether that can be.
    pub(crate) fn answered(&mut self, number: u64, which: &[bool]) -> bool {
        match &mut self.plan {
            Plan::Reconciliation(ranges) => {
                ranges.answered(number, which, self.snapshot.live(), &self.against)
            }
            _ => false,
        }
    }

    /// The next frame; `None` when the sync is over, or waits for the peer.
    pub(crate) fn next_frame(&mut self, now: Time, sizes: Sizes) -> Option<Data> {
        let is_under_way = !self.message.is_empty() || !self.parts.is_empty();
        if is_under_way && let Some(chunk) = self.next_aside(sizes) {
            return Some(self.frame(Ends::Aside, chunk));
        }
        if !is_under_way {
            self.against.extend_sorted(&self.under_way);
            self.under_way.clear();
        }
        if self.message.is_empty() {
            if self.ended {
                return None;
            }
            self.message = self.next_message(now, sizes)?.encode();
        }
        let chunk = self.message.split_to(self.message.len().min(sizes.chunk));
        // A message that is larger than a frame counts as old.
        self.turns.is_for_news = !self.turns.is_news || !self.message.is_empty();
        if let Plan::Reconciliation(ranges) = &mut self.plan {
            ranges.note_sent(now, chunk.len());
        }
        let ends = match (self.message.is_empty(), self.ended) {
            (false, _) => Ends::Nothing,
            (true, false) => Ends::Message,
            (true, true) => Ends::Sync,
        };
        Some(self.frame(ends, chunk))
    }

    fn frame(&mut self, ends: Ends, chunk: Bytes) -> Data {
        let number = self.number;
        self.number += 1;
        Data {
            sync: self.id,
            number,
            kind: self.kind(),
            ends,
            chunk,
        }
    }

    fn next_message(&mut self, now: Time, sizes: Sizes) -> Option<Message> {
        // State the floor before the first piece. A tombstone covers only what its maker knew, so the receiver must
        // learn which tombstones the maker had collected.
        if self.states_floor() {
            self.begun = true;
            let floor = self.floor().clone();
            return Some(Message::Begin { floor });
        }
        let next = match self.plan {
            // A sync that breaks off would otherwise leave events that count as seen and never come.
            Plan::Everything if !holds!("takeover") && self.number > 0 => None,
            Plan::Everything => self.next_old_or_new(sizes),
            Plan::Reconciliation(_) => match self.next_comparison(now, sizes.weight()) {
                Poll::Ready(next) => next,
                Poll::Pending => return None,
            },
            Plan::Push(_) => return self.next_of_push(sizes),
        };
        Some(next.unwrap_or_else(|| {
            self.ended = true;
            let store = &self.snapshot.store;
            Message::End {
                floor: store.floor().clone(),
                context: store.context().clone(),
            }
        }))
    }

    fn next_of_push(&mut self, sizes: Sizes) -> Option<Message> {
        match self.next_unit(sizes) {
            Some(Message::Unit(unit)) if !self.walk.has_pieces(&self.snapshot, &self.against) => {
                self.end_of_push(unit)
            }
            None => self.end_of_push(Unit::default()),
            unit => unit,
        }
    }

    /// The next message of a reconciliation, `None` after the last. It may have to wait for the peer.
    fn next_comparison(&mut self, now: Time, weight: usize) -> Poll<Option<Message>> {
        let Plan::Reconciliation(reconciliation) = &mut self.plan else {
            return Poll::Ready(None);
        };
        let (snapshot, against) = (&self.snapshot, &self.against);
        if let Some(ranges) = reconciliation.next_question(now, snapshot.live(), against) {
            let first = !std::mem::replace(&mut self.begun, true);
            let context = first.then(|| snapshot.store.context().clone());
            let context = context.unwrap_or_default();
            return Poll::Ready(Some(Message::Ranges { context, ranges }));
        }
        // Missing events go while the ranges are compared.
        if reconciliation.is_ahead() {
            return Poll::Pending;
        }
        let mut part = ComparisonPart::default();
        let lacking = self.walk.add_lacking(snapshot, against, weight, &mut part);
        let waits = reconciliation.waits_since().is_some();
        if !waits {
            let rest = weight.saturating_sub(lacking);
            let statement = reconciliation.statement();
            statement.add_kept(snapshot, against, rest, &mut part);
        }
        part.unit.normalize();
        let goes_on = self.walk.is_looking();
        let is_some = goes_on || !part.kept.is_empty() || !part.unit.is_empty();
        if waits && !is_some {
            return Poll::Pending;
        }
        Poll::Ready(is_some.then_some(Message::Part(part)))
    }

    /// Sends old and new events of a sync in turn, and the rest of either when there is no more of the other.
    fn next_old_or_new(&mut self, sizes: Sizes) -> Option<Message> {
        let news = self.turns.is_for_news && self.parts.is_empty();
        let first = news.then(|| self.next_news(sizes)).flatten();
        self.turns.is_news = first.is_some();
        if let Some(message) = first.or_else(|| self.next_unit(sizes)) {
            return Some(message);
        }
        let last = self.next_news(sizes);
        self.turns.is_news = last.is_some();
        // Ask again: atomic groups whose events are all dead go last, after the news.
        last.or_else(|| self.next_unit(sizes))
    }

    fn next_news(&mut self, sizes: Sizes) -> Option<Message> {
        let unit = self.turns.waiting.take().or_else(|| self.news(sizes))?;
        self.under_way = unit.events();
        self.parts = unit.cut(sizes.part);
        self.next_part()
    }

    fn news(&mut self, sizes: Sizes) -> Option<Unit> {
        let (snapshot, against) = (&self.snapshot, &self.against);
        self.walk.news(snapshot, against, sizes.weight())
    }

    /// A message in the middle of what is under way, if there is news, its turn, and room for it in one frame.
    fn next_aside(&mut self, sizes: Sizes) -> Option<Bytes> {
        if !self.turns.is_for_news || self.turns.waiting.is_some() || !self.walk.has_news() {
            return None;
        }
        if self.states_floor() {
            let floor = self.floor().clone();
            let begin = Message::Begin { floor }.encode();
            self.begun = begin.len() <= sizes.chunk;
            return self.begun.then_some(begin);
        }
        let unit = self.news(sizes)?;
        let events = unit.events();
        let message = Message::Unit(unit);
        let bytes = message.encode();
        if bytes.len() <= sizes.chunk {
            self.turns.is_for_news = false;
            self.against.extend_sorted(&events);
            return Some(bytes);
        }
        if let Message::Unit(unit) = message {
            self.turns.waiting = Some(unit);
        }
        None
    }

    /// Returns true if a sync has to state the floor before any piece.
    fn states_floor(&self) -> bool {
        let is_sync = self.kind() == SyncKind::Ordinary;
        holds!("floorfirst") && is_sync && !self.begun && !self.floor().is_empty()
    }

    /// The next unit, or the next part of one that is too large for a message.
    fn next_unit(&mut self, sizes: Sizes) -> Option<Message> {
        if self.parts.is_empty() {
            let (snapshot, against) = (&self.snapshot, &self.against);
            let weight = match self.plan {
                Plan::Push(_) if !self.has_begun() => PUSH_WEIGHT.min(sizes.part),
                _ => sizes.weight(),
            };
            let unit = self.walk.pieces(snapshot, against, weight);
            // A sync would otherwise not end while anything is written.
            self.turns.is_last |= holds!("endless") && unit.is_none();
            let unit = unit?;
            if self.kind() == SyncKind::Ordinary && !unit.atomic_groups.is_empty() {
                // So that what is tied together is not sent again from a later view.
                self.under_way = unit.events();
                // News would otherwise be sent as if the unit under way had arrived, and be seen before that.
                if !holds!("overtake") {
                    self.against.extend_sorted(&self.under_way);
                }
            }
            if unit.weight() <= sizes.part {
                return Some(Message::Unit(unit));
            }
            self.parts = unit.cut(sizes.part);
        }
        self.next_part()
    }

    fn next_part(&mut self) -> Option<Message> {
        let part = self.parts.pop_front()?;
        Some(if self.parts.is_empty() {
            Message::Unit(part)
        } else {
            Message::Staged(part)
        })
    }

    fn end_of_push(&mut self, unit: Unit) -> Option<Message> {
        let Plan::Push(end) = &self.plan else {
            return None;
        };
        let end = end.clone();
        self.ended = true;
        // Writers would copy each block that they share with it, for as long as its frames wait.
        self.snapshot = self.snapshot.without_values();
        Some(Message::Push { end, unit })
    }
}
