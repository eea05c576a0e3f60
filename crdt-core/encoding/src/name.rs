//! Path components: byte strings that are stored inline up to 22 bytes.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Deref;

const INLINE: usize = 22;

/// One component of a path: the canonical encoding of a key, shape, element or field.
///
/// Cloning is cheap. Names of up to 22 bytes are stored inline, and longer ones are shared.
#[derive(Clone)]
pub struct Name(Repr);

#[derive(Clone)]
enum Repr {
    Inline(u8, [u8; INLINE]),
    Shared(Arc<[u8]>),
}

impl Name {
    /// Creates a name by copying `bytes`.
    #[inline]
    pub fn new(bytes: &[u8]) -> Self {
        if bytes.len() <= INLINE {
            let mut inline = [0; INLINE];
            inline[..bytes.len()].copy_from_slice(bytes);
            Self(Repr::Inline(bytes.len() as u8, inline))
        } else {
            Self(Repr::Shared(bytes.into()))
        }
    }

    /// Returns the bytes that the name occupies, including any heap allocation.
    #[inline]
    pub fn footprint(&self) -> usize {
        match &self.0 {
            Repr::Inline(..) => size_of::<Self>(),
            Repr::Shared(bytes) => size_of::<Self>() + 2 * size_of::<usize>() + bytes.len(),
        }
    }

    /// Returns the name as a byte slice.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Repr::Shared(bytes) => bytes,
        }
    }
}

impl From<Vec<u8>> for Name {
    #[inline]
    fn from(bytes: Vec<u8>) -> Self {
        Self::new(&bytes)
    }
}

impl From<&[u8]> for Name {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        Self::new(bytes)
    }
}

impl From<&str> for Name {
    #[inline]
    fn from(text: &str) -> Self {
        Self::new(text.as_bytes())
    }
}

impl Deref for Name {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Borrow<[u8]> for Name {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Repr::Inline(len, bytes), Repr::Inline(others, other)) => {
                len == others && bytes == other
            }
            (Repr::Shared(bytes), Repr::Shared(other)) => bytes == other,
            _ => false,
        }
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            (Repr::Inline(len, bytes), Repr::Inline(others, other)) => SortKey::new(bytes)
                .cmp(&SortKey::new(other))
                .then(len.cmp(others)),
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_bytes().escape_ascii())
    }
}

/// An inline name packed into three big-endian integers, which compare faster than its 22 bytes.
///
/// Sort keys have the same order as their names, with one exception: names are padded with zeros,
/// so names that differ only in trailing zero bytes have equal keys. The caller breaks that tie by
/// length.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey(u64, u64, u64);

impl SortKey {
    #[inline]
    fn new(bytes: &[u8; INLINE]) -> Self {
        let [a, b, c, d, e, f, g, h, rest @ ..] = *bytes;
        let first = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let [a, b, c, d, e, f, g, h, rest @ ..] = rest;
        let second = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let [a, b, c, d, e, f] = rest;
        Self(first, second, u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
    }
}

/// A location in the tree, as a list of components from the root down. Cheap to clone.
pub type Path = Arc<[Name]>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_like_their_bytes() {
        let mut names: Vec<Vec<u8>> = alloc::vec![Vec::new()];
        // Cover the lengths around word boundaries and the inline limit, with zero bytes and with a
        // difference at every position.
        for len in [1, 7, 8, 9, 15, 16, 17, 21, 22, 23, 24, 30] {
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                names.push(alloc::vec![byte; len]);
                for at in 0..len {
                    let mut name = alloc::vec![0x41; len];
                    name[at] = byte;
                    names.push(name);
                }
            }
        }
        for a in &names {
            let name = Name::new(a);
            for b in &names {
                let other = Name::new(b);
                assert_eq!(name.cmp(&other), a.cmp(b), "{a:?} {b:?}");
                assert_eq!(name == other, a == b, "{a:?} {b:?}");
            }
        }
    }
}
