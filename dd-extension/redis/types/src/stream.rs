//! Streams: entries in the order of their ids, and groups of consumers that share them out.
//!
//! Each incarnation of a cluster node appends to its own log, and a reader's position is one ID per
//! log. During a sync, new entries of a log can overtake older ones, so readers only advance over
//! the gapless prefix of the causal context: see [`LogsView::deliverable`] and [`Position`].

mod authors;
mod position;
mod retirement;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use crdt_core::kernel::{ChildrenRef, Cursor, NodeRef};
use crdt_core::{
    Crdt, Element, LwwMap, LwwRegister, MaxRegister, OrMap, OrSet, PayloadError, ShapeText, codec,
    record,
};
use serde::{Deserialize, Serialize};

pub use self::position::{Horizon, Position};
use crate::Blob;

/// The id of an entry: milliseconds since 1970, and a number that tells apart those of one millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u128);

impl Id {
    /// The greatest.
    pub const MAX: Self = Self(u128::MAX);

    /// An id of its two numbers.
    pub const fn new(millis: u64, seq: u64) -> Self {
        Self((millis as u128) << 64 | seq as u128)
    }

    /// Milliseconds since 1970.
    pub const fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// The number in the millisecond.
    pub const fn seq(self) -> u64 {
        self.0 as u64
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.seq())
    }
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its number among all that its node ever added to the stream, from 1.
    pub number: u64,
    /// Fields and their values, in turn.
    pub fields: Vec<Blob>,
}

/// An entry that a consumer has had and not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The consumer.
    pub consumer: Blob,
    /// When it got the entry last, in milliseconds since 1970.
    pub at: u64,
    /// How often somebody got it.
    pub times: u64,
}

/// When a consumer was there last, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// It asked for entries.
    pub asked: u64,
    /// It got some; 0 if it never did.
    pub got: u64,
}

record! {
    /// A stream.
    pub struct RedisStream: "redis_stream", RedisStreamView, RedisStreamEdit {
        /// Its entries.
        entries: Logs,
        /// The id and the number of the last entry of a node, where that entry is not there any more.
        ends: OrMap<u64, MaxRegister<(u128, u64)>>,
        /// The node and incarnation that write each log, until the log is retired.
        writers: OrMap<u64, MaxRegister<(u64, u64)>>,
        /// The greatest id of those that were deleted one by one.
        deleted: MaxRegister<u128>,
        /// Its groups of consumers, by name.
        groups: OrMap<Vec<u8>, StreamGroup>,
    }
}

record! {
    /// Consumers who share the entries of a stream.
    pub struct StreamGroup: "redis_stream_group", StreamGroupView, StreamGroupEdit {
        /// It begins behind this id.
        begin: LwwRegister<u128>,
        /// The last entry of each node that somebody got.
        passed: OrMap<u64, MaxRegister<u128>>,
        /// A copy of `passed` by epoch and log, which identifies progress that was made
        /// concurrently with `XGROUP SETID` or `XGROUP DESTROY`.
        marks: OrMap<(Epoch, u64), MaxRegister<u128>>,
        /// Ranges that were delivered beyond a gap: the last ID by epoch, log and first ID.
        ahead: OrMap<(Epoch, (u64, u128)), MaxRegister<u128>>,
        /// The epochs that started at `$`. In these, a log without progress is read from its
        /// first entry instead of from `begin`.
        dollar_starts: OrSet<Epoch>,
        /// The entries that are not acknowledged.
        pending: LwwMap<u128, Pending>,
        /// Its consumers, by name.
        consumers: LwwMap<Vec<u8>, Seen>,
    }
}

/// The timestamp and value of the write that set a group's start position.
type Epoch = (u64, u128);

/// The entries of a stream: for each node a map from ids to entries.
#[derive(Debug)]
pub struct Logs(());

/// The entries that one node added.
type Log = LwwMap<u128, Entry>;

impl Crdt for Logs {
    type View<'a> = LogsView<'a>;
    type Edit<'a> = LogsEdit<'a>;

    fn shape(out: &mut ShapeText) {
        OrMap::<u64, Log>::shape(out);
    }

