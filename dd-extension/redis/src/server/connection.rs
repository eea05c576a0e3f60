//! The connection loop: reads single or pipelined commands, runs them, and writes the replies in
//! order.

use std::io;
use std::mem::take;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::Database;
use dd_redis_protocol::{ErrorReply, MAX_REPLY, Protocol, Reply, Requests};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};

use crate::arguments::Arguments;
use crate::command::Next;
use crate::commands::keys::FlushScope;
use crate::commands::throttle::Throttle;
use crate::deferral::Deferral;
use crate::dispatch::FLUSH_SIZE;
use crate::horizon::Patience;
use crate::memory::Meter;
use crate::pubsub::channels::{Message, Subscriber, shard_name};
use crate::server::backpressure::{must_wait, wait_for_room};
use crate::server::counted::Counted;
use crate::server::gate::{needs_fence, wait_for_admission};
use crate::server::running::{rerun, run};
use crate::state::session::{Queue, Session};
use crate::state::shared::Shared;
use dd_store::{BarrierError, MAX_DEADLINE, Store};

/// Timeout for a client to finish sending a command, or to read its replies.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(300);
/// Bytes of a large reply that a client has to accept to show that it is still reading.
const PROGRESS_BYTES: usize = 128 * 1024;
/// How long one client's commands may run before the task yields to other clients.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// Number of keys that a flush deletes per transaction, which takes about one [`TIME_SLICE`].
const FLUSH_BATCH_SIZE: usize = 200;

/// Serves one client until it disconnects or is evicted.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    session: Session,
    address: SocketAddr,
) -> io::Result<()> {
    let client = Arc::clone(&session.client);
    let (buffers, stats) = (&client.buffers, &client.stats);
    let stream = Counted { stream, stats };
    tokio::select! {
        biased;
        () = buffers.evicted() => Err(io::Error::other("the client's buffers grew too large")),
        result = serve_commands(stream, session, address) => result,
    }
}

