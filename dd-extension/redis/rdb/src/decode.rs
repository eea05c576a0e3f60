//! Decodes one value into its elements.

use std::io::Read;

use dd_redis_types::limits::ELEMENT_OVERHEAD;
use dd_redis_types::number::float;

use crate::input::Input;
use crate::packed::{Encoding, Item, Unpacker};
use crate::{Dialect, Element, FormatError, Refusal, kind};

const INVALID_SCORE: FormatError = FormatError::Damaged("invalid score");

/// Receives the elements of a value.
pub trait Sink {
    /// The error that ends decoding.
    type Error: From<FormatError>;

    /// Called before the decoder allocates about `bytes` bytes.
    fn reserve(&mut self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Receives the next element.
    fn push(&mut self, element: Element) -> Result<(), Self::Error>;
}

/// Reads a value of the type `type_byte`, and passes its elements to `sink`.
///
/// If the value can't be stored, this skips the rest of it and returns the reason. The sink may
/// have received some elements by then.
pub(crate) fn decode<S: Sink>(
    input: &mut Input<impl Read>,
    dialect: Dialect,
    type_byte: u8,
    sink: &mut S,
) -> Result<Option<Refusal>, S::Error> {
    let mut decoder = Decoder {
        input,
        sink,
        refusal: None,
    };
    match (dialect, type_byte) {
        (Dialect::Redis, _) | (_, ..=kind::LAST_SHARED) => decoder.value(type_byte)?,
        (_, kind::VALKEY_HASH_WITH_TTLS) => decoder.repeat(Decoder::valkey_field_with_ttl)?,
        _ => return Err(FormatError::UnknownType(type_byte).into()),
    }
    Ok(decoder.refusal)
}

/// The type of a collection. It determines how the strings in a listpack, ziplist or intset are
/// grouped into elements.
#[derive(Clone, Copy)]
enum Collection {
    List,
    Set,
    Hash,
    HashWithTtls,
    SortedSet,
}

pub(crate) struct Decoder<'a, R, S> {
    pub(crate) input: &'a mut Input<R>,
    pub(crate) sink: &'a mut S,
    /// The first reason found why the value can't be stored. Once this is set, no more elements are
    /// passed to the sink.
    pub(crate) refusal: Option<Refusal>,
}

impl<R: Read, S: Sink> Decoder<'_, R, S> {
    fn value(&mut self, type_byte: u8) -> Result<(), S::Error> {
        use Encoding::{Intset, Listpack, Ziplist};

        match type_byte {
            kind::STRING => self.element(Element::Text),
            kind::LIST => self.repeat(|this| this.element(Element::Item)),
            kind::LIST_ZIPLIST => self.packed(Collection::List, Ziplist),
            kind::LIST_OF_ZIPLISTS => self.repeat(|this| this.packed(Collection::List, Ziplist)),
            kind::LIST_OF_LISTPACKS => self.repeat(|this| match this.input.number()? {
                // A large element is stored on its own instead of in a listpack.
                1 => this.element(Element::Item),
                2 => this.packed(Collection::List, Listpack),
                _ => Err(FormatError::Damaged("invalid list node").into()),
            }),
            kind::SET => self.repeat(|this| this.element(Element::Member)),
            kind::SET_INTEGERS => self.packed(Collection::Set, Intset),
            kind::SET_LISTPACK => self.packed(Collection::Set, Listpack),
            kind::HASH => self.repeat(Self::field),
            kind::HASH_ZIPLIST => self.packed(Collection::Hash, Ziplist),
            kind::HASH_LISTPACK => self.packed(Collection::Hash, Listpack),
            // Decode the two hash types with field TTLs too, because Redis keeps using them after a
            // hash's last field TTL is removed. Both start with the earliest expiry time, which we
            // skip.
            kind::HASH_WITH_TTLS => {
                self.input.millis()?;
                self.repeat(Self::field_with_ttl)
            }
            kind::HASH_LISTPACK_WITH_TTLS => {
                self.input.millis()?;
                self.packed(Collection::HashWithTtls, Listpack)
            }
            kind::SORTED_SET => self.repeat(|this| {
                let (member, score) = (this.string()?, f64::from_le_bytes(this.input.array()?));
                this.push(scored(member, score)?)
            }),
            kind::SORTED_SET_OF_TEXT => self.repeat(|this| {
                let (member, score) = (this.string()?, this.score_as_text()?);
                this.push(scored(member, score)?)
            }),
            kind::SORTED_SET_ZIPLIST => self.packed(Collection::SortedSet, Ziplist),
            kind::SORTED_SET_LISTPACK => self.packed(Collection::SortedSet, Listpack),
            kind::STREAM
            | kind::STREAM_WITH_COUNTS
            | kind::STREAM_WITH_ACTIVE_TIMES
            | kind::STREAM_WITH_PRODUCERS
            | kind::STREAM_WITH_RELEASES => self.stream(type_byte),
            kind::MODULE => {
                let name = module_name(self.input.number()?);
                self.refuse(Refusal::Module(name));
                Ok(skip_module_data(self.input)?)
            }
            kind::ARRAY => {
                self.refuse(Refusal::Array);
                Ok(skip_array(self.input)?)
            }
            kind::KEYDB_CRON_JOB => {
                self.refuse(Refusal::CronJob);
                Ok(skip_cron_job(self.input)?)
            }
            _ => Err(FormatError::UnknownType(type_byte).into()),
        }
    }

    pub(crate) fn refuse(&mut self, refusal: Refusal) {
        self.refusal.get_or_insert(refusal);
    }

    pub(crate) fn push(&mut self, element: Element) -> Result<(), S::Error> {
        match self.refusal {
            None => self.sink.push(element),
            Some(_) => Ok(()),
        }
    }

    /// Reads a count, and calls `read` that many times.
    pub(crate) fn repeat(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<(), S::Error>,
    ) -> Result<(), S::Error> {
        (0..self.input.number()?).try_for_each(|_| read(self))
    }

    /// Reads a string. If the current value has already been rejected, skips the string and returns
    /// an empty one.
    pub(crate) fn string(&mut self) -> Result<Vec<u8>, S::Error> {
        let header = self.input.string_header()?;
        if header.is_too_long() {
            self.refuse(Refusal::TooLong(header.size()));
        }
        if self.refusal.is_some() {
            self.input.skip_string_body(header)?;
            return Ok(Vec::new());
        }
        self.sink
            .reserve(ELEMENT_OVERHEAD + header.size() as usize)?;
        Ok(self.input.string_body(header)?)
    }

    /// Reads an element that consists of one string.
    fn element(&mut self, element: fn(Vec<u8>) -> Element) -> Result<(), S::Error> {
        let string = self.string()?;
        self.push(element(string))
    }

    fn field(&mut self) -> Result<(), S::Error> {
        let (field, value) = (self.string()?, self.string()?);
        self.push(Element::Field(field, value))
    }

    fn field_with_ttl(&mut self) -> Result<(), S::Error> {
        if self.input.number()? != 0 {
            self.refuse(Refusal::FieldTtls);
        }
        self.field()
    }

    fn valkey_field_with_ttl(&mut self) -> Result<(), S::Error> {
        self.field()?;
        if self.input.millis()? >= 0 {
            self.refuse(Refusal::FieldTtls);
        }
        Ok(())
    }

    fn score_as_text(&mut self) -> Result<f64, FormatError> {
        match self.input.byte()? {
            253 => Err(INVALID_SCORE),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            len => float(&self.input.bytes(len.into())?).ok_or(INVALID_SCORE),
        }
    }

    /// Reads the elements of a `collection` from a string in the packed `encoding`.
    fn packed(&mut self, collection: Collection, encoding: Encoding) -> Result<(), S::Error> {
        let packed = self.string()?;
        if self.refusal.is_some() {
            return Ok(());
        }
        let mut items = Unpacker::new(&packed, encoding)?;
        while !items.is_empty() {
            let mut next = || -> Result<Vec<u8>, S::Error> {
                self.sink.reserve(ELEMENT_OVERHEAD)?;
                Ok(items.item()?.to_vec())
            };
            let element = match collection {
                Collection::List => Element::Item(next()?),
                Collection::Set => Element::Member(next()?),
                Collection::Hash | Collection::HashWithTtls => Element::Field(next()?, next()?),
                Collection::SortedSet => scored(next()?, float(&next()?).ok_or(INVALID_SCORE)?)?,
            };
            if matches!(collection, Collection::HashWithTtls) && items.item()? != Item::Integer(0) {
                self.refuse(Refusal::FieldTtls);
            }
            self.push(element)?;
        }
        Ok(())
    }
}