    fn view(node: Option<NodeRef<'_>>) -> LogsView<'_> {
        LogsView(node)
    }

    fn edit(cursor: Cursor<'_>) -> LogsEdit<'_> {
        LogsEdit(cursor)
    }
}

/// Reads the entries of a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogsView<'a>(Option<NodeRef<'a>>);

/// Changes the entries of a stream.
#[derive(Debug)]
pub struct LogsEdit<'a>(Cursor<'a>);

impl Serialize for LogsView<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        OrMap::<u64, Log>::view(self.0).serialize(serializer)
    }
}

impl<'a> LogsView<'a> {
    /// The log of each node that has entries here.
    fn logs(self) -> impl Iterator<Item = (u64, ChildrenRef<'a>)> {
        let logs = self.0.map_or(ChildrenRef::none(), NodeRef::children);
        logs.iter()
            .filter_map(|(name, log)| Some((u64::decode(name)?, log.children())))
    }

    /// Number of entries.
    pub fn len(self) -> usize {
        self.logs().map(|(_, log)| log.len()).sum()
    }

    /// Whether there are none.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The entries from one id to another, with both.
    pub fn between(self, first: Id, last: Id) -> Entries<'a> {
        self.places(|_, log| {
            let end = last
                .0
                .checked_add(1)
                .map_or(log.len(), |end| below(log, end));
            below(log, first.0)..end
        })
    }

    /// The entries that a reader has not had.
    pub fn behind(self, had: &Had) -> Entries<'a> {
        self.places(|node, log| {
            let next = had.of(node).0.checked_add(1);
            next.map_or(log.len(), |next| below(log, next))..log.len()
        })
    }

    fn places(self, places: impl Fn(u64, ChildrenRef<'a>) -> Range<usize>) -> Entries<'a> {
        let part = |(node, log)| Part {
            node,
            log,
            left: places(node, log),
            first: None,
            last: None,
        };
        Entries(self.logs().map(part).collect())
    }

    /// The last entry of a node.
    fn last_of(self, node: u64) -> Option<Found<'a>> {
        let log = self.0?.children().get(&node.to_be_bytes())?.children();
        found(node, log.last()?)
    }
}

/// Number of entries in a log with a lesser id.
fn below(log: ChildrenRef<'_>, id: u128) -> usize {
    let id = id.to_be_bytes();
    // Mostly the newest ones are asked for.
    if log.last().is_none_or(|(last, _)| last < &id[..]) {
        return log.len();
    }
    let (mut start, mut end) = (0, log.len());
    while start < end {
        let middle = start.midpoint(end);
        if log.nth(middle).is_some_and(|(name, _)| name < &id[..]) {
            start = middle + 1;
        } else {
            end = middle;
        }
    }
    start
}

/// The entries of a stream that a reader has had.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Had {
    /// Everything up to this id, of nodes of which nothing else is said.
    pub up_to: Id,
    /// For these nodes it is another one.
    pub of_nodes: BTreeMap<u64, Id>,
}

impl Had {
    fn of(&self, node: u64) -> Id {
        self.of_nodes.get(&node).copied().unwrap_or(self.up_to)
    }

    /// Notes an entry that it gets.
    pub fn note(&mut self, found: &Found<'_>) {
        let of_node = self.of_nodes.entry(found.node).or_default();
        *of_node = found.id.max(*of_node);
    }

    /// The greatest id that it knows.
    pub fn last(&self) -> Id {
        let of_nodes = self.of_nodes.values().copied();
        of_nodes.fold(self.up_to, Id::max)
    }
}

/// An entry of a stream, at its place.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The node that added it.
    pub node: u64,
    /// Its id.
    pub id: Id,
    place: NodeRef<'a>,
}

fn found<'a>(node: u64, (name, place): (&'a [u8], NodeRef<'a>)) -> Option<Found<'a>> {
    let id = Id(u128::decode(name)?);
    Some(Found { node, id, place })
}

impl<'a> Found<'a> {
    fn reader(&self) -> Result<codec::Reader<'a>, PayloadError> {
        let encoded = LwwRegister::<Entry>::view(Some(self.place)).encoded();
        encoded.map(codec::Reader::new).ok_or(PayloadError::Header)
    }

    /// Its number among all that its node ever added to the stream.
    fn number(&self) -> Result<u64, PayloadError> {
        self.reader()?.varint().map_err(|_| PayloadError::Header)
    }

    /// Its fields and their values, in turn. Nothing is copied.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if it is no entry.
    pub fn fields(&self) -> Result<Vec<&'a [u8]>, PayloadError> {
        let mut reader = self.reader()?;
        // Postcard writes numbers and lengths as the codec does.
        let mut read = || -> Result<Vec<&'a [u8]>, codec::DecodeError> {
            reader.varint()?;
            let count = reader.count()?;
            (0..count).map(|_| reader.bytes()).collect()
        };
        read().map_err(|_| PayloadError::Header)
    }
}

