//! The frames of a file, which tell an append that a crash has torn from other damage.
//!
//! ```text
//! frame  = head short_hash(head) envelope 0xff
//! head   = 'J' version length
//! length = the size of the envelope, as 8 little-endian bytes
//! ```
//!
//! [`crate::checksummed`] defines the envelope and the hash. Later versions must keep the head and
//! its hash in place, so that a reader can tell them from damage.
//!
//! A frame is *torn* if the file ends within it. The hash keeps a damaged length from looking like
//! that. After a power failure, a file can also have its new length, with zeros in place of its
//! last bytes. No intact file ends with a zero, so we ignore those. Only one append is in flight at
//! a time, so zeros beyond the end of a torn frame are damage.

use alloc::vec::Vec;

use crate::checksummed::short_hash;
use crate::saved_format::LoadError;

/// The first byte. It differs in at least three bits from those of the other formats.
const KIND: u8 = b'J';
const VERSION: u8 = 1;
const END: u8 = 0xff;
const HEAD_LEN: usize = 10;
/// The size of the envelope's checksum and the last byte.
pub(super) const TRAILER_LEN: usize = 9;

/// Returns `true` if `file` begins with a frame, even one whose first byte is damaged. That would
/// otherwise look like the format of a later version.
pub(super) fn begins(file: &[u8]) -> bool {
    match file.split_first_chunk::<HEAD_LEN>() {
        _ if matches!(file.first(), Some(&(KIND | 0))) => true,
        Some((&(mut head), rest)) => {
            head[0] = KIND;
            rest.starts_with(&short_hash(&head))
        }
        None => false,
    }
}

pub(super) fn wrap(envelope: &[u8]) -> Vec<u8> {
    let length = (envelope.len() as u64).to_le_bytes();
    let head = [&[KIND, VERSION][..], &length].concat();
    [&head[..], &short_hash(&head), envelope, &[END]].concat()
}

/// Reads the frames of a file.
pub(super) struct Frames<'a> {
    /// The file, without the zeros at its end.
    file: &'a [u8],
    zeros: usize,
    offset: usize,
}

impl<'a> Frames<'a> {
    pub(super) fn new(file: &'a [u8]) -> Self {
        let zeros = file.iter().rev().take_while(|byte| **byte == 0).count();
        Self {
            file: &file[..file.len() - zeros],
            zeros,
            offset: 0,
        }
    }

    /// Returns the size of the frames that have been read.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// Returns the next envelope, or `None` at the end of the file or at a torn frame.
    pub(super) fn next(&mut self) -> Result<Option<&'a [u8]>, LoadError> {
        let rest = &self.file[self.offset..];
        if rest.first().is_some_and(|kind| *kind != KIND) {
            return Err(LoadError::Checksum);
        }
        let Some((head, rest)) = rest.split_first_chunk::<HEAD_LEN>() else {
            return Ok(None);
        };
        let Some((hash, rest)) = rest.split_first_chunk() else {
            return Ok(None);
        };
        if *hash != short_hash(head) {
            return Err(LoadError::Checksum);
        }
        let [_, version, length @ ..] = *head;
        if version != VERSION {
            return Err(LoadError::Format(version));
        }
        let length = usize::try_from(u64::from_le_bytes(length)).unwrap_or(usize::MAX);
        match rest.split_at_checked(length) {
            Some((envelope, [END, rest @ ..])) => {
                self.offset = self.file.len() - rest.len();
                Ok(Some(envelope))
            }
            Some((_, [])) | None if rest.len() + self.zeros <= length.saturating_add(1) => Ok(None),
            _ => Err(LoadError::Checksum),
        }
    }
}
