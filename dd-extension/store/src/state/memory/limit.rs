//! The memory settings of a store.

use std::ptr;

use crdt_core::holds;

use crate::state::memory::available::available_memory;
use crate::state::memory::policy::{DEFAULT_CEILING_FACTOR, MIN_CEILING};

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
/// The store can't tell its own memory from your application's. Unless the process does little
/// else, turn the ceiling off:
///
/// ```
/// use dd_extension::{MaxMemory, StoreConfig};
///
/// let mut config = StoreConfig::default();
/// config.max_memory = Some(MaxMemory::new(2_000_000_000).without_ceiling());
/// ```
#[derive(Clone, Copy, Debug)]
pub struct MaxMemory {
    bytes: u64,
    ceiling: Option<u64>,
    /// Whether the application has chosen the ceiling.
    pub(super) is_ceiling_explicit: bool,
    pub(super) fallback: Option<u64>,
    /// By how many bytes the loaded data may exceed the limit before the fallback applies.
    pub(super) overshoot: u64,
    /// How far the ceiling may be raised for a node that loads more data than its limit.
    max_ceiling: u64,
    pub(super) release: Option<fn()>,
    pub(super) in_use: Option<fn() -> u64>,
}

impl MaxMemory {
    /// Limits the stored data to `bytes` bytes.
    ///
    /// The default ceiling is twice that, and at least 64 MB. It assumes that the store shares its
    /// process: resident memory beyond three times the stored data does not count, and replication
    /// never waits for memory. However large the process is, the store therefore accepts writes
    /// until it holds 60% of `bytes`.
    pub const fn new(bytes: u64) -> Self {
        let ceiling = bytes.saturating_mul(DEFAULT_CEILING_FACTOR);
        Self {
            bytes,
            ceiling: Some(if ceiling > MIN_CEILING {
                ceiling
            } else {
                MIN_CEILING
            }),
            is_ceiling_explicit: false,
            fallback: None,
            overshoot: 0,
            max_ceiling: 0,
            release: None,
            in_use: None,
        }
    }

    /// Turns the limit and the ceiling off. One writer can then fill the memory of every node, and
    /// a cluster without disks loses its data when they are killed.
    pub const fn unlimited() -> Self {
        Self::new(u64::MAX).without_ceiling()
    }

    /// Returns the settings that apply for the `configured` ones, or `None` if there is no limit.
    pub(crate) fn resolve(configured: Option<Self>) -> Option<Self> {
        if let Some(max) = configured {
            return (max != Self::unlimited()).then_some(max);
        }
        // A simulation must not depend on the machine that runs it.
        if dd_host::current().is_some() || !holds!("memory-is-limited-by-default") {
            return None;
        }
        let Some(available) = available_memory() else {
            log!(
                warn,
                "the size of this machine's memory is unknown, so the store has no memory limit: \
                 set `StoreConfig::max_memory`"
            );
            return None;
        };
        // A store can take three times its data, and the application needs the rest.
        let max = Self::new(available / 4).without_ceiling();
        Some(Self {
            // A full store is slightly over its limit. No ceiling would stop its writer if a restart
            // raised that.
            overshoot: max.bytes / 10,
            ..max.with_fallback(available / 5 * 4)
        })
    }

    /// Sets the resident memory in bytes that the whole process must stay below, such as the limit
    /// of its container.
    ///
    /// To stay below it, the store refuses writes however little it holds, and postpones data from
    /// its peers.
    #[must_use]
    pub const fn with_ceiling(self, ceiling: u64) -> Self {
        Self {
            ceiling: Some(ceiling),
            is_ceiling_explicit: true,
            ..self
        }
    }

    /// Lets the ceiling rise to at most `bytes` if the node loads more data than its limit.
    ///
    /// Evicting or deleting the excess leaves gaps all over the heap, which only new values can use.
    /// A ceiling that follows from the limit would refuse those for good.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_max_ceiling(self, bytes: u64) -> Self {
        Self {
            max_ceiling: bytes,
            ..self
        }
    }

    /// Turns the ceiling off, so that only the stored data is limited. Leave room for three times
    /// the limit: a disk commit or a merge after a long partition can take that much.
    #[must_use]
    pub const fn without_ceiling(self) -> Self {
        Self {
            ceiling: None,
            is_ceiling_explicit: true,
            ..self
        }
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
    /// call the store. The disk writer also calls it on its own thread, at most once a second.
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

    /// Returns the ceiling in bytes, or `None` after [`without_ceiling`](Self::without_ceiling) or
    /// [`counted_by`](Self::counted_by).
    pub const fn ceiling(self) -> Option<u64> {
        match self.in_use {
            Some(_) => None,
            None => self.ceiling,
        }
    }

    /// Returns the ceiling that a heap needs which has held `data` bytes, as far as that is allowed.
    pub(super) fn ceiling_for(self, data: u64) -> u64 {
        data.saturating_mul(DEFAULT_CEILING_FACTOR)
            .min(self.max_ceiling)
    }

    /// Returns true if the limit applies to the stored data, rather than to the whole process.
    pub(crate) const fn limits_data(self) -> bool {
        self.in_use.is_none()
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
        let ceiling = |max: &Self| Some((max.ceiling()?, max.is_ceiling_explicit));
        let sizes = |max: &Self| (max.bytes, ceiling(max), max.fallback, max.max_ceiling);
        sizes(self) == sizes(other)
            && self.overshoot == other.overshoot
            && is_same
            && has_same_release
    }
}

impl Eq for MaxMemory {}
