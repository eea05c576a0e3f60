//! The canonical binary encoding: LEB128 varints and length-prefixed byte strings.
//!
//! Decoding is strict. It never allocates more than the length of the input, and it rejects
//! overlong varints, so every value has exactly one encoding.

use alloc::vec::Vec;

/// The input is not a valid encoding of the requested type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The input ended in the middle of a value.
    #[error("unexpected end of input")]
    Truncated,
    /// There are unread bytes after the value.
    #[error("trailing bytes after the value")]
    TrailingBytes,
    /// The input is not in canonical form, for example because items are out of order.
    #[error("the encoding is not canonical")]
    NotCanonical,
    /// A field has an invalid value.
    #[error("a field is out of range: {0}")]
    Invalid(&'static str),
    /// A count or length exceeds its limit.
    #[error("limit exceeded: {0}")]
    Limit(&'static str),
}

/// Maximum capacity, in bytes, that [`Writer::clear`] retains for reuse.
const RETAINED_CAPACITY: usize = 1024;

/// Appends canonically encoded values to a buffer.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    out: Vec<u8>,
}

impl Writer {
    /// Creates an empty writer.
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty writer with a capacity of at least `bytes`.
    #[inline]
    pub fn with_room(bytes: usize) -> Self {
        let out = Vec::with_capacity(bytes);
        Self { out }
    }

    /// Returns the number of bytes written so far.
    #[inline]
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Returns `true` if nothing has been written.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Returns the bytes written so far.
    #[inline]
    pub fn written(&self) -> &[u8] {
        &self.out
    }

    /// Clears the buffer, retaining at most 1 KiB of capacity.
    #[inline]
    pub fn clear(&mut self) {
        self.out.clear();
        self.out.shrink_to(RETAINED_CAPACITY);
    }

    /// Discards everything after the first `len` bytes.
    #[inline]
    pub fn truncate(&mut self, len: usize) {
        self.out.truncate(len);
    }

    /// Consumes the writer and returns its buffer.
    #[inline]
    pub fn finish(self) -> Vec<u8> {
        self.out
    }

    /// Writes a single byte.
    #[inline]
    pub fn byte(&mut self, byte: u8) {
        self.out.push(byte);
    }

    /// Writes `bytes` without a length prefix.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Writes `bytes` with a length prefix.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.raw(bytes);
    }

    /// Writes `n` as a varint of 1 to 10 bytes.
    #[inline]
    pub fn varint(&mut self, mut n: u64) {
        while n >= 0x80 {
            self.out.push(n as u8 | 0x80);
            n >>= 7;
        }
        self.out.push(n as u8);
    }

    /// Writes a count or length as a varint.
    #[inline]
    pub fn count(&mut self, n: usize) {
        self.varint(n as u64);
    }

    /// Overwrites the byte at offset `at`.
    #[doc(hidden)]
    #[inline]
    pub fn set(&mut self, at: usize, byte: u8) {
        self.out[at] = byte;
    }

    /// Inserts `n` as a varint at offset `at`, shifting the following bytes.
    #[doc(hidden)]
    #[inline]
    pub fn varint_before(&mut self, at: usize, n: u64) {
        if n < 0x80 {
            return self.out.insert(at, n as u8);
        }
        let end = self.out.len();
        self.varint(n);
        let bytes = self.out.len() - end;
        self.out[at..].rotate_right(bytes);
    }

    /// Writes `n` as a zigzag varint of 1 to 19 bytes. Small magnitudes take fewer bytes.
    #[inline]
    pub fn signed(&mut self, n: i128) {
        // Fast path: most values fit in 64 bits.
        if let Ok(small) = i64::try_from(n) {
            return self.varint(((small << 1) ^ (small >> 63)) as u64);
        }
        self.wide(((n << 1) ^ (n >> 127)) as u128);
    }

    #[cold]
    fn wide(&mut self, mut n: u128) {
        while n >= 0x80 {
            self.out.push(n as u8 | 0x80);
            n >>= 7;
        }
        self.out.push(n as u8);
    }
}

/// Creates a writer that appends to an existing buffer.
impl From<Vec<u8>> for Writer {
    #[inline]
    fn from(out: Vec<u8>) -> Self {
        Self { out }
    }
}

/// Maximum length of a varint that is guaranteed to fit in 64 bits.
const MAX_U64_FAST_PATH_LEN: usize = 9;

