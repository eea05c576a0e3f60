//! Pushes of new events to peers: when one is due, and which one a peer gets.

use crate::NodeId;
use crate::replica::Replica;
use crate::replica::peer::{COUNTS_FROM_LAST, Peer, Process, SUMS_SEALS, Takes};
use crate::sync::sender::{Base, Brings, DuePush, LARGE_PUSH, MadePush, OutgoingSync, SharedPush};
use crate::time::Time;

/// More new own events than this go by a sync, piece by piece, not as one push.
pub const MAX_PUSH_EVENTS: u64 = 4096;

impl Replica {
    /// A push of many events that is due to a peer. O(1).
    ///
    /// [`poll_transmit`](Self::poll_transmit) would make it, and writers would wait for that. A caller whose replica is behind a
    /// lock [makes](DuePush::make) it without the lock instead, and hands it to [`begin_push`](Self::begin_push).
    pub fn large_push(&self, now: Time, node: &NodeId) -> Option<DuePush> {
        let process = self.peers.process(node)?;
        let is_due = process.outgoing.sync.is_none() && process.push.may_go(now);
        if !is_due || !self.sends_to(node) || process.is_fed() && !self.may_feed(now) {
            return None;
        }
        let (brings, lacking) = self.news_for(now, node)?;
        if !(LARGE_PUSH..=MAX_PUSH_EVENTS).contains(&lacking) {
            return None;
        }
        let base = base_of(process)?;
        let is_made = self.shared_push(process, &brings, &base).is_some();
        (!is_made).then(|| self.due_push_of(base, brings))
    }

    /// The next data for a peer is a push that [`large_push`](Self::large_push) gave. The replica may have been used in any way
    /// meanwhile: a push that does not fit any more is dropped.
    pub fn begin_push(&mut self, now: Time, node: &NodeId, push: MadePush) {
        let process = self.peers.process(node);
        if process.is_some_and(|process| process.outgoing.sync.is_none()) && self.sends_to(node) {
            let sync = self.new_push(now, node, push.0);
            let interval = self.config.timing.flush;
            if let (Some(sync), Ok(process)) = (sync, self.process(node)) {
                process.outgoing.sync = Some(sync);
                // Events that came meanwhile are not in it.
                process.push_after(now, interval);
            }
        }
    }

    /// A push of the newest own events, if it is due and the peer can take it. To a reader, of the newest events of all.
    pub(super) fn new_push(
        &mut self,
        now: Time,
        node: &NodeId,
        made: Option<SharedPush>,
    ) -> Option<OutgoingSync> {
        let process = self.process(node).ok()?;
        if process.push.due_at.take_if(|at| *at <= now).is_some() {
            process.push.is_due = true;
        }
        if !process.push.may_go(now) {
            return None;
        }
        if process.is_fed() && !self.may_feed(now) {
            let later = now + self.config.timing.hold;
            self.process(node).ok()?.push.due_at = Some(later);
            return None;
        }
        // Only now: where others' events go too it is a comparison of whole contexts.
        let news = self.news_for(now, node);
        let process = self.process(node).ok()?;
        process.push.is_due = false;
        let (brings, lacking) = news.filter(|(_, lacking)| *lacking > 0)?;
        process.push.last = Some(now);
        process.outgoing.syncs += 1;
        let id = process.outgoing.syncs;
        let is_small = lacking <= MAX_PUSH_EVENTS || made.is_some();
        let push = is_small.then(|| self.push_for(node, (brings, lacking), made));
        push.flatten().map(|push| push.into_sync(id)).or_else(|| {
            let (known, chunk) = (self.peers.process(node)?.known.whole(), self.sizes().chunk);
            Some(OutgoingSync::ordinary(id, self.keys.freeze(), known, chunk))
        })
    }

    /// The push for a peer that lacks so many events: the one that was made for it, the one that another peer got, or a new one.
    /// `None` if they can't go as a push.
    fn push_for(
        &mut self,
        node: &NodeId,
        (brings, lacking): (Brings, u64),
        made: Option<SharedPush>,
    ) -> Option<SharedPush> {
        let process = self.peers.process(node)?;
        let (base, slot) = (base_of(process)?, slot_of(process));
        let push = match made.filter(|made| made.fits(&brings, &base)) {
            Some(made) => made,
            None if lacking > MAX_PUSH_EVENTS => return None,
            None => {
                if let Some(shared) = self.shared_push(process, &brings, &base) {
                    return Some(shared.clone());
                }
                let _shown = self.keys.show();
                self.due_push_of(base, brings).make().0?
            }
        };
        let has_others = self.peers.processes().nth(1).is_some();
        self.shared_pushes[slot] = has_others.then(|| push.for_others()).flatten();
        Some(push)
    }

