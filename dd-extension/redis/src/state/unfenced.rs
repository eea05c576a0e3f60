//! What a client of the primary port has done since its last fence.

use crdt_core::holds;
use dd_redis_commands::keyspace::names::key_of;
use dd_redis_protocol::Reply;

use crate::command::Command;
use crate::state::session::{ReplyMode, Session};

/// Size in bytes of the writes that a connection may run between two fences. They become late
/// writes if the primary is cut off.
const MAX_BATCH: usize = 16 * 1024;
/// About the size of the framing of one argument.
const ARGUMENT_OVERHEAD: usize = 6;

#[derive(Clone, Copy, Default)]
pub(crate) struct Unfenced {
    /// The size of the writes.
    batch: usize,
    /// Whether there was a command that may not [reply early](Command::replies_early).
    needs_fence: bool,
    /// The total length of the replies to the other commands, and the highest version of their
    /// keys.
    early_len: usize,
    version: u64,
}

impl Unfenced {
    /// Records that `session` has run the call `argv` of `command`, with a reply of `len` bytes.
    pub(crate) fn add(
        &mut self,
        session: &Session,
        command: Option<&Command>,
        argv: &[&[u8]],
        len: usize,
    ) {
        if command.is_some_and(Command::writes) {
            let sizes = argv.iter().map(|arg| arg.len() + ARGUMENT_OVERHEAD);
            self.batch += sizes.sum::<usize>();
        }
        let is_early = |it: &&Command| {
            it.replies_early && it.accepts_argc(argv.len()) && session.reply_mode == ReplyMode::On
        };
        let Some(names) = command.filter(is_early).and_then(|it| it.keys_of(argv)) else {
            self.needs_fence = true;
            return;
        };
        let versions = session.shared.store.key_versions();
        for name in names {
            self.version = (self.version).max(versions.load(&key_of(session.database, name)));
        }
        self.early_len += len;
    }

    /// Makes the next reply wait for a whole fence.
    pub(crate) fn require_fence(&mut self) {
        self.needs_fence = true;
    }

    /// Returns true if no further write may run before a fence.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.batch >= MAX_BATCH && holds!("batch-of-writes-is-bounded")
    }

    /// Returns the highest version of the keys that `reply` shows, unless it needs a whole fence.
    /// It does if it contains anything that no command accounts for, such as a message.
    pub(crate) fn version_in(&self, reply: &Reply) -> Option<u64> {
        (!self.needs_fence && self.early_len == reply.bytes().len()).then_some(self.version)
    }
}
