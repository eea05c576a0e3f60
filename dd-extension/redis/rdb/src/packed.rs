//! The encodings that pack many elements into one string, and LZF compression.

use crate::FormatError;

/// The byte that ends a listpack or a ziplist.
const END: u8 = 0xff;
const LISTPACK_HEADER_LEN: usize = 6;
const ZIPLIST_HEADER_LEN: usize = 10;

pub(crate) const INVALID: FormatError = FormatError::Damaged("invalid packed elements");

/// A packed encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    /// Used since Redis 7, and for all streams.
    Listpack,
    /// Used before Redis 7.
    Ziplist,
    /// Integers of equal width.
    Intset,
}

/// An element of a packed encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
}

impl Item<'_> {
    pub(crate) fn to_vec(self) -> Vec<u8> {
        match self {
            Self::Integer(number) => number.to_string().into_bytes(),
            Self::Bytes(bytes) => bytes.to_vec(),
        }
    }
}

/// Reads the elements of a packed encoding in order.
pub(crate) struct Unpacker<'a> {
    rest: &'a [u8],
    encoding: Encoding,
    /// Size in bytes of each integer of an intset.
    width: usize,
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(packed: &'a [u8], encoding: Encoding) -> Result<Self, FormatError> {
        let (rest, width) = match (encoding, packed) {
            (Encoding::Listpack, [body @ .., END]) => (body.get(LISTPACK_HEADER_LEN..), 0),
            (Encoding::Ziplist, [body @ .., END]) => (body.get(ZIPLIST_HEADER_LEN..), 0),
            (Encoding::Intset, [width @ (2 | 4 | 8), 0, 0, 0, _, _, _, _, rest @ ..]) => {
                (Some(rest), usize::from(*width))
            }
            _ => (None, 0),
        };
        Ok(Self {
            rest: rest.ok_or(INVALID)?,
            encoding,
            width,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads the next element, which must exist.
    pub(crate) fn item(&mut self) -> Result<Item<'a>, FormatError> {
        let item = match self.encoding {
            Encoding::Listpack => listpack_item(&mut self.rest),
            Encoding::Ziplist => ziplist_item(&mut self.rest),
            Encoding::Intset => take_integer(&mut self.rest, self.width).map(Item::Integer),
        };
        item.ok_or(INVALID)
    }

    /// Reads the next element, which must be an integer.
    pub(crate) fn integer(&mut self) -> Result<i64, FormatError> {
        match self.item()? {
            Item::Integer(number) => Ok(number),
            Item::Bytes(_) => Err(INVALID),
        }
    }
}

fn listpack_item<'a>(rest: &mut &'a [u8]) -> Option<Item<'a>> {
    let before = rest.len();
    let first = take_byte(rest)?;
    let item = match first {
        0..0x80 => Item::Integer(first.into()),
        0x80..0xc0 => Item::Bytes(take(rest, usize::from(first & 0x3f))?),
        0xc0..0xe0 => {
            let bits = i16::from_be_bytes([first, take_byte(rest)?]);
            // Sign-extends the low 13 bits.
            Item::Integer((bits << 3 >> 3).into())
        }
        0xe0..0xf0 => {
            let len = u16::from_be_bytes([first & 0x0f, take_byte(rest)?]);
            Item::Bytes(take(rest, len.into())?)
        }
        0xf0 => {
            let len = take(rest, 4)?.try_into().ok()?;
            Item::Bytes(take(rest, u32::from_le_bytes(len) as usize)?)
        }
        0xf1..0xf4 => Item::Integer(take_integer(rest, usize::from(first - 0xef))?),
        0xf4 => Item::Integer(take_integer(rest, 8)?),
        _ => return None,
    };
    // Skip the trailing length, which lets Redis traverse a listpack backwards. It has 7 bits per
    // byte, and sometimes a leading zero byte.
    let groups = (before - rest.len()).ilog2() as usize / 7 + 1;
    let padding = usize::from(*rest.first()? == 0);
    take(rest, padding + groups)?;
    Some(item)
}

