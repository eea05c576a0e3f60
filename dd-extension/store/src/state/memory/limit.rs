//! The memory settings of a store.

use std::ptr;

/// Minimum default ceiling in bytes. An empty node with its buffers needs a good part of this.
const MIN_CEILING: u64 = 64_000_000;

/// The memory limit of a store. See [`StoreConfig::max_memory`](crate::StoreConfig::max_memory).
///
/// It sets two bounds:
///
/// * The *limit* applies to the stored data. If one member exceeds it, all members reject writes
///   that would grow the store.
/// * The *ceiling* applies to the resident memory of the process, which includes buffers, allocator
///   overhead and the rest of your application. A node that approaches it only rejects its own
///   clients. It has no effect on systems other than Linux.
///
/// ```
/// use dd_extension::{MaxMemory, StoreConfig};
///
/// let mut config = StoreConfig::default();
/// config.max_memory = Some(MaxMemory::new(2_000_000_000).with_ceiling(6_000_000_000));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct MaxMemory {
    bytes: u64,
    ceiling: u64,
    pub(super) fallback: Option<u64>,
    pub(super) release: Option<fn()>,
    pub(super) in_use: Option<fn() -> u64>,
}

impl MaxMemory {
    /// Limits the stored data to `bytes` bytes. The ceiling is twice that, and at least 64 MB.
    pub const fn new(bytes: u64) -> Self {
        let twice = bytes.saturating_mul(2);
        Self {
            bytes,
            ceiling: if twice > MIN_CEILING {
                twice
            } else {
                MIN_CEILING
            },
            fallback: None,
            release: None,
            in_use: None,
        }
    }

    /// Sets the resident memory in bytes that the process must stay below. Raise it if the rest of
    /// your application needs much memory.
    #[must_use]
    pub const fn with_ceiling(self, ceiling: u64) -> Self {
        Self { ceiling, ..self }
    }

    /// Sets a higher limit that applies until the store stops if the node starts with more data
    /// than its limit allows, whether from its disk or from its first catch-up. The status then
    /// reports a problem. This lets you lower a limit without the risk of stopping all writes.
    #[must_use]
    pub const fn with_fallback(self, bytes: u64) -> Self {
        let fallback = if bytes > self.bytes {
            Some(bytes)
        } else {
            None
        };
        Self { fallback, ..self }
    }

    /// Sets a function that makes the allocator return freed memory to the operating system.
    ///
    /// The store calls `release` and measures again before it rejects anything because of the
    /// ceiling. That can happen on every request, so `release` must limit its own cost. It must not
    /// call the store.
    #[must_use]
    pub const fn released_by(self, release: fn()) -> Self {
        let release = Some(release);
        Self { release, ..self }
    }

    /// Applies the limit to the whole process instead of the stored data, and turns the ceiling
    /// off. `in_use` returns the number of allocated bytes, usually from a counting allocator.
    ///
    /// Any large allocation in this process can then stop writes on all nodes. So can resident
    /// memory that exceeds the limit by more than a fifth.
    ///
    /// `in_use` is called up to 100 times per second, and on every update while out of memory.
    ///
    /// ```
    /// use std::alloc::System;
    ///
    /// use cap::Cap;
    /// use dd_extension::MaxMemory;
    ///
    /// #[global_allocator]
    /// static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);
    ///
    /// let max = MaxMemory::new(2_000_000_000).counted_by(|| ALLOCATOR.allocated() as u64);
    /// ```
    #[must_use]
    pub const fn counted_by(self, in_use: fn() -> u64) -> Self {
        let in_use = Some(in_use);
        Self { in_use, ..self }
    }

    /// Returns the limit in bytes.
    pub const fn bytes(self) -> u64 {
        self.bytes
    }

    /// Returns the ceiling in bytes, or `None` after [`counted_by`](Self::counted_by).
    pub const fn ceiling(self) -> Option<u64> {
        match self.in_use {
            Some(_) => None,
            None => Some(self.ceiling),
        }
    }
}

impl PartialEq for MaxMemory {
    fn eq(&self, other: &Self) -> bool {
        let is_same = match (self.in_use, other.in_use) {
            (Some(local), Some(other)) => ptr::fn_addr_eq(local, other),
            (local, other) => local.is_none() && other.is_none(),
        };
        let has_same_release = match (self.release, other.release) {
            (Some(local), Some(other)) => ptr::fn_addr_eq(local, other),
            (local, other) => local.is_none() && other.is_none(),
        };
        let sizes = |max: &Self| (max.bytes, max.ceiling(), max.fallback);
        sizes(self) == sizes(other) && is_same && has_same_release
    }
}

impl Eq for MaxMemory {}
