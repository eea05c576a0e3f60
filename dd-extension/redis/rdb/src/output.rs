//! Writes the numbers and strings from which all values are built.

use dd_redis_types::number::integer;

/// The RDB version to write, named after the oldest Redis release that can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Redis 7.0, whose format has no field for the time at which a stream consumer last received
    /// an entry.
    Redis70 = 10,
    /// Redis 7.2.
    Redis72 = 11,
}

/// A destination of encoded bytes. One that can fail remembers its error.
pub trait Output {
    /// Appends `bytes`.
    fn put(&mut self, bytes: &[u8]);
}

impl Output for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Writes a number in the variable-length encoding.
pub(crate) fn write_number(number: u64, out: &mut impl Output) {
    match number {
        0..0x40 => out.put(&[number as u8]),
        0x40..0x4000 => out.put(&(number as u16 | 0x4000).to_be_bytes()),
        _ => match u32::try_from(number) {
            Ok(number) => {
                out.put(&[0x80]);
                out.put(&number.to_be_bytes());
            }
            Err(_) => {
                out.put(&[0x81]);
                out.put(&number.to_be_bytes());
            }
        },
    }
}

/// Writes a string, using the integer encoding if it is a 32-bit integer in canonical form.
pub(crate) fn write_text(text: &[u8], out: &mut impl Output) {
    let number = integer(text).and_then(|number| i32::try_from(number).ok());
    let Some(number) = number else {
        write_number(text.len() as u64, out);
        out.put(text);
        return;
    };
    if let Ok(number) = i8::try_from(number) {
        out.put(&[0xc0]);
        out.put(&number.to_le_bytes());
    } else if let Ok(number) = i16::try_from(number) {
        out.put(&[0xc1]);
        out.put(&number.to_le_bytes());
    } else {
        out.put(&[0xc2]);
        out.put(&number.to_le_bytes());
    }
}
