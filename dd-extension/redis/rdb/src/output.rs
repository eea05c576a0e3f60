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

/// Writes a number in the variable-length encoding.
pub(crate) fn write_number(number: u64, out: &mut Vec<u8>) {
    match number {
        0..0x40 => out.push(number as u8),
        0x40..0x4000 => out.extend_from_slice(&(number as u16 | 0x4000).to_be_bytes()),
        _ => match u32::try_from(number) {
            Ok(number) => {
                out.push(0x80);
                out.extend_from_slice(&number.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend_from_slice(&number.to_be_bytes());
            }
        },
    }
}

/// Writes a string, using the integer encoding if it is a 32-bit integer in canonical form.
pub(crate) fn write_text(text: &[u8], out: &mut Vec<u8>) {
    let number = integer(text).and_then(|number| i32::try_from(number).ok());
    let Some(number) = number else {
        write_number(text.len() as u64, out);
        out.extend_from_slice(text);
        return;
    };
    if let Ok(number) = i8::try_from(number) {
        out.push(0xc0);
        out.extend_from_slice(&number.to_le_bytes());
    } else if let Ok(number) = i16::try_from(number) {
        out.push(0xc1);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        out.push(0xc2);
        out.extend_from_slice(&number.to_le_bytes());
    }
}
