//! Reads from and writes to a client's socket: input, replies, pub/sub messages and invalidations.

use std::future::poll_fn;
use std::io;
use std::mem::take;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use crdt_core::holds;
use dd_redis_commands::memory::buffers::Buffers;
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

/// Waits for more input, for held replies to be released, for invalidations, or for pub/sub
/// messages, which are appended to `reply`. Returns `false` if the connection was closed or killed.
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
        released = session.held.released(session.gate.as_ref()), if !session.held.is_empty() => {
            released?;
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
    append_pushes(reply, session);
    if session.gate.is_some() {
        wait_for_fence(stream, reply, session).await?;
    }
    send(stream, reply, session).await
}

/// Like [`write()`], but queues the replies that would wait for this connection's writes, so that
/// its next commands can run meanwhile. The caller has to call this again once they are released.
pub(super) async fn write_or_hold(
    stream: &mut (impl AsyncWrite + Unpin),
    reply: &mut Reply,
    session: &mut Session,
) -> io::Result<()> {
    append_pushes(reply, session);
    if session.may_hold(reply) {
        if !reply.bytes().is_empty() {
            session.hold(reply);
        }
        publish_state(reply, session);
        return send_released(stream, session).await;
    }
    if session.gate.is_some() {
        wait_for_fence(stream, reply, session).await?;
    }
    send(stream, reply, session).await
}

/// Appends the client's invalidations and lines of `MONITOR` to `reply`.
#[inline]
fn append_pushes(reply: &mut Reply, session: &Session) {
    if session.client.outbox.is_filled() {
        let is_subscriber = session.subscriber.is_some();
        session.client.outbox.drain(reply, is_subscriber);
    }
    if let Some(monitor) = &session.monitor {
        monitor.drain(reply);
    }
}

/// Sends the held replies, and waits until `reply` may follow them.
async fn wait_for_fence(
    stream: &mut (impl AsyncWrite + Unpin),
    reply: &Reply,
    session: &mut Session,
) -> io::Result<()> {
    let mut round = None;
    if let Some(gate) = &session.gate
        && !reply.bytes().is_empty()
        && holds!("replies-wait-for-a-fence")
    {
        let waiting = &session.client.buffers.replies;
        waiting.store(reply.bytes().len(), Ordering::Relaxed);
        round = Some(take(&mut session.unfenced).request_round(gate, reply));
    }
    send_held(stream, session).await?;
    if let Some((gate, round)) = session.gate.as_mut().zip(round) {
        gate.wait_for(round).await?;
        gate.record_release(round);
    }
    Ok(())
}

/// Sends all held replies as they are released.
pub(super) async fn send_held(
    stream: &mut (impl AsyncWrite + Unpin),
    session: &mut Session,
) -> io::Result<()> {
    while !session.held.is_empty() {
        session.held.released(session.gate.as_ref()).await?;
        send_released(stream, session).await?;
    }
    Ok(())
}

/// Sends the held replies that have been released.
pub(super) async fn send_released(
    stream: &mut (impl AsyncWrite + Unpin),
    session: &mut Session,
) -> io::Result<()> {
    let replies = session.take_released();
    if !replies.is_empty() {
        let buffers = &session.client.buffers;
        buffers.replies.fetch_add(replies.len(), Ordering::Relaxed);
        write_in_time(stream, &replies, buffers).await?;
        buffers.replies.fetch_sub(replies.len(), Ordering::Relaxed);
    }
    Ok(())
}

/// Publishes the session's state. This precedes each reply, so that `CLIENT LIST` and `INFO` on any
/// connection reflect every command that has been answered.
#[inline]
fn publish_state(reply: &Reply, session: &mut Session) {
    let (commands, now) = (take(&mut session.uncounted), Instant::now());
    session.shared.clients.count(commands, now);
    session.update_client_info(reply, now);
}

/// Like [`write()`], without a fence. No earlier replies may be held.
pub(super) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    reply: &mut Reply,
    session: &mut Session,
) -> io::Result<()> {
    publish_state(reply, session);
    let buffers = &session.client.buffers;
    if reply.is_too_large() {
        return Err(large_reply_error());
    }
    if !reply.bytes().is_empty() {
        buffers
            .replies
            .store(reply.bytes().len(), Ordering::Relaxed);
        write_in_time(stream, reply.bytes(), buffers).await?;
        reply.clear();
        buffers.replies.store(0, Ordering::Relaxed);
    }
    Ok(())
}

/// Writes `bytes`, unless the client takes longer than [`CLIENT_TIMEOUT`] to accept them.
async fn write_in_time(
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    buffers: &Buffers,
) -> io::Result<()> {
    let mut writing = pin!(async {
        for part in bytes.chunks(PROGRESS_BYTES) {
            stream.write_all(part).await?;
            buffers.record_progress();
        }
        stream.flush().await
    });
    // Nearly all replies fit in the socket's buffer, and need no timer.
    match poll_fn(|cx| Poll::Ready(writing.as_mut().poll(cx))).await {
        Poll::Ready(written) => written,
        Poll::Pending => timeout(CLIENT_TIMEOUT, writing).await?,
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writing_times_out_if_the_client_does_not_read() {
        let (mut stream, _client) = tokio::io::duplex(4);
        let (buffers, began) = (Buffers::default(), Instant::now());
        write_in_time(&mut stream, b"fits", &buffers).await.unwrap();
        let error = write_in_time(&mut stream, b"more", &buffers).await;
        assert_eq!(error.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed(), CLIENT_TIMEOUT);
    }
}
