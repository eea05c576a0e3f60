//! The values of a state, to read: as a replica has them, as its stale view does, or a transaction under way.

use std::collections::BTreeMap;
use std::ops::Bound;

use crdt_core::kernel::{ChildrenRef, NodeRef};
use crdt_core::{Crdt, Name, Shape};

use crate::keyspace::key_names::{DEADLINE, FIRST};
use crate::keyspace::lifetime::{MembersClock, deadline_of, has_value};

/// Characters behind the part of a key that it has in common with its kind, as in `cart/ann` and `session:8f3a`.
const SEPARATORS: &[u8] = b"/:|-._";
/// Keys that [`Values::prefixes`] looks at for each prefix that it may return. Names without a common part take as many.
const LOOKS: usize = 8;

/// The values of one moment, without those whose deadline has passed. Copied freely.
///
/// [`Replica::values`](crate::Replica::values), [`View::values`](crate::View::values) and
/// [`Transaction::values`](crate::Transaction::values) give them, so that what reads them is written once.
#[derive(Clone, Copy, Debug)]
pub struct Values<'a> {
    keys: ChildrenRef<'a>,
    moment: Moment,
    /// The keys with a deadline that a transaction has changed, and whether each was hidden before.
    touched: Option<&'a BTreeMap<Name, bool>>,
}

/// The time at which values are read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    /// By the [clock of the members](MembersClock), in milliseconds since 1970; zero if no key has a deadline.
    pub(crate) wall: u64,
    pub(crate) clock: MembersClock,
    /// Number of keys that stand in the tree and show nothing.
    pub(crate) hidden: usize,
}

/// The values under one key of [`Values`].
#[derive(Clone, Copy, Debug)]
pub struct KeyValues<'a> {
    places: ChildrenRef<'a>,
    deadline: Option<u64>,
}

impl<'a> Values<'a> {
    #[inline]
    pub(crate) fn new(root: Option<NodeRef<'a>>, moment: Moment) -> Self {
        Self {
            keys: root.map_or(ChildrenRef::none(), NodeRef::children),
            moment,
            touched: None,
        }
    }

    #[inline]
    pub(crate) fn with_touched(self, touched: &'a BTreeMap<Name, bool>) -> Self {
        let touched = Some(touched);
        Self { touched, ..self }
    }

    /// Returns true if a value is to be seen among what stands under a key.
    fn shows(self, places: ChildrenRef<'_>) -> bool {
        let is_over = || deadline_of(places).is_some_and(|at| at <= self.moment.wall);
        self.moment.wall == 0 || has_value(places) && !is_over()
    }

