//! Applies the rules of the primary's [`Gate`] to a Redis connection. Clients of the ordinary port
//! have no gate, and never wait here.

use std::future::ready;
use std::io;

use crdt_core::holds;
use dd_primary::{Closed, Gate};
use dd_redis_protocol::{Reply, Requests};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::server::client_io::{send_held, send_released, write, write_or_hold};
use crate::state::clients::Client;
use crate::state::session::Session;
use crate::state::stalls::read_ahead;

/// Returns `true` if the next buffered command has to wait: because the last check is too old, the
/// connection's batch of writes is full, or its reply must not wait behind earlier ones.
pub(super) fn needs_admission(session: &Session, requests: &mut Requests, reply: &Reply) -> bool {
    let Some(gate) = &session.gate else {
        return false;
    };
    requests.parse_next(session.is_authenticated()) == Ok(true)
        && (!admits(gate, session, &requests.argv())
            || !(reply.bytes().is_empty() && session.held.is_empty())
                && session.skips_fence(&requests.argv()))
        && !session.overtakes_script(&requests.argv(), reply)
}

/// Waits until the next buffered command may run, or has come closer to that. The caller checks
/// again.
pub(super) async fn wait_for_admission(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    session: &mut Session,
    requests: &mut Requests,
    reply: &mut Reply,
) -> io::Result<()> {
    if session.skips_fence(&requests.argv()) {
        write(stream, reply, session).await?;
    } else {
        write_or_hold(stream, reply, session).await?;
    }
    // Writes whose replies are turned off or skip the fence have not asked for one yet.
    if session.unfenced.is_full() && session.unfenced.written > 0 {
        session.hold(reply);
    }
    if let Err(error) = wait_at_gate(stream, session, requests).await {
        send_held(stream, session).await?;
        return Err(error);
    }
    send_released(stream, session).await
}

/// Waits until the gate opens, the last batch is delivered, or replies are released. Fails if the
/// client has closed the connection by then: it has given up, and would not receive an element that
/// we popped for it.
async fn wait_at_gate(
    stream: &mut (impl AsyncRead + Unpin),
    session: &mut Session,
    requests: &mut Requests,
) -> io::Result<()> {
    let is_shut = |gate: &&Gate| !admits(gate, session, &requests.argv());
    let Some(gate) = session.gate.as_ref().filter(is_shut) else {
        return Ok(());
    };
    let is_write = session.creates_events(&requests.argv());
    let is_full = session.unfenced.is_full();
    let mut is_delivered = false;
    tokio::select! {
        biased;
        released = session.held.released(Some(gate)) => released?,
        opened = gate.open(), if !is_write => opened?,
        opened = gate.open_for_writes(), if is_write && !is_full => opened?,
        delivered = session.held.admit_batch(gate), if is_write && is_full => {
            delivered?;
            is_delivered = true;
        }
    }
    if is_delivered && let Some(gate) = &mut session.gate {
        session.unfenced.undelivered = 0;
        // The next batch needs a check of its own, however early it has arrived.
        gate.record_input();
    }
    if holds!("abandoned-commands-are-not-admitted") {
        // The runtime has polled the socket meanwhile, so there is no need to wait.
        read_ahead(stream, requests, || ready(())).await?;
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
