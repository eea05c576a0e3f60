//! Size limits for values. The number of keys and elements is not limited.

/// Size limits for paths and payloads, enforced on local writes and again on received data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum encoded length of a path component, such as an element or map key, in bytes.
    /// Defaults to 64 KiB.
    pub element: usize,
    /// Maximum encoded length of a register's payload, in bytes. Defaults to 64 MiB.
    ///
    /// While a payload is in transit, the sender and the receiver each hold an extra copy per peer.
    pub payload: usize,
    /// Maximum number of components in a path. Defaults to 34: the key, its shape, and 32 levels of
    /// nesting within the value.
    pub depth: usize,
}

impl Limits {
    /// Returns the field-wise maximum of `self` and `other`.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            element: self.element.max(other.element),
            payload: self.payload.max(other.payload),
            depth: self.depth.max(other.depth),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            element: 64 * 1024,
            payload: 64 * 1024 * 1024,
            depth: 34,
        }
    }
}
