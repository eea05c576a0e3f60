//! Fencing tokens and their encodings.

use std::fmt;
use std::str::FromStr;

use dd_gossip::Term;
use dd_store::DecodeError;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Identifies one leader of a [`Role`](crate::Role). A later leader has a greater token.
///
/// Send it with every write to another system, which must reject tokens below the greatest that it
/// has seen for that role. The bytes and the string, 48 hexadecimal digits, sort like the token.
/// Serde uses the string. Compare whole tokens, because two leaders can share a prefix.
///
/// ```
/// use dd_extension::FencingToken;
///
/// let old: FencingToken = "0000000000000009ffffffffffffffff0000000000000001".parse()?;
/// let new: FencingToken = "000000000000000a00000000000000070000000000000001".parse()?;
/// assert!(old < new && old.to_bytes() < new.to_bytes() && old.to_string() < new.to_string());
/// # Ok::<(), dd_extension::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken([u8; 24]);

impl FencingToken {
    /// Encodes the number of `term`, and then its process, which orders concurrent claims.
    pub(crate) fn of(term: &Term) -> Self {
        let mut bytes = [0; 24];
        let (number, process) = bytes.split_at_mut(size_of::<u64>());
        number.copy_from_slice(&term.number.to_be_bytes());
        process.copy_from_slice(&term.process.to_bytes());
        Self(bytes)
    }

    /// Returns the token as bytes, which sort like the token.
    pub const fn to_bytes(self) -> [u8; 24] {
        self.0
    }

    /// Creates a token from the output of [`to_bytes`](Self::to_bytes).
    pub const fn from_bytes(bytes: [u8; 24]) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FencingToken({self})")
    }
}

impl FromStr for FencingToken {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let invalid = || DecodeError::Invalid("fencing token: expected 48 hexadecimal digits");
        let mut bytes = [0; 24];
        if text.len() != 2 * bytes.len() {
            return Err(invalid());
        }
        for (at, digit) in text.chars().enumerate() {
            let digit = digit.to_digit(16).ok_or_else(invalid)?;
            bytes[at / 2] = bytes[at / 2] * 16 + digit as u8;
        }
        Ok(Self(bytes))
    }
}

impl crdt_core::Payload for FencingToken {}

impl Serialize for FencingToken {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for FencingToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}
