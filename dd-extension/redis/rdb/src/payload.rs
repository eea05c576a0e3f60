//! Decodes a whole `DUMP` payload: one value, followed by the RDB version and a checksum.

use dd_redis_types::limits::MAX_STRING;

use crate::decode::{Sink, decode, skip_key_metadata};
use crate::input::Input;
use crate::{
    Builder, CHECKSUM_LEN, Dialect, Element, FormatError, Object, Refusal, checksum, kind,
};

/// The first RDB version that is specific to Valkey.
const FIRST_VALKEY_VERSION: u16 = 80;
/// Maximum size in bytes of a decoded payload, since a small one can expand to a huge value.
const MAX_DECODED: usize = 8 * MAX_STRING;

/// The reason why a payload was not decoded.
#[derive(Debug)]
pub enum PayloadError {
    /// The checksum is wrong, or the payload is too short to have one.
    Checksum,
    /// The checksum is valid, but the contents are malformed.
    Format(FormatError),
    /// The value is well-formed, but can't be stored.
    Refused(Refusal),
    /// The caller has no memory for the value.
    NoRoom,
}

impl From<FormatError> for PayloadError {
    fn from(error: FormatError) -> Self {
        Self::Format(error)
    }
}

/// A sink that collects a whole value, and fails once there is not enough memory to store it.
struct Collector<'a> {
    builder: Builder,
    /// The size of the elements so far, in bytes.
    size: usize,
    make_room: &'a mut dyn FnMut(usize) -> bool,
}

impl Sink for Collector<'_> {
    type Error = PayloadError;

    fn reserve(&mut self, bytes: usize) -> Result<(), PayloadError> {
        self.size = self.size.saturating_add(bytes);
        if self.size > MAX_DECODED {
            let refusal = Refusal::TooMany("bytes in the decoded value", MAX_DECODED);
            return Err(PayloadError::Refused(refusal));
        }
        match (self.make_room)(self.size) {
            true => Ok(()),
            false => Err(PayloadError::NoRoom),
        }
    }

    fn push(&mut self, element: Element) -> Result<(), PayloadError> {
        self.builder.push(element);
        Ok(())
    }
}

/// Decodes a `DUMP` payload.
///
/// Before each allocation, this calls `make_room` with the size in bytes that the value will then
/// have, and stops if it returns `false`.
pub fn read_payload(
    payload: &[u8],
    make_room: &mut dyn FnMut(usize) -> bool,
) -> Result<Object, PayloadError> {
    let parts = payload.split_last_chunk::<CHECKSUM_LEN>();
    let (checked, _) = parts
        .filter(|(checked, sum)| checksum(0, checked) == u64::from_le_bytes(**sum))
        .ok_or(PayloadError::Checksum)?;
    let (mut body, version) = checked.split_last_chunk().ok_or(PayloadError::Checksum)?;
    let dialect = match u16::from_le_bytes(*version) {
        ..FIRST_VALKEY_VERSION => Dialect::Redis,
        _ => Dialect::Valkey,
    };
    let mut input = Input(&mut body);
    let mut type_byte = input.byte()?;
    if (dialect, type_byte) == (Dialect::Redis, kind::KEY_METADATA) {
        skip_key_metadata(&mut input)?;
        type_byte = input.byte()?;
    }
    let mut collector = Collector {
        builder: Builder::default(),
        size: 0,
        make_room,
    };
    if let Some(refusal) = decode(&mut input, dialect, type_byte, &mut collector)? {
        return Err(PayloadError::Refused(refusal));
    }
    let object = collector.builder.take().filter(|_| body.is_empty());
    Ok(object.ok_or(FormatError::Damaged("not exactly one value"))?)
}

#[cfg(test)]
mod tests;
