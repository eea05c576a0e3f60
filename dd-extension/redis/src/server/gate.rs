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

/// Returns `true` if the next buffered command has to wait for a fence: because the last one is too
/// old, or because its reply must not be held together with the replies in `reply`.
pub(super) fn needs_fence(session: &Session, requests: &mut Requests, reply: &Reply) -> bool {
    session.gate.is_some()
        && requests.parse_next(session.is_authenticated()) == Ok(true)
        && (!session.is_admitted()
            || !reply.bytes().is_empty() && session.skips_fence(&requests.argv()))
}

/// Waits until the client may run commands. Fails if it has closed the connection by then: it has
/// given up, and would not receive an element that we popped for it.
pub(super) async fn wait_for_admission(
    stream: &mut (impl AsyncRead + Unpin),
    session: &mut Session,
    requests: &mut Requests,
) -> io::Result<()> {
    if let Some(gate) = session.gate.as_ref().filter(|gate| !gate.is_open()) {
        gate.open().await?;
        if holds!("abandoned-commands-are-not-admitted") {
            // The runtime has polled the socket during the fence, so there is no need to wait.
            read_ahead(stream, requests, || ready(())).await?;
        }
    }
    Ok(())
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
