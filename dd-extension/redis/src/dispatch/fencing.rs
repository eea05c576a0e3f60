//! Decides what the reply to a command on the primary port has to wait for.

use dd_redis_commands::keyspace::names::key_of;

use crate::command::Command;
use crate::state::session::{ReplyMode, Session};
use crate::state::unfenced::Unfenced;

/// Records in `unfenced` that `session` has run the call `argv` of `command`, with a reply of `len`
/// bytes.
pub(super) fn record(
    unfenced: &mut Unfenced,
    session: &Session,
    command: Option<&Command>,
    argv: &[&[u8]],
    len: usize,
) {
    if command.is_some_and(Command::writes) {
        unfenced.add_write(argv);
    }
    let is_early = |it: &&Command| {
        it.replies_early && it.accepts_argc(argv.len()) && session.reply_mode == ReplyMode::On
    };
    let Some(names) = command.filter(is_early).and_then(|it| it.keys_of(argv)) else {
        return unfenced.require_fence();
    };
    let (versions, mut version) = (session.shared.store.key_versions(), 0);
    for name in names {
        version = version.max(versions.load(&key_of(session.database, name)));
    }
    unfenced.add_early_reply(len, version);
}
