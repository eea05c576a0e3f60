//! The RDB encoding of streams.
//!
//! ```text
//! stream   = count (first ID, listpack)*, length, last ID, [counts], count group*, [producers]
//! listpack = live, deleted, count field*, 0, entry*
//! entry    = flags, ID relative to the first, (value* or count (field, value)*), element count
//! group    = name, last delivered ID, [entries read], count (ID, time, deliveries)*,
//!            count consumer*, [count released ID*]
//! consumer = name, seen time, [active time], count pending ID*
//! ```
//!
//! Each newer stream type adds some of the parts in brackets.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::io::Read;

use dd_redis_types::Blob;
use dd_redis_types::limits::{BLOCK, ELEMENT_OVERHEAD, MAX_ARGUMENTS, MAX_PENDING};
use dd_redis_types::stream::{Id, Seen};

use crate::decode::{Decoder, Sink};
use crate::output::{Output, Version, write_number, write_text};
use crate::packed::{Encoding, INVALID, Item, Listpack, Unpacker};
use crate::{Consumer, Delivery, Element, Encoder, FormatError, Group, Refusal, StreamEnd, kind};

/// The flag of an entry that was deleted, but is still in its listpack.
const DELETED: i64 = 1;
/// The flag of an entry that omits its field names, because they match those at the start of its
/// listpack.
const SAME_FIELDS: i64 = 2;
/// Maximum number of fields in an entry, which is about as many as `XADD` accepts.
const MAX_FIELDS: usize = MAX_ARGUMENTS / 2;
/// The greatest count that fits into an integer reply. If a group's `entries-read` is greater, it
/// is treated as unknown.
const MAX_COUNT: u64 = i64::MAX as u64;

const INCONSISTENT: FormatError = FormatError::Damaged("inconsistent stream");

/// The number of stream entries decoded so far, and the ID of the last one.
#[derive(Default)]
struct Progress {
    len: u64,
    last: Id,
}

/// A group's pending entries that have not been matched to a consumer yet.
type Unowned = BTreeMap<Id, Delivery>;

