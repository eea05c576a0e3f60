//! Detects received writes that change no value, for the keys that have an idle timeout.
//!
//! If a node adds an element and removes it again while it is cut off, its peers only receive the
//! removal. That changes no value, so no observer hears of it, but the key was in use.

use crdt_core::kernel::{EventLog, Unit};
use crdt_core::{Context, Dot, Name};

/// The keys that peers may have written without a visible effect on this replica.
#[derive(Clone, Debug, Default)]
pub struct SilentWrites {
    /// The keys in which we have received a new removal. A key may be listed more than once.
    pub keys: Vec<Name>,
    /// Whether any key may have been written. A reconciliation replaces removals that its sender has
    /// already collected, and does not say which keys they were in.
    pub any_key: bool,
}

/// Collects the [`SilentWrites`] under some key prefixes.
#[derive(Clone, Debug, Default)]
pub(crate) struct SilentWriteDetector {
    pub(crate) prefixes: Vec<Name>,
    found: Option<SilentWrites>,
}

impl SilentWriteDetector {
    /// Records the removals of `unit` that are not in `seen`.
    #[inline]
    pub(crate) fn check_unit(&mut self, unit: &Unit, seen: &Context) {
        if !self.prefixes.is_empty() {
            for (path, tombstone) in &unit.tombstones {
                self.record(path.first().map(Name::as_bytes), tombstone.dot, seen);
            }
        }
    }

    /// Records the removals of `log` that are not in `seen`.
    #[inline]
    pub(crate) fn check_log(&mut self, log: &EventLog, seen: &Context) {
        if !self.prefixes.is_empty() {
            for (event, dot) in log.iter().zip(log.dots()).filter(|(it, _)| !it.has_value()) {
                self.record(event.path().next(), dot, seen);
            }
        }
    }

    pub(crate) fn record_reconciliation(&mut self) {
        if !self.prefixes.is_empty() {
            self.found.get_or_insert_default().any_key = true;
        }
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Option<SilentWrites> {
        self.found.take()
    }

    fn record(&mut self, key: Option<&[u8]>, removal: Dot, seen: &Context) {
        if let Some(key) = key
            && self.prefixes.iter().any(|prefix| key.starts_with(prefix))
            && !seen.contains(removal)
        {
            let keys = &mut self.found.get_or_insert_default().keys;
            if keys.last().is_none_or(|last| last.as_bytes() != key) {
                keys.push(Name::new(key));
            }
        }
    }
}