    /// The push that another peer got, if it serves this one too.
    fn shared_push(&self, process: &Process, brings: &Brings, base: &Base) -> Option<&SharedPush> {
        let shared = self.shared_pushes[slot_of(process)].as_ref();
        shared.filter(|push| push.is_current(self.keys.context()) && push.fits(brings, base))
    }

    fn due_push_of(&self, base: Base, brings: Brings) -> DuePush {
        DuePush {
            snapshot: self.keys.freeze(),
            base,
            brings,
            sizes: self.sizes(),
            hashes: self.keys.hashes(),
        }
    }

    /// Pushes own events now, without collecting more, and asks those to whom nothing is pushed whether they have them.
    pub fn push_now(&mut self, now: Time) {
        self.schedule_pushes(now);
        self.ask_far_members();
        for process in self.peers.processes_mut() {
            if process.push.due_at.take().is_some() {
                process.push.is_due = true;
            }
        }
    }

    /// While somebody waits for others to have what was written here, a push waits for the acknowledgement of
    /// the one before and for nothing else: what is written meanwhile goes together.
    pub(super) fn hurry_pushes(&mut self) {
        for process in self.peers.processes_mut() {
            process.hurry_push();
        }
    }

    /// As [`hurry_pushes`](Self::hurry_pushes), if anybody waits, for a peer that has acknowledged one.
    pub(super) fn hurry_push(&mut self, node: &NodeId) {
        if self.quorum.has_writers()
            && let Ok(process) = self.process(node)
        {
            process.hurry_push();
        }
    }

    /// Whether everything that this replica wrote was handed out for a peer, or the peer has it. Also true for a peer that is not
    /// up: nothing can be handed out for it. And for a reader: nobody waits for these. Of other regions one member is enough.
    pub fn has_sent_all(&self, node: &NodeId) -> bool {
        let newest = self.keys.context().max(self.config.replica);
        self.holds_own(node, |process| {
            let base = process.outgoing.base.as_ref();
            let sent = base.map_or(0, |base| base.max(self.config.replica));
            let is_sent = process.is_pushed_to() && process.outgoing.sync.is_none();
            process.known.max(self.config.replica) >= newest || is_sent && sent >= newest
        })
    }

    /// As [`has_sent_all`](Self::has_sent_all), where the peer has said that it has everything.
    pub fn has_received_all(&self, node: &NodeId) -> bool {
        let own = self.config.replica;
        let newest = self.keys.context().max(own);
        self.holds_own(node, |process| process.known.max(own) >= newest)
    }

    /// Returns true if a peer, or somebody who passes everything on to it, has what was written here, as `has` finds.
    fn holds_own(&self, node: &NodeId, has: impl Fn(&Process) -> bool) -> bool {
        let peer = self.peers.get(node);
        let Some((peer, process)) = peer.and_then(|peer| Some((peer, peer.process.as_ref()?)))
        else {
            return true;
        };
        let mut far = self.peers.values().filter(|other| other.is_far);
        let far_has = |other: &Peer| other.process.as_ref().is_some_and(&has);
        self.gives_nothing()
            || process.is_reader()
            || has(process)
            || peer.is_far && far.any(far_has)
    }

    /// Own events are to be pushed to every peer that is up, and all events to readers: at once if the last push is a while
    /// ago, otherwise with what else comes until the interval is over.
    pub(super) fn schedule_pushes(&mut self, now: Time) {
        let (own, interval) = (self.config.replica, self.config.timing.flush);
        let here = self.keys.context();
        let newest = (own, here.max(own));
        for process in self.peers.processes_mut() {
            process.schedule_push(now, here, newest, interval);
        }
        self.schedule_forgetting(now);
    }

    /// As [`schedule_pushes`](Self::schedule_pushes), to one peer.
    pub(super) fn schedule_push(&mut self, now: Time, node: &NodeId) {
        let (own, interval) = (self.config.replica, self.config.timing.flush);
        let here = self.keys.context().clone();
        let newest = (own, here.max(own));
        if let Ok(process) = self.process(node) {
            process.schedule_push(now, &here, newest, interval);
        }
        self.schedule_forgetting(now);
    }
}

/// The state that the next push to a peer builds on.
fn base_of(process: &Process) -> Option<Base> {
    let (outgoing, counts) = (&process.outgoing, process.features & COUNTS_FROM_LAST != 0);
    Some(Base {
        context: outgoing.base.clone()?,
        floor: outgoing.floor.clone(),
        last_end: outgoing.last_end.clone().filter(|_| counts),
        sums_seals: process.features & SUMS_SEALS != 0,
    })
}

/// One shared push is kept for members, and one for the peers that are fed.
fn slot_of(process: &Process) -> usize {
    usize::from(process.takes() != Takes::Own)
}