impl<R: Read, S: Sink> Decoder<'_, R, S> {
    pub(crate) fn stream(&mut self, type_byte: u8) -> Result<(), S::Error> {
        let mut progress = Progress::default();
        self.repeat(|this| this.entries(&mut progress))?;
        let len = self.input.number()?;
        let mut end = StreamEnd {
            last_id: self.id()?,
            max_deleted_id: Id::default(),
            entries_added: len,
        };
        if type_byte >= kind::STREAM_WITH_COUNTS {
            // Skip the ID of the first entry.
            self.id()?;
            end.max_deleted_id = self.id()?;
            end.entries_added = self.input.number()?.clamp(len.min(MAX_COUNT), MAX_COUNT);
        }
        if self.refusal.is_none() && (len != progress.len || end.last_id < progress.last) {
            return Err(INCONSISTENT.into());
        }
        self.push(Element::End(end))?;
        self.repeat(|this| this.group(type_byte))?;
        if type_byte >= kind::STREAM_WITH_PRODUCERS {
            self.skip_producers()?;
        }
        Ok(())
    }

    /// Reads an ID that is stored as two numbers.
    fn id(&mut self) -> Result<Id, FormatError> {
        Ok(Id::new(self.input.number()?, self.input.number()?))
    }

    /// Reads an ID that is stored as 16 bytes.
    fn raw_id(&mut self) -> Result<Id, FormatError> {
        Ok(Id(u128::from_be_bytes(self.input.array()?)))
    }

    /// Reads a time in milliseconds since the Unix epoch, or 0 if there is none.
    fn time(&mut self) -> Result<u64, FormatError> {
        Ok(u64::try_from(self.input.millis()?).unwrap_or(0))
    }

    /// Reads one listpack of entries.
    fn entries(&mut self, progress: &mut Progress) -> Result<(), S::Error> {
        let (first, packed) = (self.string()?, self.string()?);
        if self.refusal.is_some() {
            return Ok(());
        }
        let first = first.try_into().map_err(|_| INCONSISTENT)?;
        let first = Id(u128::from_be_bytes(first));
        let mut items = Unpacker::new(&packed, Encoding::Listpack)?;
        // Skip the counts of live and deleted entries.
        items.integer()?;
        items.integer()?;
        let Some(count) = self.field_count(&mut items)? else {
            return Ok(());
        };
        let names = (0..count).map(|_| items.item());
        let names: Vec<Item<'_>> = names.collect::<Result<_, _>>()?;
        items.integer()?;
        while !items.is_empty() {
            let flags = items.integer()?;
            let id = Id::new(
                first.millis().wrapping_add_signed(items.integer()?),
                first.seq().wrapping_add_signed(items.integer()?),
            );
            let mut fields = Vec::new();
            if flags & SAME_FIELDS != 0 {
                for name in &names {
                    fields.extend([*name, items.item()?]);
                }
            } else if let Some(count) = self.field_count(&mut items)? {
                for _ in 0..2 * count {
                    fields.push(items.item()?);
                }
            } else {
                return Ok(());
            }
            items.integer()?;
            if flags & DELETED != 0 {
                continue;
            }
            if id <= progress.last || fields.is_empty() {
                return Err(INCONSISTENT.into());
            }
            (progress.len, progress.last) = (progress.len + 1, id);
            self.entry(id, &fields)?;
        }
        Ok(())
    }

    /// Reads a number of fields. If there are too many, refuses the stream and returns `None`.
    fn field_count(&mut self, items: &mut Unpacker<'_>) -> Result<Option<usize>, FormatError> {
        let count = usize::try_from(items.integer()?).map_err(|_| INVALID)?;
        if count > MAX_FIELDS {
            self.refuse(Refusal::TooMany("fields in a stream entry", MAX_FIELDS));
            return Ok(None);
        }
        Ok(Some(count))
    }

    fn entry(&mut self, id: Id, fields: &[Item<'_>]) -> Result<(), S::Error> {
        // Reserve memory for copies of the field names. The listpack's own reservation may not
        // cover them, because its entries can share one set of names.
        let names = fields.iter().step_by(2).map(|name| match name {
            Item::Bytes(name) => name.len(),
            Item::Integer(_) => 0,
        });
        self.sink
            .reserve(names.sum::<usize>() + fields.len() * ELEMENT_OVERHEAD)?;
        let fields = fields.iter().map(|field| Blob(field.to_vec()));
        self.push(Element::Entry(id, fields.collect()))
    }

    fn group(&mut self, type_byte: u8) -> Result<(), S::Error> {
        let (name, last_delivered_id) = (self.string()?, self.id()?);
        let has_count = type_byte >= kind::STREAM_WITH_COUNTS;
        let entries_read = has_count.then(|| self.input.number()).transpose()?;
        self.push(Element::Group(Group {
            name,
            last_delivered_id,
            entries_read: entries_read.filter(|read| *read <= MAX_COUNT),
            consumers: Vec::new(),
        }))?;
        let mut unowned = Unowned::new();
        self.repeat(|this| this.delivery(&mut unowned))?;
        self.repeat(|this| {
            let (name, asked) = (this.string()?, this.time()?);
            let has_active_time = type_byte >= kind::STREAM_WITH_ACTIVE_TIMES;
            let got = if has_active_time { this.time()? } else { asked };
            let name_len = name.len();
            this.consumer(name, Seen { asked, got })?;
            this.repeat(|this| {
                // Reserve memory for the copy of the consumer's name that each pending entry holds.
                this.sink.reserve(name_len)?;
                let delivery = unowned.remove(&this.raw_id()?);
                match (delivery, &this.refusal) {
                    (Some(delivery), _) => this.push(Element::Pending(delivery)),
                    (None, Some(_)) => Ok(()),
                    (None, None) => Err(INCONSISTENT.into()),
                }
            })
        })?;
        if type_byte >= kind::STREAM_WITH_RELEASES {
            self.repeat(|this| Ok(this.raw_id().map(drop)?))?;
        }
        // Entries without an owner were released with `XNACK`. Assign them to a consumer with an
        // empty name, which is how `XPENDING` shows them in Redis.
        if !unowned.is_empty() {
            self.consumer(Vec::new(), Seen::default())?;
        }
        let mut released = unowned.into_values();
        released.try_for_each(|delivery| self.push(Element::Pending(delivery)))
    }

    fn delivery(&mut self, unowned: &mut Unowned) -> Result<(), S::Error> {
        let delivery = Delivery {
            id: self.raw_id()?,
            at: self.time()?,
            times: self.input.number()?.min(MAX_COUNT),
        };
        if unowned.len() >= MAX_PENDING {
            self.refuse(Refusal::TooMany("pending entries in a group", MAX_PENDING));
        } else {
            self.sink.reserve(size_of::<Delivery>())?;
            unowned.insert(delivery.id, delivery);
        }
        Ok(())
    }

    fn consumer(&mut self, name: Vec<u8>, seen: Seen) -> Result<(), S::Error> {
        self.push(Element::Consumer(Consumer {
            name,
            seen,
            pending: Vec::new(),
        }))
    }

    /// Skips the deduplication state that Redis keeps for the `IDMP` option of `XADD`.
    fn skip_producers(&mut self) -> Result<(), FormatError> {
        // Skip the two settings before the list of producers, and the two statistics after it.
        self.input.skip_numbers(2)?;
        for _ in 0..self.input.number()? {
            self.input.skip_string()?;
            for _ in 0..self.input.number()? {
                self.input.skip_string()?;
                self.id()?;
            }
        }
        self.input.skip_numbers(2)
    }
}

