//! Causal contexts: which events a replica has seen.
//!
//! Per origin a contiguous prefix plus, briefly, a few ranges (Almeida, Shoker, Baquero, *Delta
//! State Replicated Data Types*, 2018; Malkhi and Terry, *Concise Version Vectors in WinFS*, 2005).

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::hash::Hasher;

use siphasher::sip::SipHasher24;
use smallvec::SmallVec;

use crate::causality::origins::Origins;
use crate::causality::seals::{Seal, Seals};
use crate::causality::seqs::Seqs;
use crate::encoding::codec::{DecodeError, Reader, Writer};
use crate::{Dot, ReplicaId, holds};

/// Up to so many origins are looked up one by one; more are walked in step.
const FEW: usize = 8;

/// The set of events that a replica has seen, or any other set of dots. Cloning is O(1).
///
/// ```
/// use crdt_core::{Context, Dot, ReplicaId};
///
/// let (a, b) = (ReplicaId::new(1, 1), ReplicaId::new(2, 1));
/// let mut seen = Context::new();
/// seen.insert(Dot::new(a, 1));
/// seen.insert(Dot::new(b, 3));
/// assert!(seen.contains(Dot::new(b, 3)) && !seen.contains(Dot::new(b, 2)));
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Context {
    /// None of them is sealed.
    origins: Origins,
    seals: Seals,
}

impl Context {
    /// Nothing seen.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether nothing was seen.
    pub fn is_empty(&self) -> bool {
        self.origins.is_empty() && self.seals.is_empty()
    }

    /// Number of events, without those of sealed origins. The last number there is, if a peer made up more than that.
    pub fn len(&self) -> u64 {
        self.iter()
            .fold(0, |n: u64, (_, seqs)| n.saturating_add(seqs.len()))
    }

    /// Number of origins, without those that are sealed.
    pub fn origins(&self) -> usize {
        self.origins.len()
    }

    /// The seals: for each of these nodes, every event of its incarnations up to one counts as seen.
    pub fn seals(&self) -> &Seals {
        &self.seals
    }

    /// Whether all that this replica made counts as seen.
    pub fn is_sealed(&self, replica: ReplicaId) -> bool {
        self.seals.covers(replica)
    }

    /// A 64-bit digest of the events seen from this node's incarnations up to `last`. Equal digests mean equal events,
    /// but for one chance in 2^64. It includes the node's seal, so two contexts of which one has sealed differ.
    pub fn digest_up_to(&self, last: ReplicaId) -> u64 {
        let first = ReplicaId::new(last.node(), 0);
        let mut w = Writer::new();
        if let Some((sealed, digest)) = self.seals.digest_of(first) {
            w.raw(&sealed.to_bytes());
            w.raw(&digest.to_be_bytes());
        }
        for (origin, seqs) in self.origins.up_to(last) {
            w.raw(&origin.to_bytes());
            seqs.encode(&mut w);
        }
        let mut hasher = SipHasher24::new();
        hasher.write(&w.finish());
        hasher.finish()
    }

    /// From now on every event of the incarnations of a node up to this one counts as seen, and what was seen
    /// of them takes no room. For incarnations that are gone and of which every replica has seen the same;
    /// `digest` is [`digest_up_to`](Self::digest_up_to) of that. Does nothing if a later one is sealed.
    pub fn seal(&mut self, last: ReplicaId, digest: u64) {
        let incarnation = last.incarnation();
        if !self.seals.insert(
            last.node(),
            Seal {
                incarnation,
                digest,
            },
        ) {
            return;
        }
        let gone = self.origins.up_to(last);
        let gone: Vec<ReplicaId> = gone.map(|(origin, _)| origin).collect();
        for origin in gone {
            self.origins.remove(origin);
        }
    }

    /// Takes over the seals of `other` where what was seen here is what was sealed there: then nothing is
    /// lacking that it says was seen. Returns whether there was any.
    pub fn adopt_seals(&mut self, other: &Self) -> bool {
        let mut adopted = false;
        if self.seals == other.seals {
            return adopted;
        }
        for (last, digest) in other.seals.iter() {
            let is_same = || self.digest_up_to(last) == digest || !holds!("sealadopt");
            if !self.is_sealed(last) && is_same() {
                self.seal(last, digest);
                adopted = true;
            }
        }
        adopted
    }

    /// Whether the event was seen.
    #[inline]
    pub fn contains(&self, dot: Dot) -> bool {
        self.get(dot.replica)
            .is_some_and(|seqs| seqs.contains(dot.seq))
    }

