//! Redis streams: entries ordered by ID, and consumer groups that share them.
//!
//! Each incarnation of a cluster node appends to its own log, and a reader's position is one ID per
//! log. During a sync, new entries of a log can overtake older ones, so readers only advance over
//! the gapless prefix of the causal context: see [`LogsView::deliverable`] and [`Position`].

mod append;
mod authors;
mod entries;
mod pending;
mod position;
mod retirement;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use crdt_core::kernel::{ChildrenRef, Cursor, NodeRef, codec};
use crdt_core::{
    Crdt, Element, LwwMap, LwwRegister, MaxRegister, OrMap, OrSet, Payload, PayloadError, record,
};
use serde::{Deserialize, Serialize};

pub use self::append::Tails;
pub use self::entries::Entries;
pub use self::position::{Horizon, Position};
use crate::Blob;

/// An entry ID: milliseconds since the Unix epoch, and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u128);

impl Id {
    /// The greatest possible ID.
    pub const MAX: Self = Self(u128::MAX);

    /// Creates an ID from a timestamp and a sequence number.
    pub const fn new(millis: u64, seq: u64) -> Self {
        Self((millis as u128) << 64 | seq as u128)
    }

    /// Returns the timestamp in milliseconds since the Unix epoch.
    pub const fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Returns the sequence number within the millisecond.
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
    /// The entry's 1-based index among all entries that its writer ever added to the stream.
    pub number: u64,
    /// Alternating field names and values.
    pub fields: Vec<Blob>,
}

impl Payload for Entry {}

/// An entry that was delivered to a consumer but not yet acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The consumer that owns the entry.
    pub consumer: Blob,
    /// Time of the last delivery, in milliseconds since the Unix epoch.
    pub at: u64,
    /// Number of deliveries.
    pub times: u64,
}

impl Payload for Pending {}

/// A consumer's last activity, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// When the consumer last requested entries.
    pub asked: u64,
    /// When the consumer last received entries, or 0 if it never has.
    pub got: u64,
}

impl Payload for Seen {}

record! {
    /// A Redis stream.
    pub struct RedisStream: "redis_stream", RedisStreamView, RedisStreamEdit {
        /// The entries.
        entries: Logs,
        /// For each writer's log whose last entry has been removed, the ID of that entry and its
        /// 1-based index in the log.
        ends: OrMap<u64, MaxRegister<(u128, u64)>>,
        /// The node and incarnation that write each log. A log is removed from this map once it is
        /// empty and can't grow again.
        writers: OrMap<u64, MaxRegister<(u64, u64)>>,
        /// The greatest ID deleted with `XDEL`.
        deleted: MaxRegister<u128>,
        /// The consumer groups, by name.
        groups: OrMap<Vec<u8>, StreamGroup>,
    }
}

record! {
    /// A consumer group, whose consumers share the entries of a stream.
    pub struct StreamGroup: "redis_stream_group", StreamGroupView, StreamGroupEdit {
        /// The ID after which the group starts reading.
        begin: LwwRegister<u128>,
        /// The ID of the last entry delivered from each writer's log of entries.
        passed: OrMap<u64, MaxRegister<u128>>,
        /// A copy of `passed`, keyed by epoch and log. An epoch identifies the write that set the
        /// group's start position, so this copy reveals progress that was made concurrently with
        /// `XGROUP SETID` or `XGROUP DESTROY`.
        marks: OrMap<(Epoch, u64), MaxRegister<u128>>,
        /// Ranges of entries that were delivered while earlier entries were still missing. Maps the
        /// epoch, the log and the range's first ID to its last ID.
        ahead: OrMap<(Epoch, (u64, u128)), MaxRegister<u128>>,
        /// The start positions (epochs) that were set with `$`. For these, a log that the group has
        /// not read yet is read from its first entry instead of from `begin`.
        dollar_starts: OrSet<Epoch>,
        /// The delivered but unacknowledged entries, by ID.
        pending: LwwMap<u128, Pending>,
        /// The consumers, by name.
        consumers: LwwMap<Vec<u8>, Seen>,
        /// By how much `ENTRIESREAD` exceeded the number of entries before the start position, and
        /// the epoch of that position.
        read_offset: LwwRegister<(Epoch, i64)>,
    }
}

/// The timestamp and value of the write that set a group's start position.
type Epoch = (u64, u128);

/// The entries of a stream, stored as one log per writer. Each log maps IDs to entries.
#[derive(Debug)]
pub struct Logs(());

/// The entries added by one writer.
type Log = LwwMap<u128, Entry>;

impl Crdt for Logs {
    type View<'a> = LogsView<'a>;
    type Edit<'a> = LogsEdit<'a>;

    fn shape(out: &mut String) {
        OrMap::<u64, Log>::shape(out);
    }

