//! The string in which Redis stores a HyperLogLog.
//!
//! ```text
//! string = "HYLL", encoding, 3 unused bytes, cached count in 8 bytes, registers
//! dense  = 6 bits per register, starting at the least significant bit
//! sparse = runs: 00llllll or 01llllll llllllll for zeros, and 1vvvvvll for other values
//! ```
//!
//! In a run, `l` is the length minus one, and `v` is the value minus one.

use super::{REGISTERS, Registers};

const MAGIC: &[u8] = b"HYLL";
const HEADER_LEN: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Size in bytes of the registers in the dense encoding.
const DENSE_LEN: usize = REGISTERS * 6 / 8;
/// Size in bytes above which Redis switches to the dense encoding by default.
const MAX_SPARSE_LEN: usize = 3000;

/// The reason why a string can't be read as a HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotASketch {
    /// The string does not have a valid HyperLogLog header.
    OtherString,
    /// The header is valid, but the runs do not cover each register exactly once.
    Corrupted,
}

impl Registers {
    /// Raises each register to its value in the Redis string `string`.
    ///
    /// # Errors
    ///
    /// [`NotASketch`] if `string` is not a valid HyperLogLog. The registers are then unchanged.
    pub fn merge_string(&mut self, string: &[u8]) -> Result<(), NotASketch> {
        let parts = string.split_at_checked(HEADER_LEN);
        let (header, body) = parts
            .filter(|(header, _)| header.starts_with(MAGIC))
            .ok_or(NotASketch::OtherString)?;
        let values = match header[MAGIC.len()] {
            DENSE if body.len() == DENSE_LEN => read_dense(body),
            SPARSE => read_sparse(body).ok_or(NotASketch::Corrupted)?,
            _ => return Err(NotASketch::OtherString),
        };
        for (index, value) in values.into_iter().enumerate() {
            self.raise(index, value);
        }
        Ok(())
    }

    /// Encodes the registers as a string that Redis can count and add to.
    pub fn to_redis_string(&self) -> Vec<u8> {
        let (encoding, body) = match write_sparse(&self.0) {
            Some(body) => (SPARSE, body),
            None => (DENSE, write_dense(&self.0)),
        };
        let mut header = [0; HEADER_LEN];
        header[..MAGIC.len()].copy_from_slice(MAGIC);
        header[MAGIC.len()] = encoding;
        // Marks the cached count as outdated.
        header[HEADER_LEN - 1] = 0x80;
        [&header[..], &body].concat()
    }
}

fn read_dense(body: &[u8]) -> Vec<u8> {
    let four_values = |&[a, b, c]: &[u8; 3]| {
        let bits = u32::from_le_bytes([a, b, c, 0]);
        [0, 6, 12, 18].map(|shift| (bits >> shift & 0x3f) as u8)
    };
    body.as_chunks().0.iter().flat_map(four_values).collect()
}

fn write_dense(values: &[u8]) -> Vec<u8> {
    let three_bytes = |values: &[u8; 4]| {
        let [a, b, c, d] = values.map(|value| u32::from(value.min(0x3f)));
        let [bytes @ .., _] = (a | b << 6 | c << 12 | d << 18).to_le_bytes();
        bytes
    };
    values.as_chunks().0.iter().flat_map(three_bytes).collect()
}

fn read_sparse(body: &[u8]) -> Option<Vec<u8>> {
    let (mut values, mut bytes) = (Vec::with_capacity(REGISTERS), body.iter().copied());
    while let Some(first) = bytes.next() {
        let low = usize::from(first & 0x3f);
        let (value, len) = match first >> 6 {
            0 => (0, low),
            1 => (0, low << 8 | usize::from(bytes.next()?)),
            _ => ((first >> 2 & 0x1f) + 1, low & 3),
        };
        values.resize(values.len() + len + 1, value);
        if values.len() > REGISTERS {
            return None;
        }
    }
    (values.len() == REGISTERS).then_some(values)
}

/// Returns `None` if a value is too great for the sparse encoding, or the result too long.
fn write_sparse(values: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for run in values.chunk_by(|a, b| a == b) {
        match (run[0], run.len() - 1) {
            (0, len @ 0..0x40) => body.push(len as u8),
            (0, len) => body.extend((0x4000 | len as u16).to_be_bytes()),
            (value @ 1..=32, _) => {
                let byte = |part: &[u8]| 0x80 | (value - 1) << 2 | (part.len() - 1) as u8;
                body.extend(run.chunks(4).map(byte));
            }
            _ => return None,
        }
        if HEADER_LEN + body.len() > MAX_SPARSE_LEN {
            return None;
        }
    }
    Some(body)
}