async fn serve_commands<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    mut session: Session,
    address: SocketAddr,
) -> io::Result<()> {
    let (shared, client) = (Arc::clone(&session.shared), Arc::clone(&session.client));
    let buffers = &*client.buffers;
    let mut requests = Requests::default();
    let mut reply = Reply::within(&shared.memory.reserver, Protocol::Resp2);
    let mut input = Meter::default();
    let mut buffered = shared.buffered.share();
    // The time at which the incomplete command in the input buffer, if any, started to arrive.
    let mut partial_since = None;
    loop {
        shared.check_abandoned(&mut stream, &mut requests).await?;
        let mut slice_start = Instant::now();
        let mut last = slice_start;
        // Wait for write backpressure at most once per time slice. Otherwise every command of a
        // pipeline could wait for the full timeout.
        let mut has_waited = false;
        let mut patience = Patience::default();
        while !client.is_killed() {
            if !has_waited && must_wait(&session, &mut requests) {
                write(&mut stream, &mut reply, &mut session).await?;
                wait_for_room(&session).await;
                shared.check_abandoned(&mut stream, &mut requests).await?;
                (has_waited, slice_start, last) = (true, Instant::now(), Instant::now());
                continue;
            }
            if needs_fence(&session, &mut requests, &reply) {
                write(&mut stream, &mut reply, &mut session).await?;
                wait_for_admission(&mut stream, &mut session, &mut requests).await?;
                (slice_start, last) = (Instant::now(), Instant::now());
                continue;
            }
            if !shared.clients.is_paused() {
                let done =
                    session.run_pipeline(&mut requests, &mut reply, slice_start + TIME_SLICE);
                if done > 0 {
                    patience = Patience::default();
                    session.uncounted += done;
                    partial_since = None;
                    last = Instant::now();
                    continue;
                }
            }
            // Offset of this command's reply in the buffer.
            let mut start = reply.bytes().len();
            let argv = match requests.parse_next(session.is_authenticated()) {
                Ok(true) => requests.argv(),
                Ok(false) => break,
                Err(malformed) => {
                    reply.error(&ErrorReply::new(malformed.to_string()));
                    return write(&mut stream, &mut reply, &mut session).await;
                }
            };
            check_no_http(argv[0], &shared, address)?;
            if shared.clients.is_paused() {
                write(&mut stream, &mut reply, &mut session).await?;
                let writes = session.writes(&argv);
                let resumed = shared.clients.wait_until_resumed(|| writes);
                wait(resumed, &mut stream, &mut reply, &mut session).await?;
                if client.is_killed() || !session.is_admitted() {
                    continue;
                }
                (start, last) = (0, Instant::now());
            }
            let skips_fence = session.skips_fence(&argv);
            let mut next = run(&mut session, &argv, &mut reply).await;
            if matches!(next, Next::Rerun(_)) {
                (session, reply, next) = rerun(session, reply, &argv, next).await?;
            }
            if let Next::Rerun(Deferral::CatchUp(deadline)) = next {
                // Leave the command in the buffer. The client may be gone or paused after the wait.
                drop(argv);
                write(&mut stream, &mut reply, &mut session).await?;
                let caught_up = shared.horizon.wait(deadline, &mut patience);
                wait(caught_up, &mut stream, &mut reply, &mut session).await?;
                shared.check_abandoned(&mut stream, &mut requests).await?;
                (slice_start, last) = (Instant::now(), Instant::now());
                continue;
            }
            let now = Instant::now();
            let took = now - last;
            shared.slow_log.record(took, &argv, &client);
            drop(argv);
            requests.consume();
            patience = Patience::default();
            session.uncounted += 1;
            partial_since = None;
            last = now;
            match next {
                Next::Continue => {}
                Next::Quit => {
                    session.count_call(took, &[]);
                    return write(&mut stream, &mut reply, &mut session).await;
                }
                next => {
                    write(&mut stream, &mut reply, &mut session).await?;
                    finish(next, &mut stream, &mut session, &mut requests, &mut reply).await?;
                    (start, last) = (0, Instant::now());
                }
            }
            session.count_call(took, reply.bytes().get(start..).unwrap_or_default());
            session.advance_caching();
            if !session.advance_reply_mode() {
                reply.truncate(start);
            }
            if reply.is_too_large()
                || !buffered.set(requests.buffered_bytes() + reply.bytes().len())
            {
                return Err(large_reply_error());
            }
            if skips_fence {
                send(&mut stream, &mut reply, &mut session).await?;
            } else if reply.bytes().len() >= FLUSH_SIZE {
                write(&mut stream, &mut reply, &mut session).await?;
            }
            if last - slice_start >= TIME_SLICE {
                // Send the replies before yielding. Once other tasks run, the application can
                // observe these writes over another connection, and it expects to have received
                // their replies by then.
                write(&mut stream, &mut reply, &mut session).await?;
                tokio::task::yield_now().await;
                shared.check_abandoned(&mut stream, &mut requests).await?;
                (has_waited, slice_start, last) = (false, Instant::now(), Instant::now());
            }
        }
        // The mutant reads on without sending, until the end of a pipeline.
        if holds!("held-replies-stop-the-connection") || !requests.is_incomplete() {
            write(&mut stream, &mut reply, &mut session).await?;
        }
        if let Err(error) = input.set(&shared.memory, requests.pending_bytes()) {
            reply.error(&error.into());
            return write(&mut stream, &mut reply, &mut session).await;
        }
        let queued = session.queue.as_ref().map_or(0, Queue::memory_size);
        buffers
            .input
            .store(input.size() + queued, Ordering::Relaxed);
        partial_since = requests
            .is_incomplete()
            .then(|| partial_since.unwrap_or_else(Instant::now));
        let idle = || shared.idle.map(|idle| Instant::now() + idle);
        let until = partial_since
            .map(|partial_since| partial_since + CLIENT_TIMEOUT)
            .or_else(idle);
        if !receive(&mut stream, &mut session, &mut requests, &mut reply, until).await? {
            return Ok(());
        }
        if !buffered.set(requests.buffered_bytes()) {
            let text = "ERR the server's client buffers are full: try again later";
            reply.error(&ErrorReply::new(text));
            return write(&mut stream, &mut reply, &mut session).await;
        }
    }
}