    fn view(node: Option<NodeRef<'_>>) -> LogsView<'_> {
        LogsView(node)
    }

    fn edit(cursor: Cursor<'_>) -> LogsEdit<'_> {
        LogsEdit(cursor)
    }
}

/// Read access to the entries of a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogsView<'a>(Option<NodeRef<'a>>);

/// Write access to the entries of a stream.
#[derive(Debug)]
pub struct LogsEdit<'a>(Cursor<'a>);

impl Serialize for LogsView<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        OrMap::<u64, Log>::view(self.0).serialize(serializer)
    }
}

impl<'a> LogsView<'a> {
    /// Iterates over the non-empty logs and their keys.
    fn logs(self) -> impl Iterator<Item = (u64, ChildrenRef<'a>)> {
        let logs = self.0.map_or(ChildrenRef::none(), NodeRef::children);
        logs.iter()
            .filter_map(|(name, log)| Some((u64::decode(name)?, log.children())))
    }

    /// Iterates over the last entry of each log, in the order of the logs' keys.
    fn last_entries(self) -> impl Iterator<Item = Found<'a>> {
        self.logs()
            .filter_map(|(node, log)| found(node, log.last()?))
    }

    /// Returns the number of non-empty logs.
    fn log_count(self) -> usize {
        self.0.map_or(0, |logs| logs.children().len())
    }

    fn log(self, node: u64) -> Option<ChildrenRef<'a>> {
        Some(self.0?.children().get(&node.to_be_bytes())?.children())
    }

    /// Returns the number of entries.
    pub fn len(self) -> usize {
        self.logs().map(|(_, log)| log.len()).sum()
    }

    /// Returns true if there are no entries.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the entries with IDs from `first` to `last`, inclusive.
    pub fn between(self, first: Id, last: Id) -> Entries<'a> {
        self.places(|_, log| {
            let end = last
                .0
                .checked_add(1)
                .map_or_else(|| log.len(), |end| below(log, end));
            below(log, first.0)..end
        })
    }

    /// Returns the entries that a reader at the position `had` has not received.
    pub fn behind(self, had: &Had) -> Entries<'a> {
        self.places(|node, log| through(log, had.of(node))..log.len())
    }

    fn places(self, places: impl Fn(u64, ChildrenRef<'a>) -> Range<usize>) -> Entries<'a> {
        let mut entries = Entries(Vec::with_capacity(self.log_count()));
        for (node, log) in self.logs() {
            entries.add(node, log, places(node, log));
        }
        entries
    }

    /// Returns the last entry of the log with key `node`.
    fn last_of(self, node: u64) -> Option<Found<'a>> {
        found(node, self.log(node)?.last()?)
    }
}

/// Counts the entries in `log` with an ID less than `id`.
fn below(log: ChildrenRef<'_>, id: u128) -> usize {
    if id == 0 {
        return 0;
    }
    let id = id.to_be_bytes();
    // Fast path: most reads are at the end of the log.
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

/// Counts the entries of `log` up to and including `id`.
fn through(log: ChildrenRef<'_>, id: Id) -> usize {
    let next = id.0.checked_add(1);
    next.map_or_else(|| log.len(), |next| below(log, next))
}

/// The entries that a reader has received, as the last received ID in each writer's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Had {
    /// The last received ID for logs that are not listed in `of_nodes`.
    pub up_to: Id,
    /// The last received ID by log, which overrides `up_to`.
    pub of_nodes: BTreeMap<u64, Id>,
}

impl Had {
    fn of(&self, node: u64) -> Id {
        self.of_nodes.get(&node).copied().unwrap_or(self.up_to)
    }

    /// Returns the records that are new or different in `next`, and the logs that it no longer
    /// lists.
    fn changes_to(&self, next: &Self) -> (Vec<(u64, Id)>, Vec<u64>) {
        let (mut moved, mut dropped) = (Vec::new(), Vec::new());
        let mut before = self.of_nodes.iter().peekable();
        for (log, id) in &next.of_nodes {
            while let Some((gone, _)) = before.next_if(|(it, _)| *it < log) {
                dropped.push(*gone);
            }
            if before.next_if(|(it, _)| *it == log) != Some((log, id)) {
                moved.push((*log, *id));
            }
        }
        dropped.extend(before.map(|(log, _)| *log));
        (moved, dropped)
    }

    /// Records that the reader received `found`.
    pub fn note(&mut self, found: &Found<'_>) {
        let of_node = self.of_nodes.entry(found.node).or_default();
        *of_node = found.id.max(*of_node);
    }

    /// Returns the greatest ID in this position.
    pub fn last(&self) -> Id {
        let of_nodes = self.of_nodes.values().copied();
        of_nodes.fold(self.up_to, Id::max)
    }
}