fn ziplist_item<'a>(rest: &mut &'a [u8]) -> Option<Item<'a>> {
    // Skip the length of the previous element.
    match take_byte(rest)? {
        END => return None,
        0xfe => _ = take(rest, 4)?,
        _ => {}
    }
    let first = take_byte(rest)?;
    Some(match first {
        0..0x40 => Item::Bytes(take(rest, first.into())?),
        0x40..0x80 => {
            let len = u16::from_be_bytes([first & 0x3f, take_byte(rest)?]);
            Item::Bytes(take(rest, len.into())?)
        }
        0x80 => {
            let len = take(rest, 4)?.try_into().ok()?;
            Item::Bytes(take(rest, u32::from_be_bytes(len) as usize)?)
        }
        0xc0 => Item::Integer(take_integer(rest, 2)?),
        0xd0 => Item::Integer(take_integer(rest, 4)?),
        0xe0 => Item::Integer(take_integer(rest, 8)?),
        0xf0 => Item::Integer(take_integer(rest, 3)?),
        0xfe => Item::Integer(take_integer(rest, 1)?),
        0xf1..=0xfd => Item::Integer(i64::from(first & 0x0f) - 1),
        _ => return None,
    })
}

/// Returns whether all servers can read `field` in a stream. For two sizes of a listpack element,
/// Redis 7.0 and newer servers disagree on the size of its trailing length.
pub fn is_portable_field(field: &[u8]) -> bool {
    /// Size in bytes of the header of a long element.
    const HEADER_LEN: usize = 5;
    !matches!(HEADER_LEN + field.len(), 0x3fff | 0x1f_ffff)
}

/// A listpack that is being written.
pub(crate) struct Listpack {
    bytes: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(crate) fn new() -> Self {
        Self {
            bytes: vec![0; LISTPACK_HEADER_LEN],
            count: 0,
        }
    }

    pub(crate) fn integer(&mut self, number: i64) {
        match (number, i16::try_from(number)) {
            (0..0x80, _) => self.push(&[number as u8], &[]),
            (_, Ok(short)) => self.push(&[0xf1], &short.to_le_bytes()),
            (_, Err(_)) => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        match bytes.len() {
            len @ 0..0x40 => self.push(&[0x80 | len as u8], bytes),
            len @ 0x40..0x1000 => self.push(&(0xe000 | len as u16).to_be_bytes(), bytes),
            len => {
                let [a, b, c, d] = (len as u32).to_le_bytes();
                self.push(&[0xf0, a, b, c, d], bytes);
            }
        }
    }

    fn push(&mut self, header: &[u8], content: &[u8]) {
        /// The greatest element length for which Redis writes a trailing length of one, two, three
        /// and four bytes.
        const LIMITS: [usize; 4] = [0x7f, 0x3ffe, 0x1f_fffe, 0x0fff_fffe];
        self.bytes.extend_from_slice(header);
        self.bytes.extend_from_slice(content);
        let len = header.len() + content.len();
        let more_groups = LIMITS.iter().filter(|limit| len > **limit).count();
        self.bytes.push((len >> (7 * more_groups)) as u8);
        for group in (0..more_groups).rev() {
            self.bytes.push((len >> (7 * group)) as u8 | 0x80);
        }
        self.count += 1;
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = self.bytes.len() as u32;
        // A count of `u16::MAX` means "unknown", and makes readers count the elements themselves.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..LISTPACK_HEADER_LEN].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

/// Decompresses LZF data, which must expand to exactly `len` bytes.
pub(crate) fn decompress_lzf(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(first) = take_byte(&mut packed) {
        if first < 0x20 {
            out.extend_from_slice(take(&mut packed, usize::from(first) + 1)?);
        } else {
            let mut count = usize::from(first >> 5) + 2;
            if count == 9 {
                count += usize::from(take_byte(&mut packed)?);
            }
            let back = usize::from(first & 0x1f) << 8 | usize::from(take_byte(&mut packed)?);
            let start = out.len().checked_sub(back + 1)?;
            // Copy byte by byte, because a back reference may overlap its own output.
            for at in start..start + count {
                out.push(out[at]);
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

fn take<'a>(from: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, rest) = from.split_at_checked(len)?;
    *from = rest;
    Some(taken)
}

fn take_byte(from: &mut &[u8]) -> Option<u8> {
    take(from, 1).map(|taken| taken[0])
}

/// Reads a signed little-endian integer of `len` bytes.
fn take_integer(from: &mut &[u8], len: usize) -> Option<i64> {
    let taken = take(from, len)?;
    let number = taken
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | i64::from(*byte));
    let unused = 64 - 8 * len as u32;
    Some(number << unused >> unused)
}