/// Entries of a stream in the order of their ids.
#[derive(Clone, Debug)]
pub struct Entries<'a>(Vec<Part<'a>>);

/// Entries of one node.
#[derive(Clone, Debug)]
struct Part<'a> {
    node: u64,
    log: ChildrenRef<'a>,
    /// The places of those that are left.
    left: Range<usize>,
    /// The first and the last of them, once they were looked up.
    first: Option<Found<'a>>,
    last: Option<Found<'a>>,
}

impl<'a> Part<'a> {
    fn look(&self, place: usize) -> Option<Found<'a>> {
        let is_left = self.left.contains(&place);
        is_left.then(|| found(self.node, self.log.nth(place)?))?
    }
}

impl Entries<'_> {
    /// How many are left.
    pub fn count_left(&self) -> usize {
        self.0.iter().map(|part| part.left.len()).sum()
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Found<'a>;

    fn next(&mut self) -> Option<Found<'a>> {
        let heads = self.0.iter_mut().filter_map(|part| {
            part.first = part.first.or_else(|| part.look(part.left.start));
            Some((part.first?, part))
        });
        let (next, part) = heads.min_by_key(|(first, _)| first.id)?;
        part.left.start += 1;
        part.first = None;
        Some(next)
    }
}

impl DoubleEndedIterator for Entries<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let heads = self.0.iter_mut().filter_map(|part| {
            part.last = part
                .last
                .or_else(|| part.look(part.left.end.checked_sub(1)?));
            Some((part.last?, part))
        });
        let (next, part) = heads.max_by_key(|(last, _)| last.id)?;
        part.left.end -= 1;
        part.last = None;
        Some(next)
    }
}

impl LogsEdit<'_> {
    /// The node that writes.
    pub fn node(&self) -> u64 {
        self.0.replica().node()
    }

    /// Returns the key of the writing incarnation's log. A restarted node may lack entries of its
    /// previous process, so the two must not share a log.
    pub fn incarnation_log(&self) -> u64 {
        /// An odd multiplier, which spreads the incarnation over the high bits that IDs use.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        let replica = self.0.replica();
        replica.node() ^ replica.incarnation().wrapping_mul(SPREAD)
    }

    /// Puts an entry into the log of a node.
    pub fn put(&mut self, node: u64, id: Id, entry: &Entry) {
        OrMap::<u64, Log>::edit(self.0.reborrow())
            .entry(&node)
            .insert(&id.0, entry);
    }

    fn remove(&mut self, node: u64, id: Id) -> bool {
        let mut logs = OrMap::<u64, Log>::edit(self.0.reborrow());
        logs.entry(&node).remove(&id.0)
    }
}

impl<'a> RedisStreamView<'a> {
    /// The greatest id that was ever there, and how many entries were.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if something is no entry.
    pub fn end(&self) -> Result<(Id, u64), PayloadError> {
        let ended = self.ends().keys();
        let mut nodes: Vec<u64> = ended
            .chain(self.entries().logs().map(|log| log.0))
            .collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.into_iter().try_fold((Id::default(), 0), |sum, node| {
            let (last, number) = self.end_of(node)?;
            Ok((last.max(sum.0), sum.1 + number))
        })
    }

    /// The state of a reader that has had everything.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if something is no entry.
    pub fn had_all(&self) -> Result<Had, PayloadError> {
        let last = |(node, _)| Some((node, self.entries().last_of(node)?.id));
        Ok(Had {
            up_to: self.end()?.0,
            of_nodes: self.entries().logs().filter_map(last).collect(),
        })
    }

    /// The [end](Self::end) of what one node added.
    fn end_of(&self, node: u64) -> Result<(Id, u64), PayloadError> {
        let gone = self.ends().get(&node).and_then(|end| end.get());
        let gone = gone.map_or_else(Default::default, |(id, number)| (Id(id), number));
        match self.entries().last_of(node).filter(|last| last.id > gone.0) {
            Some(last) => Ok((last.id, last.number()?)),
            None => Ok(gone),
        }
    }
}

