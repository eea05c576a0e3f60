//! Units: batches of events that a peer is missing, which it applies atomically.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;

use dd_crdt_causality::Dot;
use dd_crdt_encoding::{Name, Path};

use crate::delta::atomic_group::AtomicGroup;
use crate::tombstone::Tombstone;
use crate::value::Entry;

/// Length in bytes above which a path component counts as long. Size estimates count a long name
/// only once if consecutive paths share it. Otherwise, each element below such a name would fill a
/// whole delta, and every one of those deltas would repeat the name.
pub(crate) const LONG_NAME: usize = 1024;

/// A delta made of one or more complete pieces, which the receiver applies atomically.
///
/// A *piece* holds all live dots and tombstones at one path that the receiver's context is missing,
/// together with the tombstones above that path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unit {
    /// The tombstones, with their paths.
    pub tombstones: Vec<(Path, Tombstone)>,
    /// The atomic groups (transactions that changed several paths) that this delta's events belong
    /// to.
    pub atomic_groups: Vec<AtomicGroup>,
    /// The live entries, grouped by path.
    pub adds: Vec<(Path, Vec<Entry>)>,
}

impl Unit {
    /// Returns `true` if the unit has no tombstones, atomic groups or entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tombstones.is_empty() && self.atomic_groups.is_empty() && self.adds.is_empty()
    }

    /// Iterates over the dots that the receiver may add to its context after applying this delta.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let adds = self
            .adds
            .iter()
            .flat_map(|(_, entries)| entries.iter().map(|e| e.dot));
        adds.chain(self.tombstones.iter().map(|(_, tombstone)| tombstone.dot))
    }

    /// Returns [`dots`](Self::dots), sorted and deduplicated. An overwrite's tombstone and entry
    /// are a single event.
    pub fn events(&self) -> Vec<Dot> {
        let mut events = self.events_per_path();
        events.dedup();
        events
    }

    /// Like [`events`](Self::events), but an event that appears at several paths is listed once for
    /// each.
    pub fn events_per_path(&self) -> Vec<Dot> {
        let mut events = Vec::with_capacity(self.adds.len());
        for (_, entries) in &self.adds {
            events.extend(entries.iter().map(|entry| entry.dot));
        }
        events.extend(self.removals().map(|(_, tombstone)| tombstone.dot));
        Dot::sort(&mut events);
        events
    }

    /// Iterates over the tombstones of events that did not also write a value.
    pub fn removals(&self) -> impl Iterator<Item = (&Path, &Tombstone)> {
        let removals = self.tombstones_with_entries();
        removals.filter_map(|(path, tombstone, entry)| entry.is_none().then_some((path, tombstone)))
    }

    /// Iterates over the tombstones, each with the entry that its event wrote at the same path, if
    /// any. No entry is returned twice.
    pub(crate) fn tombstones_with_entries(
        &self,
    ) -> impl Iterator<Item = (&Path, &Tombstone, Option<&Entry>)> {
        // Both lists are sorted by path and then by dot.
        let (mut adds, mut last) = (&self.adds[..], None);
        self.tombstones.iter().map(move |(path, tombstone)| {
            let mut entries = &[][..];
            while let [(other, here), rest @ ..] = adds {
                // Fast path: usually both share the same path allocation.
                let is_same = Arc::ptr_eq(other, path);
                match if is_same {
                    Ordering::Equal
                } else {
                    other.cmp(path)
                } {
                    Ordering::Less => adds = rest,
                    Ordering::Equal => {
                        entries = here;
                        break;
                    }
                    Ordering::Greater => break,
                }
            }
            let is_repeated = last.replace(tombstone.dot) == Some(tombstone.dot);
            let entry = entries.iter().find(|entry| entry.dot == tombstone.dot);
            (path, tombstone, entry.filter(|_| !is_repeated))
        })
    }

    /// Appends the contents of `other`. Call [`normalize`](Self::normalize) afterwards.
    pub fn extend(&mut self, other: Unit) {
        self.tombstones.extend(other.tombstones);
        self.atomic_groups.extend(other.atomic_groups);
        self.adds.extend(other.adds);
    }

    /// Returns the approximate encoded size, in bytes.
    pub fn weight(&self) -> usize {
        let mut weight: usize = self.atomic_groups.iter().map(group_weight).sum();
        let mut previous = &[][..];
        for (path, tombstone) in &self.tombstones {
            weight += tombstone_weight(path, previous, tombstone);
            previous = path;
        }
        previous = &[];
        for (path, entries) in &self.adds {
            weight += path_weight(path, previous) + entries.iter().map(entry_weight).sum::<usize>();
            previous = path;
        }
        weight
    }

    /// Returns the number of bytes by which this delta may exceed its target size because its paths
    /// contain long names.
    ///
    /// Every delta has to repeat a long name, so we allow room for the name itself and as much
    /// again for the elements below it. The result is twice the length of the long names above the
    /// first entry and the first tombstone.
    pub fn long_name_allowance(&self) -> usize {
        let add = self.adds.first().map(|(path, _)| path);
        let tombstone = self.tombstones.first().map(|(path, _)| path);
        let paths = add.into_iter().chain(tombstone);
        paths
            .map(|path| 2 * long_bytes(path.iter().rev().skip(1)))
            .sum()
    }

    /// Returns the total length of the long names that `path` shares with the path of the last
    /// entry. An entry appended at `path` would not have to encode those names again.
    pub fn shared_name_bytes(&self, path: &[Name]) -> usize {
        shared_long_bytes(path, last_path(&self.adds))
    }

    /// Splits the unit into parts of about `weight` bytes. A tombstone, atomic group or entry that
    /// is larger than that gets a part of its own.
    ///
    /// The parts are not complete units. The receiver must reassemble them with
    /// [`extend`](Self::extend) before applying them.
    pub fn cut(self, weight: usize) -> VecDeque<Unit> {
        if self.weight() <= weight {
            return VecDeque::from([self]);
        }
        let mut parts = Parts {
            done: VecDeque::new(),
            last: Unit::default(),
            left: weight,
            weight,
        };
        for (path, tombstone) in self.tombstones {
            let part = parts
                .part_for(|part| tombstone_weight(&path, last_path(&part.tombstones), &tombstone));
            part.tombstones.push((path, tombstone));
        }
        for group in self.atomic_groups {
            parts
                .part_for(|_| group_weight(&group))
                .atomic_groups
                .push(group);
        }
        for (path, entries) in self.adds {
            for entry in entries {
                let part = parts.part_for(|part| {
                    path_weight(&path, last_path(&part.adds)) + entry_weight(&entry)
                });
                match part.adds.last_mut() {
                    Some((last, entries)) if *last == path => entries.push(entry),
                    _ => part.adds.push((path.clone(), alloc::vec![entry])),
                }
            }
        }
        parts.done.push_back(parts.last);
        parts.done
    }

    /// Sorts the contents into canonical order and removes duplicate paths, dots and atomic groups.
    pub fn normalize(&mut self) {
        self.tombstones
            .sort_by(|a, b| (&a.0, a.1.dot).cmp(&(&b.0, b.1.dot)));
        self.tombstones.dedup();
        self.atomic_groups.sort_by_key(AtomicGroup::end);
        self.atomic_groups.dedup_by_key(|group| group.end());
        self.adds.sort_by(|a, b| a.0.cmp(&b.0));
        self.adds.dedup_by(|later, earlier| {
            let same = later.0 == earlier.0;
            if same {
                earlier.1.append(&mut later.1);
            }
            same
        });
        let several = self.adds.iter_mut().filter(|(_, all)| all.len() > 1);
        for (_, entries) in several {
            entries.sort_by_key(|entry| entry.dot);
            entries.dedup_by_key(|entry| entry.dot);
        }
    }
}