/// Waits for more input, for invalidations, or for pub/sub messages, which are appended to `reply`.
/// Returns `false` if the connection was closed or killed.
async fn receive(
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

/// Fails if `command` looks like part of an HTTP request.
///
/// Any web page can make a browser send a request to this port with Redis commands in the body.
/// Such a request either starts with `POST` or has a `Host:` header before the body.
fn check_no_http(command: &[u8], shared: &Shared, client: SocketAddr) -> io::Result<()> {
    if !command.eq_ignore_ascii_case(b"post") && !command.eq_ignore_ascii_case(b"host:") {
        return Ok(());
    }
    if shared.http_warnings.try_acquire() {
        log!(target: "connection", warn, %client, "disconnected a client that sent an HTTP request to the Redis server, possibly from \
             a web page in a browser");
    }
    Err(io::Error::other("the client sent an HTTP request"))
}

/// Performs the asynchronous part of a command, and writes its reply.
async fn finish(
    next: Next,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    session: &mut Session,
    requests: &mut Requests,
    reply: &mut Reply,
) -> io::Result<()> {
    let store = &session.shared.store.clone();
    match next {
        Next::Continue | Next::Quit | Next::Rerun(_) => {}
        Next::Wait { nodes, millis } => {
            let confirmed = wait(confirmed(store, nodes, millis), stream, reply, session).await?;
            reply.count(confirmed);
        }
        Next::WaitForDisks {
            is_persisted,
            local,
            nodes,
            millis,
        } => {
            let own = async {
                match local {
                    true => persisted(store, millis).await,
                    false => Ok(is_persisted),
                }
            };
            let others = async {
                match nodes {
                    Some(nodes) => confirmed(store, nodes, millis).await,
                    None => 0,
                }
            };
            let both = async { tokio::join!(own, others) };
            match wait(both, stream, reply, session).await? {
                (Ok(own), others) => {
                    reply.array(2);
                    reply.flag(own);
                    reply.count(others);
                }
                (Err(error), _) => reply.error(&error),
            }
        }
        Next::Save => match wait(store.persisted(), stream, reply, session).await? {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&ErrorReply::new(format!("ERR {error}"))),
        },
        Next::Flush(scope) => match flush(session, scope).await? {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&error),
        },
        Next::Throttle(throttle) => {
            let store = store.by_bytes();
            let permit = store.write_permit().await;
            if requests.is_incomplete() {
                let parse = |args: Arguments<'_>| Throttle::parse(session.database, args).ok();
                throttle.claim_ahead(&store, || session.parse_repeats(requests, parse));
            }
            drop(permit);
            throttle.wait(&store, reply).await;
        }
        Next::Block(mut handle) => loop {
            tokio::select! {
                biased;
                taken = handle.wait(stream, requests) => {
                    match taken? {
                        Some(taken) => reply.append_all(taken),
                        None => reply.null_array(),
                    }
                    break;
                }
                () = session.client.woken() => match session.client.is_killed() {
                    true => {
                        let error = || io::Error::other("the blocked client was disconnected");
                        reply.append_all(handle.cancel().ok_or_else(error)?);
                        break;
                    }
                    false => write(stream, reply, session).await?,
                },
                // A blocked RESP3 client still receives pub/sub messages on the same connection.
                message = next_message(&mut session.subscriber) => {
                    write_message(session, &message.ok_or_else(slow_subscriber_error)?, reply);
                    write(stream, reply, session).await?;
                }
            }
        },
    }
    if let Some(tracker) = &mut session.tracker {
        tracker.end_waiting(session.database);
    }
    Ok(())
}