/// A stream entry: its ID, and alternating field names and values.
type Entry<'a> = (Id, Vec<&'a [u8]>);

impl<O: Output> Encoder<'_, O> {
    /// Writes a stream. `entries` must be in ascending order.
    pub fn stream<'e, G: Borrow<Group>, E>(
        mut self,
        entries: impl Iterator<Item = Entry<'e>> + Clone,
        end: StreamEnd,
        group_count: usize,
        groups: impl Iterator<Item = Result<G, E>>,
    ) -> Result<(), E> {
        self.begin(match self.version {
            Version::Redis70 => kind::STREAM_WITH_COUNTS,
            Version::Redis72 => kind::STREAM_WITH_ACTIVE_TIMES,
        });
        let (out, mut len, mut first) = (self.out, 0, None);
        write_number(blocks(entries.clone()).count() as u64, out);
        for block in blocks(entries) {
            write_text(&block[0].0.0.to_be_bytes(), out);
            write_text(&pack_entries(&block), out);
            first.get_or_insert(block[0].0);
            len += block.len() as u64;
        }
        write_number(len, out);
        for id in [end.last_id, first.unwrap_or_default(), end.max_deleted_id] {
            write_id(id, out);
        }
        write_number(end.entries_added.max(len), out);
        write_number(group_count as u64, out);
        for group in groups {
            write_group(group?.borrow(), self.version, out);
        }
        Ok(())
    }
}

/// Divides `entries` into the non-empty runs that share a listpack.
fn blocks<'e>(entries: impl Iterator<Item = Entry<'e>>) -> impl Iterator<Item = Vec<Entry<'e>>> {
    /// Maximum size in bytes of the fields of several entries in one listpack.
    const MAX_BLOCK_BYTES: usize = 64 * 1024;
    let mut entries = entries.peekable();
    std::iter::from_fn(move || {
        let (mut block, mut size) = (Vec::new(), 0);
        while let Some(entry) = entries.next_if(|(_, fields)| {
            size += fields.iter().map(|field| field.len()).sum::<usize>();
            block.is_empty() || block.len() < BLOCK && size <= MAX_BLOCK_BYTES
        }) {
            block.push(entry);
        }
        (!block.is_empty()).then_some(block)
    })
}

fn write_id(id: Id, out: &mut impl Output) {
    write_number(id.millis(), out);
    write_number(id.seq(), out);
}

/// Returns the listpack for `entries`, of which there is at least one.
fn pack_entries(entries: &[Entry<'_>]) -> Vec<u8> {
    let (first, first_fields) = &entries[0];
    let names = first_fields.iter().step_by(2);
    let mut packed = Listpack::new();
    for number in [entries.len(), 0, names.len()] {
        packed.integer(number as i64);
    }
    names.clone().for_each(|name| packed.bytes(name));
    packed.integer(0);
    for (id, fields) in entries {
        let has_same_fields = fields.iter().step_by(2).eq(names.clone());
        let count = fields.len() as i64 / 2;
        packed.integer(if has_same_fields { SAME_FIELDS } else { 0 });
        packed.integer(id.millis().wrapping_sub(first.millis()).cast_signed());
        packed.integer(id.seq().wrapping_sub(first.seq()).cast_signed());
        if has_same_fields {
            let values = fields.iter().skip(1).step_by(2);
            values.for_each(|value| packed.bytes(value));
            packed.integer(3 + count);
        } else {
            packed.integer(count);
            fields.iter().for_each(|field| packed.bytes(field));
            packed.integer(4 + 2 * count);
        }
    }
    packed.finish()
}

fn write_group(group: &Group, version: Version, out: &mut impl Output) {
    write_text(&group.name, out);
    write_id(group.last_delivered_id, out);
    write_number(group.entries_read.unwrap_or(u64::MAX), out);
    let pending = group.consumers.iter().flat_map(|owner| &owner.pending);
    write_number(pending.clone().count() as u64, out);
    for delivery in pending {
        out.put(&delivery.id.0.to_be_bytes());
        out.put(&delivery.at.to_le_bytes());
        write_number(delivery.times, out);
    }
    write_number(group.consumers.len() as u64, out);
    for consumer in &group.consumers {
        write_text(&consumer.name, out);
        out.put(&consumer.seen.asked.to_le_bytes());
        if version == Version::Redis72 {
            let got = consumer.seen.got;
            out.put(&if got == 0 { u64::MAX } else { got }.to_le_bytes());
        }
        write_number(consumer.pending.len() as u64, out);
        for delivery in &consumer.pending {
            out.put(&delivery.id.0.to_be_bytes());
        }
    }
}
