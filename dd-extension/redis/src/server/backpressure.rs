//! Holds a client's writes while replication is behind. Reads never wait.

use dd_redis_protocol::Requests;
use tokio::time::timeout;

use crate::state::session::Session;
use dd_store::MAX_WRITE_WAIT;

/// Returns `true` if the next buffered command is a write for which the store has no room.
pub(super) fn must_wait(session: &Session, requests: &mut Requests) -> bool {
    !session.shared.raw.has_room()
        && session.is_authenticated()
        && requests.parse_next(true) == Ok(true)
        && session.creates_events(&requests.argv())
}

/// Waits until the store has room for more writes, for a bounded time.
pub(super) async fn wait_for_room(session: &Session) {
    let store = &session.shared.raw;
    // Use our own timeout, because a long script blocks the store's timer and the client must still
    // get its `BUSY` error.
    let room = timeout(MAX_WRITE_WAIT, store.pace_writes());
    room.await.unwrap_or_default();
}