    /// Returns true if this context has other events of a sealed incarnation than `other` had when it sealed it. Such
    /// replicas can't merge: an event that one of them never saw may have removed values that the other still has. If both
    /// have sealed the same incarnations, only the context with the lesser digest returns true.
    pub fn contradicts(&self, other: &Self) -> bool {
        let contradicts = |(last, digest): (ReplicaId, u64)| {
            let first = ReplicaId::new(last.node(), 0);
            match self.seals.digest_of(first) {
                Some((sealed, _)) if sealed > last => false,
                Some((sealed, own)) if sealed == last => own < digest,
                older => {
                    let any = self.origins.up_to(last).next().is_some();
                    (any || older.is_some()) && self.digest_up_to(last) != digest
                }
            }
        };
        self.seals != other.seals && other.seals.iter().any(contradicts)
    }

    /// Whether of the seals that only one of the two has, or has with another digest, the greatest is here. Of two contexts
    /// one prevails at most, whoever asks; neither does if their seals are the same. For two sides that have sealed each
    /// other's processes.
    pub fn prevails_over(&self, other: &Self) -> bool {
        let greatest = |of: &Self, beside: &Self| {
            let lacks = |seal: &(ReplicaId, u64)| beside.seals.lacks(*seal);
            of.seals.iter().filter(lacks).max()
        };
        greatest(self, other) > greatest(other, self)
    }

    /// The events seen of one origin; of a sealed one all numbers that there are.
    #[inline]
    pub fn get(&self, origin: ReplicaId) -> Option<&Seqs> {
        if self.seals.covers(origin) {
            return Some(Seqs::all());
        }
        self.origins.get(origin)
    }