    /// The values under a key, to be asked for more than one thing.
    #[inline]
    pub fn key(self, key: &[u8]) -> Option<KeyValues<'a>> {
        let places = self.keys.get(key)?.children();
        if self.moment.wall == 0 {
            let deadline = None;
            return Some(KeyValues { places, deadline });
        }
        let deadline = deadline_of(places);
        let is_over = deadline.is_some_and(|at| at <= self.moment.wall);
        let deadline = deadline.map(|at| self.moment.clock.to_own(at));
        (!is_over && has_value(places)).then_some(KeyValues { places, deadline })
    }

    /// The tree of one shape under a key.
    pub fn value(self, key: &[u8], shape: &Shape) -> Option<NodeRef<'a>> {
        self.key(key)?.value(shape)
    }

    /// The value of type `T` under a key; of a key that is not there the empty value.
    pub fn view<T: Crdt>(self, key: &[u8]) -> T::View<'a> {
        T::view(self.value(key, &Shape::of::<T>()))
    }

    /// The shapes that have a value under a key, in order.
    pub fn shapes(self, key: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.key(key).into_iter().flat_map(KeyValues::shapes)
    }

    /// When what stands under a key ends, in milliseconds since 1970.
    pub fn deadline(self, key: &[u8]) -> Option<u64> {
        self.key(key)?.deadline
    }

    /// The keys of users from a bound on, in order, that have a value.
    pub fn keys(self, from: Bound<&[u8]>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        // The store's own keys are the first.
        let from = match from {
            Bound::Included(key) | Bound::Excluded(key) if key > FIRST => from,
            _ => Bound::Excluded(FIRST),
        };
        let keys = self.keys.iter_from(from);
        let shown = keys.filter(move |(_, place)| self.shows(place.children()));
        shown.map(|(key, _)| key)
    }

    /// Up to `limit` keys that begin with `prefix` and come after `after`, in order.
    pub(crate) fn page(self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let keys = self.keys(from).take_while(|key| key.starts_with(prefix));
        keys.take(limit).map(Name::new).collect()
    }

    /// Number of keys, as [`keys`](Self::keys) lists them.
    pub fn len(self) -> usize {
        let all = self.keys.len().saturating_sub(self.own());
        let (mut hidden, touched) = (self.moment.hidden, self.touched.into_iter().flatten());
        for (key, was_hidden) in touched {
            let place = self.keys.get(key);
            let is_hidden = place.is_some_and(|place| !self.shows(place.children()));
            hidden = hidden + usize::from(is_hidden) - usize::from(*was_hidden);
        }
        all.saturating_sub(hidden)
    }

    /// Number of keys of the store's own. There are a handful.
    fn own(self) -> usize {
        let own = self.keys.iter().take_while(|(key, _)| *key <= FIRST);
        own.count()
    }

    /// The key with so many before it, counting those that show nothing too; it may be one of these. O(log n).
    pub fn nth(self, n: usize) -> Option<&'a [u8]> {
        let (key, _) = self.keys.nth(self.own() + n)?;
        Some(key)
    }

    /// The beginnings that several keys have in common up to the first separator, in order, `most` at most, each with the number
    /// of its keys. Counts those that show nothing too. O(log n) for each.
    pub fn prefixes(self, most: usize) -> Vec<(Name, usize)> {
        let (mut found, mut at) = (Vec::new(), self.own());
        for _ in 0..most * LOOKS {
            let Some((key, _)) = self.keys.nth(at).filter(|_| found.len() < most) else {
                break;
            };
            let Some(separator) = key.iter().position(|byte| SEPARATORS.contains(byte)) else {
                at += 1;
                continue;
            };
            let prefix = &key[..=separator];
            let next = self.behind(prefix, at);
            if next - at > 1 {
                found.push((Name::new(prefix), next - at));
            }
            at = next;
        }
        found
    }

    /// The place behind the last key that begins with a prefix, as that at `first` does.
    fn behind(self, prefix: &[u8], first: usize) -> usize {
        let begins_so = |at: usize| {
            let key = self.keys.nth(at);
            key.is_some_and(|(key, _)| key.starts_with(prefix))
        };
        let (mut last, mut step) = (first, 1);
        while begins_so(last + step) {
            last += step;
            step *= 2;
        }
        let mut next = last + step;
        while last + 1 < next {
            let middle = last + (next - last) / 2;
            match begins_so(middle) {
                true => last = middle,
                false => next = middle,
            }
        }
        next
    }

    /// Returns true if there are no keys.
    pub fn is_empty(self) -> bool {
        self.keys(Bound::Unbounded).next().is_none()
    }
}

impl<'a> KeyValues<'a> {
    /// The tree of one shape.
    pub fn value(self, shape: &Shape) -> Option<NodeRef<'a>> {
        self.places.get(shape.name())
    }

    /// The tree of the shape with this name.
    pub fn place(self, shape: &[u8]) -> Option<NodeRef<'a>> {
        self.places.get(shape)
    }

    /// The shapes that have a value, in order.
    pub fn shapes(self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let names = self.places.iter().map(|(name, _)| name);
        names.filter(|name| *name != DEADLINE)
    }

    /// When it ends, in milliseconds since 1970.
    pub fn deadline(self) -> Option<u64> {
        self.deadline
    }

    /// Returns true if the same is to be seen under both keys until the same time, whichever events wrote it.
    pub fn is_same_as(self, other: KeyValues<'_>) -> bool {
        let place = |shape| self.place(shape).zip(other.place(shape));
        let is_same = |shape| place(shape).is_some_and(|(own, other)| own.has_same_values(other));
        self.deadline == other.deadline
            && self.shapes().eq(other.shapes())
            && self.shapes().all(is_same)
    }
}
