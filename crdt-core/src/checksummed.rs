//! The envelope of saved values, their records of changes, and sync messages.
//!
//! ```text
//! envelope = kind version type contents checksum
//! kind     = 'S' for a saved value, 'R' for a record, 'M' for a sync message
//! type     = the low 4 bytes of the hash of the value's shape
//! checksum = the hash of all bytes before it
//! hash     = SipHash-1-3 with a key of zeros, as 8 little-endian bytes
//! ```
//!
//! Later versions must keep the kind, version and checksum in place, so that a reader can tell them
//! from damage. The checksum detects accidents, not forgeries.

use alloc::vec::Vec;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};
use siphasher::sip::SipHasher13;

use crate::saved_format::LoadError;
use crate::types::shape::Shape;

const VERSION: u8 = 1;

/// The first byte. Each differs in at least three bits from that of `Causal::encode`, so that a
/// flipped bit can't turn the checksum off.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Kind {
    Saved = b'S',
    Record = b'R',
    Message = b'M',
}

impl Kind {
    /// Puts what `contents` writes into an envelope.
    pub(crate) fn wrap(self, shape: &Shape, contents: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let mut w = Writer::new();
        w.raw(&[self as u8, VERSION]);
        w.raw(&short_hash(shape.name()));
        contents(&mut w);
        w.raw(&hash(w.written()));
        w.finish()
    }

    /// Checks the envelope `bytes`, and returns a reader for its contents.
    pub(crate) fn open<'a>(self, shape: &Shape, bytes: &'a [u8]) -> Result<Reader<'a>, LoadError> {
        let mut r = match bytes.split_last_chunk() {
            Some((rest, checksum)) if hash(rest) == *checksum => Reader::new(rest),
            _ => return Err(LoadError::Checksum),
        };
        let [kind, version] = r.array()?;
        if kind != self as u8 {
            let error = match self {
                Self::Message => "a saved value in place of a sync message",
                Self::Saved | Self::Record => "a whole file or a message in place of a record",
            };
            return Err(DecodeError::Invalid(error).into());
        }
        if version != VERSION {
            return Err(LoadError::Format(version));
        }
        if r.array()? != short_hash(shape.name()) {
            return Err(LoadError::Shape);
        }
        Ok(r)
    }
}

pub(crate) fn hash(bytes: &[u8]) -> [u8; 8] {
    SipHasher13::new().hash(bytes).to_le_bytes()
}

pub(crate) fn short_hash(bytes: &[u8]) -> [u8; 4] {
    (SipHasher13::new().hash(bytes) as u32).to_le_bytes()
}
