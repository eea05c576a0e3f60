//! What a client of the primary port has done since it last asked for a fence.

use crdt_core::holds;
use dd_primary::{Gate, Round};
use dd_redis_protocol::Reply;

/// Size in bytes of the writes that a connection may run before it waits until a majority has them
/// in memory. They become late writes if the primary is cut off.
pub(crate) const MAX_BATCH: usize = 16 * 1024;
/// About the size of the framing of one argument.
const ARGUMENT_OVERHEAD: usize = 6;

#[derive(Clone, Copy, Default)]
pub(crate) struct Unfenced {
    /// The size of the writes.
    pub(crate) written: usize,
    /// The size of the connection's earlier writes that a majority may not have received yet.
    pub(crate) undelivered: usize,
    /// Whether there was a command that may not reply early.
    needs_fence: bool,
    /// The total length of the replies to the other commands, and the highest version of their
    /// keys.
    early_len: usize,
    version: u64,
}

impl Unfenced {
    /// Counts the write `argv` towards the batch.
    pub(crate) fn add_write(&mut self, argv: &[&[u8]]) {
        let sizes = argv.iter().map(|arg| arg.len() + ARGUMENT_OVERHEAD);
        self.written += sizes.sum::<usize>();
    }

    /// Records a reply of `len` bytes that shows nothing but keys with at most this `version`.
    pub(crate) fn add_early_reply(&mut self, len: usize, version: u64) {
        self.early_len += len;
        self.version = self.version.max(version);
    }

    /// Makes the next reply wait for a whole fence.
    pub(crate) fn require_fence(&mut self) {
        self.needs_fence = true;
    }

    /// Returns true if no further write may run until a majority has received the batch.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.undelivered + self.written >= MAX_BATCH && holds!("batch-of-writes-is-bounded")
    }

    /// Asks `gate` for the round that `reply` has to wait for. That is a whole fence if it contains
    /// anything that no command accounts for, such as a message.
    pub(crate) fn request_round(self, gate: &Gate, reply: &Reply) -> Round {
        if !self.needs_fence && self.early_len == reply.bytes().len() {
            gate.request_for_reads(self.version)
        } else {
            gate.request_fence()
        }
    }
}