/// The parts of a delta (`Unit`) that is being split by size.
struct Parts {
    done: VecDeque<Unit>,
    last: Unit,
    /// Remaining capacity of `last`, in bytes.
    left: usize,
    weight: usize,
}

impl Parts {
    /// Returns the part to add an item to, starting a new one if necessary. `size_in` returns the
    /// number of bytes that the item adds to a part.
    fn part_for(&mut self, size_in: impl Fn(&Unit) -> usize) -> &mut Unit {
        let mut bytes = size_in(&self.last);
        if bytes > self.left && !self.last.is_empty() {
            self.done.push_back(core::mem::take(&mut self.last));
            self.left = self.weight;
            bytes = size_in(&self.last);
        }
        self.left = self.left.saturating_sub(bytes);
        &mut self.last
    }
}

/// Returns the path of the last of `items`, or the empty path if there is none.
pub(crate) fn last_path<T>(items: &[(Path, T)]) -> &[Name] {
    items.last().map_or(&[], |(path, _)| path)
}

/// Estimates the encoded size of `path` when it follows the path `previous`.
pub(crate) fn path_weight(path: &[Name], previous: &[Name]) -> usize {
    let weight: usize = path.iter().map(|name| name.len() + 2).sum();
    weight - shared_long_bytes(path, previous)
}

