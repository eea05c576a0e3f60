//! Limits the nesting depth of payloads during serialization and deserialization.
//!
//! Serde recurses once per level. Without a limit, a deeply nested payload would overflow the stack
//! of the thread that reads it, which aborts the process.
//!
//! The same adapters record what postcard's errors can't hold: the messages about `Json` payloads,
//! and the parts of a value that its encoding [omits](Omission).

use alloc::string::String;
use core::cell::{Cell, RefCell};

mod inspect;
mod omissions;
mod read;
mod write;

pub(crate) use omissions::{Omission, Omissions};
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

/// The name of the newtype struct as which a `Json` payload is read and written.
///
/// Postcard discards the messages of errors. For this name, our reader passes the text to the
/// visitor itself, and keeps the visitor's message for `PayloadError::Json`. It calls `visit_str`
/// with stored text, and `visit_borrowed_str` with text that it checks before a write.
///
/// Our writer first serializes the struct's content in a human-readable format, to find its
/// non-finite floats and the message of its error. It then serializes it again, to get the text.
pub const JSON_TEXT: &str = "$crdt_core::JsonText";

/// Tracks how many more nesting levels may be entered.
pub(crate) struct Levels {
    left: Cell<usize>,
    exceeded: Cell<bool>,
    /// Why a `Json` payload was rejected. Like `exceeded`, this doesn't fit in postcard's error.
    pub(crate) json_error: Cell<Option<String>>,
    pub(crate) omitted: RefCell<Omissions>,
    /// Whether the bytes that are being read have just been encoded.
    pub(crate) is_check: Cell<bool>,
}

impl Levels {
    pub(crate) fn new() -> Self {
        Self {
            left: Cell::new(MAX_NESTING),
            exceeded: Cell::new(false),
            json_error: Cell::new(None),
            omitted: RefCell::default(),
            is_check: Cell::new(false),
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