impl RedisStreamEdit<'_> {
    /// Adds an entry of fields and their values in turn.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the last one is no entry.
    pub fn add(&mut self, id: Id, fields: Vec<Blob>) -> Result<(), PayloadError> {
        let log = self.entries().incarnation_log();
        self.add_to(log, id, fields)
    }

    /// Returns the log that a node without peers writes to, and records it as the log's writer.
    ///
    /// The node continues one of its earlier logs, so that restarts add no bookkeeping. If it has
    /// none, it may have lost its data and have peers that it does not know yet, so it starts a log
    /// that no earlier process can have used.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
    pub fn claim_log(&mut self) -> Result<u64, PayloadError> {
        let replica = self.entries().0.replica();
        let node = replica.node();
        // Earlier versions keyed the log by the node alone.
        if self.view().end_of(node)?.1 > 0 {
            return Ok(node);
        }
        let earlier = self
            .view()
            .writers()
            .iter()
            .find_map(|(log, writer)| (writer.get()?.0 == node).then_some(log));
        let log = earlier.unwrap_or_else(|| self.entries().incarnation_log());
        self.writers()
            .entry(&log)
            .ensure(&(node, replica.incarnation()));
        Ok(log)
    }

    /// Appends an entry to `log`, which no other process may write to concurrently.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the last entry of the log is malformed.
    pub fn add_to(&mut self, log: u64, id: Id, fields: Vec<Blob>) -> Result<(), PayloadError> {
        let (_, number) = self.view().end_of(log)?;
        if number == 0 && log == self.entries().incarnation_log() {
            let writer = self.entries().0.replica();
            self.writers()
                .entry(&log)
                .raise(&(writer.node(), writer.incarnation()));
        }
        let number = number + 1;
        self.entries().put(log, id, &Entry { number, fields });
        Ok(())
    }

    /// Removes an entry of a node. What the stream knows of its end stays.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if it is none.
    pub fn remove(&mut self, node: u64, id: Id) -> Result<bool, PayloadError> {
        let (last, number) = self.view().end_of(node)?;
        if last == id {
            self.ends().entry(&node).ensure(&(id.0, number));
            // If another node retires the log concurrently, this record must be retired again.
            if let Some(writer) = self
                .view()
                .writers()
                .get(&node)
                .and_then(|writer| writer.get())
            {
                self.writers().entry(&node).raise(&writer);
            }
        }
        Ok(self.entries().remove(node, id))
    }

    /// Sets the greatest id that was ever there, and how many entries were if that is given.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if something is no entry.
    pub fn set_end(&mut self, id: Id, added: Option<u64>) -> Result<(), PayloadError> {
        let node = self.entries().node();
        self.set_end_in(node, id, added)
    }

    /// Like [`set_end`](Self::set_end), but records the end in the log with the key `node`.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
    pub fn set_end_in(
        &mut self,
        node: u64,
        id: Id,
        added: Option<u64>,
    ) -> Result<(), PayloadError> {
        let (_, own) = self.view().end_of(node)?;
        let (_, all) = self.view().end()?;
        let own = added.map_or(own, |added| added.saturating_sub(all - own));
        let nodes: Vec<u64> = self.view().ends().keys().collect();
        for other in nodes {
            let (last, number) = self.view().end_of(other)?;
            self.ends().remove(&other);
            if other != node {
                self.ends().entry(&other).raise(&(last.min(id).0, number));
            }
        }
        self.ends().entry(&node).raise(&(id.0, own));
        Ok(())
    }
}

/// A stream, apart from the store.
#[derive(Clone, Debug)]
pub struct Copied {
    entries: Vec<(u64, Id, Entry)>,
    ends: Vec<(u64, (u128, u64))>,
    writers: Vec<(u64, (u64, u64))>,
    deleted: Option<u128>,
    groups: Vec<CopiedGroup>,
}

#[derive(Clone, Debug)]
struct CopiedGroup {
    name: Vec<u8>,
    position: Position,
    pending: Vec<(u128, Pending)>,
    consumers: Vec<(Vec<u8>, Seen)>,
}