/// Returns the total length of the long names in the common prefix of two paths.
fn shared_long_bytes(path: &[Name], other: &[Name]) -> usize {
    if long_bytes(path.iter()) == 0 {
        return 0;
    }
    let shared = path.iter().zip(other).take_while(|(a, b)| a == b);
    long_bytes(shared.map(|(name, _)| name))
}

fn long_bytes<'a>(names: impl Iterator<Item = &'a Name>) -> usize {
    let lengths = names.map(|name| name.len());
    lengths.filter(|len| *len > LONG_NAME).sum()
}

pub(crate) fn tombstone_weight(path: &[Name], previous: &[Name], tombstone: &Tombstone) -> usize {
    let cuts = tombstone
        .cuts
        .keys()
        .map(|cut| path_weight(&cut.path, path) + 40);
    path_weight(path, previous) + 24 * (1 + tombstone.seen.origins()) + cuts.sum::<usize>()
}

pub(crate) fn group_weight(group: &AtomicGroup) -> usize {
    let mut previous = &[][..];
    let paths = group.paths.iter();
    let paths =
        paths.map(|path| 8 + path_weight(path, core::mem::replace(&mut previous, &path[..])));
    8 + paths.sum::<usize>()
}

pub(crate) fn entry_weight(entry: &Entry) -> usize {
    match &entry.value {
        crate::Value::Unit => 8,
        crate::Value::Bytes(bytes) => 12 + bytes.len(),
        crate::Value::Run(_) => 40,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use dd_crdt_causality::{Context, ReplicaId};

    fn entry(seq: u64, bytes: usize) -> Entry {
        let value = if bytes == 0 {
            Value::Unit
        } else {
            Value::Bytes(alloc::vec![0; bytes].into())
        };
        let dot = Dot::new(ReplicaId::new(1, 1), seq);
        Entry { dot, value }
    }

    fn unit() -> Unit {
        let path = |name: &str| Path::from([Name::from("key"), Name::from(name)]);
        let tombstone = |seq| {
            let dot = Dot::new(ReplicaId::new(2, 1), seq);
            let seen = Context::new();
            let cuts = Default::default();
            Tombstone { dot, seen, cuts }
        };
        let group = |last| AtomicGroup {
            replica: ReplicaId::new(1, 1),
            first: last - 1,
            last,
            paths: [path("a"), path("b")].into(),
        };
        let sizes = [0, 5, 300, 0, 40, 1000, 10];
        let entries = sizes.iter().zip(1..).map(|(size, seq)| entry(seq, *size));
        let mut unit = Unit {
            tombstones: [("a", 1), ("a", 2), ("b", 3)]
                .map(|(name, seq)| (path(name), tombstone(seq)))
                .into(),
            atomic_groups: [group(2), group(5)].into(),
            adds: [
                (path("a"), entries.collect()),
                (path("b"), [entry(9, 0)].into()),
            ]
            .into(),
        };
        unit.normalize();
        unit
    }

    #[test]
    fn a_long_name_is_weighed_once_per_part() {
        let long = Name::new(&[7; 60_000]);
        let mut whole = Unit::default();
        for seq in 1..=100_u64 {
            let path = Path::from(["key".into(), long.clone(), Name::new(&seq.to_be_bytes())]);
            whole.adds.push((path, [entry(seq, 1000)].into()));
        }
        assert!(whole.weight() < 170_000);
        let parts = whole.cut(100_000);
        assert_eq!(parts.len(), 3);
        for part in parts {
            let mut w = dd_crdt_encoding::codec::Writer::new();
            part.encode(&mut w);
            assert!(w.finish().len() <= part.weight() && part.weight() <= 100_000);
        }
    }

    #[test]
    fn parts_respect_the_weight_and_reassemble_into_the_unit() {
        let whole = unit();
        for weight in 1..=whole.weight() + 1 {
            let parts = whole.clone().cut(weight);
            assert_eq!(parts.len() == 1, weight >= whole.weight(), "{weight}");
            let mut again = Unit::default();
            for part in parts {
                let entries = part.adds.iter().map(|(_, entries)| entries.len());
                let items =
                    part.tombstones.len() + part.atomic_groups.len() + entries.sum::<usize>();
                assert!(part.weight() <= weight || items == 1, "{weight}: {part:?}");
                assert!(!part.is_empty(), "{weight}");
                again.extend(part);
            }
            again.normalize();
            assert_eq!(again, whole, "{weight}");
        }
    }
}
