//! Applies the rules of the primary's [`Gate`] to a Redis connection. Clients of the ordinary port
//! have no gate, and never wait here.

use std::future::ready;
use std::io;

use crdt_core::holds;
use dd_primary::{Closed, Gate};
use dd_redis_protocol::{Reply, Requests};
use tokio::io::AsyncRead;

use crate::state::clients::Client;
use crate::state::session::Session;
use crate::state::stalls::read_ahead;
use crate::state::unfenced::Unfenced;

/// Returns `true` if the next buffered command has to wait: because the last check is too old, the
/// connection's batch of writes is full, or its reply must not be held together with those in
/// `reply`.
pub(super) fn needs_admission(session: &Session, requests: &mut Requests, reply: &Reply) -> bool {
    let Some(gate) = &session.gate else {
        return false;
    };
    requests.parse_next(session.is_authenticated()) == Ok(true)
        && (!admits(gate, session, &requests.argv())
            || !reply.bytes().is_empty() && session.skips_fence(&requests.argv()))
}

/// Waits until the next buffered command may run. Fails if the client has closed the connection by
/// then: it has given up, and would not receive an element that we popped for it.
pub(super) async fn wait_for_admission(
    stream: &mut (impl AsyncRead + Unpin),
    session: &mut Session,
    requests: &mut Requests,
) -> io::Result<()> {
    // Replies that are turned off or skip the fence have not ended the batch.
    if let Some(gate) = session.gate.as_mut().filter(|_| session.unfenced.is_full()) {
        gate.fence().await?;
        session.unfenced = Unfenced::default();
    }
    let is_shut = |gate: &&Gate| !admits(gate, session, &requests.argv());
    if let Some(gate) = session.gate.as_ref().filter(is_shut) {
        let is_write = session.creates_events(&requests.argv());
        match is_write {
            true => gate.open_for_writes().await?,
            false => gate.open().await?,
        }
        if holds!("abandoned-commands-are-not-admitted") {
            // The runtime has polled the socket during the fence, so there is no need to wait.
            read_ahead(stream, requests, || ready(())).await?;
        }
    }
    Ok(())
}

/// Returns `true` if `gate` lets `argv` run now.
fn admits(gate: &Gate, session: &Session, argv: &[&[u8]]) -> bool {
    gate.admits_writes() && !session.unfenced.is_full()
        || gate.is_open() && !session.creates_events(argv)
}

/// Runs `connection` until it ends, or until the term of its `gate` does.
pub(super) async fn within_term(
    gate: Option<Gate>,
    client: &Client,
    connection: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let Some(mut gate) = gate else {
        return connection.await;
    };
    let term = async {
        gate.closing().await;
        client.kill();
        gate.ended().await;
    };
    // Poll the connection first, so that it still sends an element that has been popped for it.
    tokio::select! {
        biased;
        result = connection => result,
        () = term => Err(Closed.into()),
    }
}
