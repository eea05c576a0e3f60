//! Reads the primitives of the RDB format: lengths, timestamps and strings.

use std::io::{self, Read};

use dd_redis_types::limits::MAX_STRING;

use crate::FormatError;
use crate::packed::decompress_lzf;

impl From<io::Error> for FormatError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Io(error),
        }
    }
}

/// The start of a string, which says how the rest is encoded.
#[derive(Clone, Copy)]
pub(crate) enum StringHeader {
    Integer(i32),
    Plain { len: u64 },
    Compressed { stored: u64, len: u64 },
}

impl StringHeader {
    /// Returns the peak number of bytes allocated while reading the string.
    pub(crate) fn size(self) -> u64 {
        match self {
            Self::Integer(_) => 0,
            Self::Plain { len } => len,
            Self::Compressed { stored, len } => stored.max(len),
        }
    }

    pub(crate) fn is_too_long(self) -> bool {
        self.size() > MAX_STRING as u64
    }
}

/// A source of RDB data.
pub(crate) struct Input<R>(pub(crate) R);

impl<R: Read> Input<R> {
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, FormatError> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a time in milliseconds since the Unix epoch. A negative value means that it is unset.
    pub(crate) fn millis(&mut self) -> Result<i64, FormatError> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads a number in the variable-length encoding.
    pub(crate) fn number(&mut self) -> Result<u64, FormatError> {
        let first = self.byte()?;
        self.rest_of_number(first)
    }

    fn rest_of_number(&mut self, first: u8) -> Result<u64, FormatError> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(FormatError::Damaged("invalid length")),
        })
    }

    pub(crate) fn skip_numbers(&mut self, count: usize) -> Result<(), FormatError> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    pub(crate) fn string_header(&mut self) -> Result<StringHeader, FormatError> {
        Ok(match self.byte()? {
            0xc0 => StringHeader::Integer(i8::from_le_bytes(self.array()?).into()),
            0xc1 => StringHeader::Integer(i16::from_le_bytes(self.array()?).into()),
            0xc2 => StringHeader::Integer(i32::from_le_bytes(self.array()?)),
            0xc3 => StringHeader::Compressed {
                stored: self.number()?,
                len: self.number()?,
            },
            first => StringHeader::Plain {
                len: self.rest_of_number(first)?,
            },
        })
    }

    /// Reads the string that starts with `header`. The caller has checked its size.
    pub(crate) fn string_body(&mut self, header: StringHeader) -> Result<Vec<u8>, FormatError> {
        match header {
            StringHeader::Integer(number) => Ok(number.to_string().into_bytes()),
            StringHeader::Plain { len } => self.bytes(len),
            StringHeader::Compressed { stored, len } => {
                decompress_lzf(&self.bytes(stored)?, len as usize)
                    .ok_or(FormatError::Damaged("invalid compressed string"))
            }
        }
    }

    /// Skips the string that starts with `header`, whatever its size.
    pub(crate) fn skip_string_body(&mut self, header: StringHeader) -> Result<(), FormatError> {
        let len = match header {
            StringHeader::Integer(_) => 0,
            StringHeader::Plain { len } | StringHeader::Compressed { stored: len, .. } => len,
        };
        if io::copy(&mut self.0.by_ref().take(len), &mut io::sink())? < len {
            return Err(FormatError::Truncated);
        }
        Ok(())
    }

    pub(crate) fn skip_string(&mut self) -> Result<(), FormatError> {
        let header = self.string_header()?;
        self.skip_string_body(header)
    }

    /// Reads a string, or skips it and returns an empty one if it has more than `max_len` bytes.
    pub(crate) fn short_string(&mut self, max_len: u64) -> Result<Vec<u8>, FormatError> {
        match self.string_header()? {
            header if header.size() <= max_len => self.string_body(header),
            header => self.skip_string_body(header).map(|()| Vec::new()),
        }
    }

    /// Reads `len` bytes, allocating only slightly ahead of the data that has arrived.
    pub(crate) fn bytes(&mut self, len: u64) -> Result<Vec<u8>, FormatError> {
        /// Maximum number of bytes to read at once.
        const STEP: u64 = 64 * 1024;
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < len {
            let start = bytes.len();
            bytes.resize(start + STEP.min(len - start as u64) as usize, 0);
            self.0.read_exact(&mut bytes[start..])?;
        }
        Ok(bytes)
    }
}