/// Waits for `event`, and sends the client's invalidations meanwhile. A client that shares its
/// connection between tasks keeps using its cache while one of them waits.
async fn wait<T>(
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
async fn write(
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
async fn send(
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
async fn next_message(subscriber: &mut Option<Subscriber>) -> Option<Message> {
    match subscriber {
        Some(subscriber) => subscriber.next().await,
        None => std::future::pending().await,
    }
}

fn large_reply_error() -> io::Error {
    let text = format!("replies exceed {MAX_REPLY} bytes, or the memory available for them");
    io::Error::new(io::ErrorKind::QuotaExceeded, text)
}

fn slow_subscriber_error() -> io::Error {
    io::Error::other("the subscriber did not read its messages fast enough")
}

fn write_message(session: &Session, message: &Message, reply: &mut Reply) {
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

/// Implements `WAIT`: waits until `nodes` other nodes have confirmed all local writes, or until
/// `millis` have passed. Returns the number of nodes that confirmed.
async fn confirmed(store: &Store, nodes: usize, millis: u64) -> usize {
    let permit = store.by_bytes().write_permit().await;
    let others = store.by_bytes().other_nodes();
    drop(permit);
    let needed = nodes.min(others) + 1;
    match store.confirmed_by(needed, wait_timeout(millis)).await {
        Ok(()) => needed - 1,
        Err(_) if !holds!("wait-counts-only-confirmations") => nodes,
        Err(BarrierError::TimedOut { answered, .. }) => answered.len().saturating_sub(1),
        Err(_) => 0,
    }
}

/// Waits until all writes are on this node's disk. Returns `false` if `millis` pass first.
async fn persisted(store: &Store, millis: u64) -> Result<bool, ErrorReply> {
    match timeout(wait_timeout(millis), store.persisted()).await {
        Ok(Ok(())) => Ok(true),
        Ok(Err(error)) => Err(ErrorReply::new(format!("ERR {error}"))),
        Err(_) => Ok(false),
    }
}

/// Converts the timeout of `WAIT` or `WAITAOF`, in which 0 means the longest supported timeout.
fn wait_timeout(millis: u64) -> Duration {
    match millis {
        0 => MAX_DEADLINE,
        millis => Duration::from_millis(millis),
    }
}

/// Deletes all keys of the databases in `scope`, in batches. Yields between batches so that other
/// clients can make progress. The outer error means that the primary's term has ended.
async fn flush(session: &Session, scope: FlushScope) -> io::Result<Result<(), ErrorReply>> {
    if let Err(error) = session.shared.check_ready() {
        return Ok(Err(error));
    }
    for database in scope.databases(session.database) {
        let mut last = None;
        loop {
            if let Some(gate) = &session.gate {
                gate.open().await?;
            }
            last = match delete_batch(session, database, last).await {
                Ok(None) => break,
                Ok(last) => last,
                Err(error) => return Ok(Err(error)),
            };
            wait_for_room(session).await;
            tokio::task::yield_now().await;
        }
    }
    // The deletes have invalidated their keys, but clients also expect to be told of the flush.
    session.shared.tracking.invalidate_all();
    Ok(Ok(()))
}

/// Deletes the next keys of `database` after the store key `last`, and returns the last of them.
async fn delete_batch(
    session: &Session,
    database: Database,
    last: Option<Vec<u8>>,
) -> Result<Option<Vec<u8>>, ErrorReply> {
    let store = session.shared.store.by_bytes();
    // Drop the view before deleting, or copy-on-write would clone every tree node that we touch.
    let mut keys: Vec<Vec<u8>> = {
        let view = store.view();
        let keys = session
            .reader(&view)
            .of(database)
            .stored_keys(last.as_deref());
        keys.take(FLUSH_BATCH_SIZE).map(<[u8]>::to_vec).collect()
    };
    if !keys.is_empty() {
        let _permit = store.write_permit().await;
        session.flush(&keys)?;
    }
    Ok(keys.pop())
}