fn scored(member: Vec<u8>, score: f64) -> Result<Element, FormatError> {
    match score.is_nan() {
        true => Err(INVALID_SCORE),
        false => Ok(Element::Scored(member, score)),
    }
}

/// Extracts the name from the ID of a Redis module type. The ID consists of nine 6-bit characters
/// followed by a 10-bit version.
fn module_name(id: u64) -> String {
    let character = |index: u64| match (id >> (58 - 6 * index) & 0x3f) as u8 {
        code @ 0..26 => b'A' + code,
        code @ 26..52 => b'a' + code - 26,
        code @ 52..62 => b'0' + code - 52,
        62 => b'-',
        _ => b'_',
    };
    (0..9).map(character).map(char::from).collect()
}

/// Skips the tagged fields that a module has written, up to their end marker.
pub(crate) fn skip_module_data(input: &mut Input<impl Read>) -> Result<(), FormatError> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => input.skip_numbers(1)?,
            3 => _ = input.array::<4>()?,
            4 => _ = input.array::<8>()?,
            5 => input.skip_string()?,
            _ => return Err(FormatError::Damaged("invalid module data")),
        }
    }
}

/// Skips the metadata that Redis modules have attached to a key. Each item starts with a class ID.
pub(crate) fn skip_key_metadata(input: &mut Input<impl Read>) -> Result<(), FormatError> {
    for _ in 0..input.number()? {
        input.array::<4>()?;
        skip_module_data(input)?;
    }
    Ok(())
}

/// Skips a sparse array, which consists of a length, an optional insert position, and elements that
/// each have an index and a type tag.
fn skip_array(input: &mut Input<impl Read>) -> Result<(), FormatError> {
    let len = input.number()?;
    if input.number()? != 0 {
        input.skip_numbers(1)?;
    }
    for _ in 0..len {
        input.skip_numbers(1)?;
        match input.number()? {
            0 | 3 => input.skip_string()?,
            1 | 2 => _ = input.array::<8>()?,
            _ => return Err(FormatError::Damaged("invalid array element")),
        }
    }
    Ok(())
}

/// Skips a cron job of KeyDB: its script, start time, interval, keys and arguments.
fn skip_cron_job(input: &mut Input<impl Read>) -> Result<(), FormatError> {
    input.skip_string()?;
    input.array::<16>()?;
    for _list in 0..2 {
        (0..input.number()?).try_for_each(|_| input.skip_string())?;
    }
    Ok(())
}
