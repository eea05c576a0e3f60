//! Keeps each distinct context of a value's peers once.
//!
//! Peers that are in step have equal contexts. If each had its own copies, a few hundred clients of
//! an old value would exceed the memory limit, and keep evicting each other while they are idle.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::Context;
use crate::context_index::heap_bytes;

#[derive(Default)]
pub(super) struct SharedContexts {
    /// The contexts by their number of events, each with its number of uses.
    by_len: BTreeMap<u64, Vec<(Context, usize)>>,
    bytes: usize,
}

impl SharedContexts {
    /// Estimates the heap size of all contexts in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes
    }

    /// Counts a use of `context`, which then shares its memory with the equal ones.
    pub(super) fn acquire(&mut self, context: &mut Context) {
        let alike = self.by_len.entry(context.len()).or_default();
        if let Some((shared, uses)) = alike.iter_mut().find(|(it, _)| it == context) {
            context.clone_from(shared);
            *uses += 1;
        } else {
            self.bytes += heap_bytes(context);
            alike.push((context.clone(), 1));
        }
    }

    /// Ends a use of `context`.
    pub(super) fn release(&mut self, context: &Context) {
        let len = context.len();
        let alike = self.by_len.entry(len).or_default();
        alike.retain_mut(|(shared, uses)| {
            *uses -= usize::from(shared == context);
            if *uses == 0 {
                self.bytes -= heap_bytes(shared);
            }
            *uses > 0
        });
        if alike.is_empty() {
            self.by_len.remove(&len);
        }
    }
}