impl RedisStreamView<'_> {
    /// Copies all of it.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if something can't be read.
    pub fn copy(&self) -> Result<Copied, PayloadError> {
        let entry = |found: Found<'_>| {
            let fields = found.fields()?.into_iter();
            let fields = fields.map(|field| Blob(field.to_vec())).collect();
            let number = found.number()?;
            Ok((found.node, found.id, Entry { number, fields }))
        };
        let ends = self.ends().iter();
        let group = |(name, group): (Vec<u8>, StreamGroupView<'_>)| {
            let pending = group.pending().iter().map(|(id, one)| Ok((id, one?)));
            let consumers = group.consumers().iter().map(|(name, one)| Ok((name, one?)));
            Ok(CopiedGroup {
                name,
                position: group.position()?,
                pending: pending.collect::<Result<_, PayloadError>>()?,
                consumers: consumers.collect::<Result<_, PayloadError>>()?,
            })
        };
        let entries = self.entries().between(Id::default(), Id::MAX);
        Ok(Copied {
            entries: entries.map(entry).collect::<Result<_, PayloadError>>()?,
            ends: ends
                .filter_map(|(node, end)| Some((node, end.get()?)))
                .collect(),
            writers: self
                .writers()
                .iter()
                .filter_map(|(log, writer)| Some((log, writer.get()?)))
                .collect(),
            deleted: self.deleted().get(),
            groups: self
                .groups()
                .iter()
                .filter(|(_, group)| group.exists())
                .map(group)
                .collect::<Result<_, PayloadError>>()?,
        })
    }
}

impl RedisStreamEdit<'_> {
    /// Adds all that a copy has.
    pub fn put(&mut self, copied: &Copied) {
        for (node, id, entry) in &copied.entries {
            self.entries().put(*node, *id, entry);
        }
        for (node, end) in &copied.ends {
            self.ends().entry(node).raise(end);
        }
        for (log, writer) in &copied.writers {
            self.writers().entry(log).raise(writer);
        }
        if let Some(deleted) = &copied.deleted {
            self.deleted().raise(deleted);
        }
        for copied in &copied.groups {
            let mut groups = self.groups();
            let mut group = groups.entry(&copied.name);
            group.start_at(&copied.position);
            for (id, pending) in &copied.pending {
                group.pending().insert(id, pending);
            }
            for (name, seen) in &copied.consumers {
                group.consumers().insert(name, seen);
            }
        }
    }
}

impl StreamGroupView<'_> {
    /// Returns false if this is only what a concurrent read left of a destroyed group.
    pub fn exists(&self) -> bool {
        // Nodes that write no marks may have a group in use that has no start position.
        !self.begin().is_empty() || (self.marks().is_empty() && !self.passed().is_empty())
    }

    /// Identifies the write that set the start position, by its timestamp and value.
    fn epoch(&self) -> Result<Epoch, PayloadError> {
        Ok(self.epoch_of(self.begin().get()?.unwrap_or_default()))
    }

    fn epoch_of(&self, begin: u128) -> Epoch {
        let stamp = self.begin().timestamp().map_or(0, |stamp| stamp.to_bits());
        (stamp, begin)
    }

    /// The entries that its consumers have had.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if it has no id.
    pub fn had(&self) -> Result<Had, PayloadError> {
        let passed = self.passed().iter();
        let mut of_nodes: BTreeMap<u64, Id> = passed
            .filter_map(|(node, id)| Some((node, Id(id.get()?))))
            .collect();
        let (epoch, mut current) = (self.epoch()?, Vec::new());
        for ((mark_epoch, log), id) in self.marks().iter() {
            let id = Id(id.get().unwrap_or_default());
            if mark_epoch == epoch {
                current.push((log, id));
            } else if of_nodes.get(&log) == Some(&id) && self.is_copy_of_passed(mark_epoch, log) {
                of_nodes.remove(&log);
            }
        }
        for (log, id) in current {
            let passed = of_nodes.entry(log).or_default();
            *passed = id.max(*passed);
        }
        Ok(Had {
            up_to: Id(self.begin().get()?.unwrap_or_default()),
            of_nodes,
        })
    }
}

impl StreamGroupEdit<'_> {
    /// Has it go on behind an id.
    pub fn begin_behind(&mut self, id: Id) {
        self.passed().clear();
        self.marks().clear();
        self.ahead().clear();
        self.dollar_starts().clear();
        self.begin().set(&id.0);
    }
}
