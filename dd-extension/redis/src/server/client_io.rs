//! Reads from and writes to a client's socket: input, replies, pub/sub messages and invalidations.

use std::io;
use std::mem::take;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crdt_core::holds;
use dd_redis_protocol::{MAX_REPLY, Reply, Requests};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};

use crate::dispatch::FLUSH_SIZE;
use crate::pubsub::channels::{Message, Subscriber, shard_name};
use crate::state::session::Session;

/// Timeout for a client to finish sending a command, or to read its replies.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(300);
/// Bytes of a large reply that a client has to accept to show that it is still reading.
const PROGRESS_BYTES: usize = 128 * 1024;

/// Waits for more input, for invalidations, or for pub/sub messages, which are appended to `reply`.
/// Returns `false` if the connection was closed or killed.
pub(super) async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    session: &mut Session,
    requests: &mut Requests,
    reply: &mut Reply,
    until: Option<Instant>,
) -> io::Result<bool> {
    let client = &session.client;
    tokio::select! {
        read = stream.read_buf(requests.buffer()) => Ok(read? > 0),
        message = next_message(&mut session.subscriber) => {
            write_message(session, &message.ok_or_else(slow_subscriber_error)?, reply);
            while reply.bytes().len() < FLUSH_SIZE
                && let Some(message) = session.subscriber.as_mut().and_then(Subscriber::try_next)
            {
                write_message(session, &message, reply);
            }
            Ok(true)
        }
        () = client.woken() => Ok(!client.is_killed()),
        () = async { sleep_until(until.unwrap_or_else(Instant::now)).await }, if until.is_some() => {
            Err(io::ErrorKind::TimedOut.into())
        }
    }
}

/// Waits for `event`, and sends the client's invalidations meanwhile. A client that shares its
/// connection between tasks keeps using its cache while one of them waits.
pub(super) async fn wait<T>(
    event: impl Future<Output = T>,
    stream: &mut (impl AsyncWrite + Unpin),
    reply: &mut Reply,
    session: &mut Session,
) -> io::Result<T> {
    let mut event = pin!(event);
    loop {
        tokio::select! {
            biased;
            output = &mut event => return Ok(output),
            () = session.client.woken(), if !session.client.is_killed() => {
                write(stream, reply, session).await?;
            }
        }
    }
}

/// Sends all buffered replies and messages, followed by the client's invalidations. On the primary
/// port, waits for a fence first.
pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    reply: &mut Reply,
    session: &mut Session,
) -> io::Result<()> {
    if session.client.outbox.is_filled() {
        let is_subscriber = session.subscriber.is_some();
        session.client.outbox.drain(reply, is_subscriber);
    }
    if let Some(gate) = &session.gate
        && !reply.bytes().is_empty()
        && holds!("replies-wait-for-a-fence")
    {
        let held = &session.client.buffers.replies;
        held.store(reply.bytes().len(), Ordering::Relaxed);
        gate.fence().await?;
    }
    send(stream, reply, session).await
}

/// Like [`write()`], without a fence. Publishes the session's state first, so that `CLIENT LIST`
/// and `INFO` on any connection reflect every command that has been answered.
pub(super) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    reply: &mut Reply,
    session: &mut Session,
) -> io::Result<()> {
    session.shared.clients.count(take(&mut session.uncounted));
    session.update_client_info(reply);
    let buffers = &session.client.buffers;
    if reply.is_too_large() {
        return Err(large_reply_error());
    }
    if !reply.bytes().is_empty() {
        buffers
            .replies
            .store(reply.bytes().len(), Ordering::Relaxed);
        timeout(CLIENT_TIMEOUT, async {
            for part in reply.bytes().chunks(PROGRESS_BYTES) {
                stream.write_all(part).await?;
                buffers.record_progress();
            }
            stream.flush().await
        })
        .await??;
        reply.clear();
        buffers.replies.store(0, Ordering::Relaxed);
    }
    Ok(())
}

/// Waits for the next pub/sub message. Never completes if the client is not a subscriber.
pub(super) async fn next_message(subscriber: &mut Option<Subscriber>) -> Option<Message> {
    match subscriber {
        Some(subscriber) => subscriber.next().await,
        None => std::future::pending().await,
    }
}

pub(super) fn large_reply_error() -> io::Error {
    let text = format!("replies exceed {MAX_REPLY} bytes, or the memory available for them");
    io::Error::new(io::ErrorKind::QuotaExceeded, text)
}

pub(super) fn slow_subscriber_error() -> io::Error {
    io::Error::other("the subscriber did not read its messages fast enough")
}

pub(super) fn write_message(session: &Session, message: &Message, reply: &mut Reply) {
    if !session.may_receive(message) {
        return;
    }
    if let Some(channel) = shard_name(&message.channel) {
        reply.push(3);
        reply.bulk_str("smessage");
        reply.bulk(channel);
        reply.bulk(&message.text);
        return;
    }
    match &message.pattern {
        Some(pattern) => {
            reply.push(4);
            reply.bulk_str("pmessage");
            reply.bulk(pattern);
        }
        None => {
            reply.push(3);
            reply.bulk_str("message");
        }
    }
    reply.bulk(&message.channel);
    reply.bulk(&message.text);
}
