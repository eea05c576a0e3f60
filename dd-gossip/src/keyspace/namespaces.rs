//! Namespaces: registered key prefixes whose keys are counted separately.
//!
//! Eviction also ignores such a prefix when it matches a key against its own prefixes.

/// Maximum number of namespaces. Every read copies a count for each.
pub(crate) const MAX_NAMESPACES: usize = 16;

/// Splits a key into the number of its namespace and the bytes after the prefix.
type Split = fn(&[u8]) -> Option<(usize, &[u8])>;

/// The registered prefixes. They are given as a function, because every write with a deadline looks
/// one up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Namespaces(Split);

impl Namespaces {
    /// Registers the prefixes that `split` recognises. Its numbers must be below
    /// [`MAX_NAMESPACES`].
    pub(crate) const fn new(split: Split) -> Self {
        Self(split)
    }

    /// Returns the namespace of `key`, if it has one, and the rest of the key.
    pub(crate) fn split(self, key: &[u8]) -> (Option<usize>, &[u8]) {
        self.0(key).map_or((None, key), |(namespace, name)| (Some(namespace), name))
    }
}

impl Default for Namespaces {
    fn default() -> Self {
        Self(|_| None)
    }
}

/// The number of keys in each namespace. The counts are `u32` to keep the struct small.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NamespaceCounts([u32; MAX_NAMESPACES]);

impl NamespaceCounts {
    pub(crate) fn get(&self, namespace: usize) -> usize {
        self.0[namespace] as usize
    }

    /// Adds `change` to the count of `namespace`, if there is one.
    pub(crate) fn add(&mut self, namespace: Option<usize>, change: i32) {
        if let Some(namespace) = namespace {
            self.0[namespace] = self.0[namespace].wrapping_add_signed(change);
        }
    }
}