/// Decodes canonically encoded values from the front of a slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader positioned at the start of `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Consumes the reader and returns the unread bytes.
    #[inline]
    pub fn rest(self) -> &'a [u8] {
        self.rest
    }

    /// Checks that the whole input has been read.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError::TrailingBytes`] if any bytes remain.
    #[inline]
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::TrailingBytes)
        }
    }

    /// Reads a single byte.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError::Truncated`] at the end of the input.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        Ok(self.raw(1)?[0])
    }

    /// Reads exactly `len` bytes.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError::Truncated`] if fewer bytes remain.
    #[inline]
    pub fn raw(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (head, tail) = self
            .rest
            .split_at_checked(len)
            .ok_or(DecodeError::Truncated)?;
        self.rest = tail;
        Ok(head)
    }

    /// Reads exactly `N` bytes into an array.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError::Truncated`] if fewer bytes remain.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, tail) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(DecodeError::Truncated)?;
        self.rest = tail;
        Ok(*head)
    }

    /// Reads a length-prefixed byte string.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError`] if the length is not a canonical varint or exceeds the remaining
    /// input.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.varint()?;
        let len = usize::try_from(len).map_err(|_| DecodeError::Truncated)?;
        self.raw(len)
    }

    /// Reads an unsigned varint.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError`] if the varint is truncated, overlong, or does not fit in 64 bits.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        u64::try_from(self.wide()?).map_err(|_| DecodeError::Invalid("number beyond 64 bits"))
    }

    /// Reads the number of items in a collection whose items take at least one byte each.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError::Truncated`] if the count exceeds the number of remaining bytes, or
    /// any error from [`varint`](Self::varint).
    #[inline]
    pub fn count(&mut self) -> Result<usize, DecodeError> {
        let n = self.varint()?;
        match usize::try_from(n) {
            Ok(n) if n <= self.remaining() => Ok(n),
            _ => Err(DecodeError::Truncated),
        }
    }

    /// Reads a signed zigzag varint.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError`] if the varint is truncated, overlong, or does not fit in 128 bits.
    #[inline]
    pub fn signed(&mut self) -> Result<i128, DecodeError> {
        let n = self.wide()?;
        Ok((n >> 1) as i128 ^ -((n & 1) as i128))
    }

    #[inline]
    fn wide(&mut self) -> Result<u128, DecodeError> {
        if let [byte @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok((*byte).into());
        }
        self.short()
    }

    #[inline]
    fn short(&mut self) -> Result<u128, DecodeError> {
        let mut n = 0;
        for (at, byte) in self.rest.iter().enumerate().take(MAX_U64_FAST_PATH_LEN) {
            n |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                if *byte == 0 && at > 0 {
                    return Err(DecodeError::NotCanonical);
                }
                self.rest = &self.rest[at + 1..];
                return Ok(n.into());
            }
        }
        self.long()
    }

    #[cold]
    fn long(&mut self) -> Result<u128, DecodeError> {
        let mut n: u128 = 0;
        for shift in (0..128).step_by(7) {
            let byte = self.byte()?;
            let low = u128::from(byte & 0x7f);
            if shift > 121 && low >> (128 - shift) != 0 {
                return Err(DecodeError::Invalid("number beyond 128 bits"));
            }
            n |= low << shift;
            if byte & 0x80 == 0 {
                if byte == 0 && shift > 0 {
                    return Err(DecodeError::NotCanonical);
                }
                return Ok(n);
            }
        }
        Err(DecodeError::Invalid("number beyond 128 bits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip_and_have_one_encoding() {
        for n in [
            0,
            1,
            127,
            128,
            300,
            (1 << 56) - 1,
            (1 << 63) - 1,
            1 << 63,
            u64::MAX,
        ] {
            let mut w = Writer::new();
            w.varint(n);
            let bytes = w.finish();
            let mut r = Reader::new(&bytes);
            assert_eq!(r.varint(), Ok(n));
            assert_eq!(r.finish(), Ok(()));
        }
        for n in [
            0,
            1,
            -1,
            63,
            -64,
            64,
            i128::from(i64::MIN),
            i128::MAX,
            i128::MIN,
        ] {
            let mut w = Writer::new();
            w.signed(n);
            let bytes = w.finish();
            assert_eq!(Reader::new(&bytes).signed(), Ok(n));
        }
        assert_eq!(
            Reader::new(&[0x80, 0]).varint(),
            Err(DecodeError::NotCanonical)
        );
        for zeros in [&[0x80, 0x80, 0][..], &[0xff; 8], &[0xff; 9], &[0xff; 10]] {
            let bytes = [zeros, &[0]].concat();
            let longer = Reader::new(&bytes[..]).signed();
            assert_eq!(longer, Err(DecodeError::NotCanonical), "{bytes:?}");
            let cut_off = Reader::new(&bytes[..bytes.len() - 1]).varint();
            assert!(cut_off.is_err(), "{bytes:?}");
        }
        assert_eq!(Reader::new(&[0x80]).varint(), Err(DecodeError::Truncated));
        assert!(Reader::new(&[0xff; 40]).varint().is_err());
        assert_eq!(Reader::new(&[5, 1]).count(), Err(DecodeError::Truncated));
    }
}
