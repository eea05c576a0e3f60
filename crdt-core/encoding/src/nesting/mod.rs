//! Limits the nesting depth of payloads during serialization and deserialization.
//!
//! Serde recurses once per level. Without a limit, a deeply nested payload would overflow the stack
//! of the thread that reads it, which aborts the process.

use core::cell::Cell;

mod read;
mod write;

pub(crate) use read::DepthLimitedReader;
pub(crate) use write::DepthLimitedWriter;

/// Maximum nesting depth of a payload. Deeper payloads can be neither written nor read.
///
/// Every struct, tuple, enum, option, sequence and map counts as one level. For example, a `Vec` of
/// structs that contain an `Option<u8>` has three levels.
///
/// With eight-field structs, reading at this depth takes less than 1 MiB of stack in an unoptimized
/// build. Rust threads have 2 MiB by default.
pub const MAX_NESTING: usize = 256;

/// Tracks how many more nesting levels may be entered.
#[derive(Debug)]
pub(crate) struct Levels {
    left: Cell<usize>,
    exceeded: Cell<bool>,
}

impl Levels {
    pub(crate) fn new() -> Self {
        Self {
            left: Cell::new(MAX_NESTING),
            exceeded: Cell::new(false),
        }
    }

    /// Returns `true` if the limit was exceeded at any point.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.exceeded.get()
    }

    /// Enters a nesting level, or returns `None` if the limit has been reached.
    fn enter(&self) -> Option<Level<'_>> {
        let left = self.left.get().checked_sub(1);
        self.exceeded.set(self.exceeded.get() || left.is_none());
        self.left.set(left?);
        Some(Level(self))
    }
}

/// A guard that leaves its nesting level when dropped.
pub(crate) struct Level<'l>(&'l Levels);

impl Drop for Level<'_> {
    fn drop(&mut self) {
        self.0.left.set(self.0.left.get() + 1);
    }
}