/// A reference to a stored stream entry.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The key of the log that contains the entry.
    pub node: u64,
    /// The entry's ID.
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

    /// Returns the entry's 1-based index among all entries ever added to its log.
    fn number(&self) -> Result<u64, PayloadError> {
        self.reader()?.varint().map_err(|_| PayloadError::Header)
    }

    /// Returns the alternating field names and values, without copying them.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the entry is malformed.
    pub fn fields(&self) -> Result<Vec<&'a [u8]>, PayloadError> {
        let mut reader = self.reader()?;
        // Postcard encodes integers and lengths the same way as our codec.
        let mut read = || -> Result<Vec<&'a [u8]>, codec::DecodeError> {
            reader.varint()?;
            let count = reader.count()?;
            (0..count).map(|_| reader.bytes()).collect()
        };
        read().map_err(|_| PayloadError::Header)
    }
}

impl LogsEdit<'_> {
    /// Returns the ID of the writing node.
    pub fn node(&self) -> u64 {
        self.0.replica().node()
    }

    /// Returns the key of the log that this incarnation of the node appends to. Each incarnation
    /// has its own log, because a restarted node may lack entries that it wrote before the restart.
    pub fn incarnation_log(&self) -> u64 {
        /// An odd multiplier that mixes the incarnation into the high bits of the log key.
        /// Generated entry IDs include those bits.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        let replica = self.0.replica();
        replica.node() ^ replica.incarnation().wrapping_mul(SPREAD)
    }

    /// Inserts `entry` into the log with key `node`.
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
    /// Returns the greatest ID ever added, and the total number of entries ever added.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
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

    /// Returns the position of a reader that has received every entry.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
    pub fn had_all(&self) -> Result<Had, PayloadError> {
        let last = self.entries().last_entries();
        Ok(Had {
            up_to: self.end()?.0,
            of_nodes: last.map(|last| (last.node, last.id)).collect(),
        })
    }

    /// Like [`end`](Self::end), but only for the log with key `node`.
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
    /// Appends an entry to this incarnation's log. `fields` alternates field names and values.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the last entry of the log is malformed.
    pub fn add(&mut self, id: Id, fields: Vec<Blob>) -> Result<(), PayloadError> {
        let log = self.entries().incarnation_log();
        self.add_to(log, id, fields)
    }

    /// Chooses the log that a node without peers appends to, and records this replica as its
    /// writer.
    ///
    /// The node reuses one of its earlier logs if it can, so that restarts add no metadata. A node
    /// without an earlier log may have lost its data, and may have peers that it does not know
    /// about yet. It therefore starts a log that no earlier process can have used.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
    pub fn claim_log(&mut self) -> Result<u64, PayloadError> {
        let replica = self.entries().0.replica();
        let node = replica.node();
        // Earlier versions used the node ID as the log key. Keep using such a log if it exists.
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

    /// Removes the entry `id` from the log with key `node`, and returns whether it existed. The
    /// stream's last ID and its count of added entries are preserved.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the last entry of the log is malformed.
    pub fn remove(&mut self, node: u64, id: Id) -> Result<bool, PayloadError> {
        let (last, number) = self.view().end_of(node)?;
        if last == id {
            self.ends().entry(&node).ensure(&(id.0, number));
            // Also rewrite the log's entry in `writers`, so that it survives if another node
            // concurrently drops the log's metadata. The new `ends` record could not be cleaned up
            // without it.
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

    /// Sets the stream's last ID to `id` and, if `added` is given, the total number of entries ever
    /// added.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if an entry is malformed.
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

/// An owned copy of a stream, independent of the store.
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
    /// Copies the whole stream, including its consumer groups.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if any part of the stream is malformed.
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
    /// Adds the contents of `copied` to this stream.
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
    /// Returns false if this is only the remnant of a destroyed group, left by a concurrent read.
    pub fn exists(&self) -> bool {
        // A group without a start position still exists if it has progress but no `marks`. Nodes of
        // an older version, which do not write `marks`, may be using such a group.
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

    /// Returns the last ID delivered to the group from each log.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the start position is malformed.
    pub fn had(&self) -> Result<Had, PayloadError> {
        let passed = self.passed().iter();
        let mut of_nodes: BTreeMap<u64, Id> = passed
            .filter_map(|(node, id)| Some((node, Id(id.get()?))))
            .collect();
        let (epoch, mut current) = (self.epoch()?, Vec::with_capacity(of_nodes.len()));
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
    /// Discards the group's progress, so that it resumes reading after `id`.
    pub fn begin_behind(&mut self, id: Id) {
        self.passed().clear();
        self.marks().clear();
        self.ahead().clear();
        self.dollar_starts().clear();
        // Epochs are ordered by this timestamp.
        crdt_core::kernel::set_with_later_timestamp(&mut self.begin(), &id.0);
    }
}