    /// Origins that are not sealed, with what was seen of each, in the order of the ids.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Seqs)> {
        self.origins.iter_from(0)
    }

    /// The sets of events of the origins that are not sealed, in the order of [`iter`](Self::iter), to add some to them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Seqs> {
        self.origins.seqs_mut().iter_mut()
    }

    /// Shares the list of origins with another context if both have the same ones: it takes more memory than the rest.
    pub fn share_origins(&mut self, other: &Self) {
        self.origins.share_ids(&other.origins);
    }

    /// The part of origins that are not sealed. O(1).
    #[must_use]
    pub fn unsealed(&self) -> Self {
        Self {
            origins: self.origins.clone(),
            seals: Seals::default(),
        }
    }

    /// The greatest sequence number seen of an origin, 0 if none.
    #[inline]
    pub fn max(&self, origin: ReplicaId) -> u64 {
        self.get(origin).map_or(0, Seqs::max)
    }

    /// Adds one event.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_range(dot.replica, dot.seq, dot.seq);
    }

    /// Adds events, which must be in the order of [`Dot`] and may repeat. With another order, wrong ranges are added.
    pub fn extend_sorted(&mut self, events: &[Dot]) {
        debug_assert!(events.is_sorted());
        // New origins are put in together: each of many by itself would move all behind it.
        let mut new = Self::new();
        for events in events.chunk_by(|a, b| a.replica == b.replica) {
            let runs = events.chunk_by(|a, b| b.seq <= a.seq + 1);
            let runs: SmallVec<[_; 4]> = runs
                .map(|run| (run[0].seq, run[run.len() - 1].seq))
                .collect();
            let origin = events[0].replica;
            if self.seals.covers(origin) {
                continue;
            }
            if let Some(seqs) = self.origins.get_mut(origin) {
                seqs.insert_ranges(&runs);
            } else {
                let mut seqs = Seqs::default();
                seqs.insert_ranges(&runs);
                new.origins.insert(origin, seqs);
            }
        }
        if !new.is_empty() {
            self.union(&new);
        }
    }

    /// Adds the events `first..=last` of an origin.
    pub fn insert_range(&mut self, origin: ReplicaId, first: u64, last: u64) {
        if self.seals.covers(origin) {
            return;
        }
        if let Some(seqs) = self.origins.get_mut(origin) {
            seqs.insert_range(first, last);
        } else {
            let mut seqs = Seqs::default();
            seqs.insert_range(first, last);
            self.origins.insert(origin, seqs);
        }
    }

    /// Replaces what was seen of one origin; not of a sealed one.
    pub fn set(&mut self, origin: ReplicaId, seqs: Seqs) {
        if self.seals.covers(origin) {
            return;
        }
        if seqs.is_empty() {
            self.origins.remove(origin);
        } else {
            self.origins.insert(origin, seqs);
        }
    }

    /// Adds all events of `other`.
    pub fn union(&mut self, other: &Self) {
        if self.is_empty() {
            self.clone_from(other);
            return;
        }
        if self.seals == other.seals {
            // Many contexts are kept: they are to take memory once.
            self.seals.clone_from(&other.seals);
        } else {
            for (last, digest) in other.seals.iter() {
                self.seal(last, digest);
            }
        }
        if self.origins.join_in_step(&other.origins) {
            return;
        }
        if other.origins.len() > FEW {
            // Many contexts are kept, and most are equal: they are to take memory once.
            *self = if self.is_subset(other) {
                other.clone()
            } else {
                self.merged(other)
            };
            return;
        }
        for (origin, seqs) in other.iter() {
            match self.origins.get_mut(origin) {
                _ if self.seals.covers(origin) => {}
                Some(mine) => drop(mine.union(seqs)),
                None => self.origins.insert(origin, seqs.clone()),
            }
        }
    }

    /// The union of two that have many origins each, walked in step.
    fn merged(&self, other: &Self) -> Self {
        let most = self.origins.len().max(other.origins.len());
        let (mut ids, mut all) = (Vec::with_capacity(most), Vec::with_capacity(most));
        let theirs = other.iter().filter(|(origin, _)| !self.is_sealed(*origin));
        let (mut ours, mut theirs) = (self.iter().peekable(), theirs.peekable());
        loop {
            let order = match (ours.peek(), theirs.peek()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(a), Some(b)) => a.0.cmp(&b.0),
            };
            let one = if order == Ordering::Greater {
                theirs.next()
            } else {
                ours.next()
            };
            let more = theirs.next_if(|_| order == Ordering::Equal);
            if let Some((origin, seqs)) = one {
                let mut seqs = seqs.clone();
                if let Some((_, more)) = more {
                    seqs.union(more);
                }
                ids.push(origin);
                all.push(seqs);
            }
        }
        Self {
            origins: Origins::from_sorted(ids, all),
            seals: self.seals.clone(),
        }
    }

    /// Whether all that is sealed here is sealed in `other`.
    pub fn has_seals_in(&self, other: &Self) -> bool {
        self.seals.is_subset(&other.seals)
    }

    /// Whether all events of `self` are in `other`.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.seals.is_subset(&other.seals)
            && (self.origins.same(&other.origins) || self.has_no_more(other))
    }

    fn has_no_more(&self, other: &Self) -> bool {
        if self.origins.len() <= FEW {
            let has = |(origin, seqs): (_, &Seqs)| {
                let theirs = other.get(origin);
                theirs.is_some_and(|theirs| seqs.is_subset(theirs))
            };
            return self.iter().all(has);
        }
        let in_step = self.origins.is_subset_in_step(&other.origins);
        let has_all = |(_, seqs, theirs): (_, &Seqs, &Seqs)| seqs.is_subset(theirs);
        in_step.unwrap_or_else(|| self.beside(other).all(has_all))
    }

    /// Each origin with what was seen of it here and in another context.
    fn beside<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (ReplicaId, &'a Seqs, &'a Seqs)> {
        // Both are in order. A look-up for each origin would cost more than all else of a push in a cluster that had many.
        let (ids, all, mut at) = (other.origins.ids(), other.origins.seqs(), 0);
        self.iter().map(move |(origin, seqs)| {
            while ids.get(at).is_some_and(|own| *own < origin) {
                at += 1;
            }
            let theirs = match ids.get(at) {
                Some(own) if *own == origin => &all[at],
                _ if other.is_sealed(origin) => Seqs::all(),
                _ => Seqs::none(),
            };
            (origin, seqs, theirs)
        })
    }

    /// The ranges of `self` that are not in `other`, by origin, ascending. Seals are not among them.
    pub fn without<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (ReplicaId, u64, u64)> + 'a {
        let more = self.beside(other);
        let more = more.filter(|(_, seqs, theirs)| !seqs.is_subset(theirs));
        more.flat_map(|(origin, seqs, theirs)| {
            let ranges = seqs.without(theirs);
            ranges.map(move |(first, last)| (origin, first, last))
        })
    }

    /// The events of `self` that are not in `other`, as a set.
    pub fn difference(&self, other: &Self) -> Self {
        let mut out = Self::new();
        for (origin, first, last) in self.without(other) {
            out.insert_range(origin, first, last);
        }
        if self.seals != other.seals {
            let more = self.seals.iter();
            let more = more.filter(|(last, _)| !other.is_sealed(*last));
            more.for_each(|(last, digest)| out.seal(last, digest));
        }
        out
    }

    /// A part of this context that takes at most about `bytes` encoded: what does not fit is left
    /// out, never rounded up.
    pub fn truncated(&self, bytes: usize) -> Self {
        let size = |seqs: &Seqs| 28 + 20 * seqs.gaps();
        let mut left = bytes.saturating_sub(Seals::SIZE * self.seals.len());
        if self.iter().map(|(_, seqs)| size(seqs)).sum::<usize>() <= left {
            return self.clone();
        }
        // Without a seal nobody could tell that the rest is a part.
        let mut out = Self {
            origins: Origins::default(),
            seals: self.seals.clone(),
        };
        for (origin, seqs) in self.iter() {
            let prefix = Seqs::up_to(seqs.prefix());
            if size(&prefix) > left {
                break;
            }
            left -= size(&prefix);
            out.set(origin, prefix);
        }
        out
    }

    /// The part of these origins.
    pub fn restrict(&self, origins: impl IntoIterator<Item = ReplicaId>) -> Self {
        let mut out = Self::new();
        for origin in origins {
            if let Some(digest) = self.seals.digest_of(origin) {
                let (last, digest) = digest;
                out.seal(last, digest);
            } else if let Some(seqs) = self.origins.get(origin) {
                out.origins.insert(origin, seqs.clone());
            }
        }
        out
    }

    /// The entries that differ from those in `told`, and all seals if `told` lacks one: what a peer needs that already
    /// knows `told`.
    pub fn untold(&self, told: &Self) -> Self {
        let mut out = Self::new();
        for (origin, seqs) in self.iter() {
            if told.origins.get(origin) != Some(seqs) {
                out.origins.insert(origin, seqs.clone());
            }
        }
        if self.seals != told.seals {
            out.seals = self.seals.clone();
        }
        out
    }

    /// Writes the canonical bytes: a seal as the last incarnation that it covers, of which no number was seen,
    /// and its digest.
    pub fn encode(&self, w: &mut Writer) {
        w.count(self.entries());
        self.for_each_entry(|origin, entry| {
            w.raw(&origin.to_bytes());
            entry.encode(w);
        });
    }

    /// Origins and seals.
    pub(crate) fn entries(&self) -> usize {
        self.origins.len() + self.seals.len()
    }

    /// Origins and seals in the order of their ids.
    pub(crate) fn for_each_entry(&self, mut each: impl FnMut(ReplicaId, ContextEntry)) {
        let mut seals = self.seals.iter().peekable();
        for (origin, seqs) in self.iter() {
            while let Some((last, digest)) = seals.next_if(|(last, _)| *last < origin) {
                each(last, ContextEntry::Sealed(digest));
            }
            each(origin, ContextEntry::Seen(seqs.clone()));
        }
        for (last, digest) in seals {
            each(last, ContextEntry::Sealed(digest));
        }
    }

    /// Adds an entry behind those that are there. Returns whether it is in order.
    pub(crate) fn push_entry(&mut self, origin: ReplicaId, entry: ContextEntry) -> bool {
        let before = self.origins.ids().last().copied();
        let sealed = self.seals.last();
        if before >= Some(origin) || sealed.is_some_and(|last| last >= origin) {
            return false;
        }
        match entry {
            ContextEntry::Seen(seqs) => {
                self.origins.insert(origin, seqs);
                true
            }
            ContextEntry::Sealed(digest) => {
                // A seal replaces the entries that it covers.
                let of_it = |id: Option<ReplicaId>| id.is_some_and(|id| id.node() == origin.node());
                let alone = !of_it(before) && !of_it(sealed);
                self.seal(origin, digest);
                alone
            }
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the bytes are no canonical encoding.
    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut out = Self::new();
        for _ in 0..r.count()? {
            let origin = ReplicaId::from_bytes(r.array()?);
            if !out.push_entry(origin, ContextEntry::decode(r)?) {
                return Err(DecodeError::NotCanonical);
            }
        }
        Ok(out)
    }
}

/// A context's entry for one origin, as it is written.
pub(crate) enum ContextEntry {
    Seen(Seqs),
    /// And all before it of its node.
    Sealed(u64),
}

impl ContextEntry {
    pub(crate) fn encode(&self, w: &mut Writer) {
        match self {
            Self::Seen(seqs) => seqs.encode(w),
            Self::Sealed(digest) => {
                Seqs::default().encode(w);
                w.raw(&digest.to_be_bytes());
            }
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let seqs = Seqs::decode(r)?;
        if seqs.is_empty() {
            return Ok(Self::Sealed(u64::from_be_bytes(r.array()?)));
        }
        Ok(Self::Seen(seqs))
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()?;
        if !self.seals.is_empty() {
            write!(f, " sealed {:?}", self.seals)?;
        }
        Ok(())
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut dots: Vec<Dot> = dots.into_iter().collect();
        dots.sort_unstable();
        let mut out = Self::new();
        out.extend_sorted(&dots);
        out
    }
}
