//! The change feed: streams key changes as server-sent events to web pages and other programs.
//!
//! An event ID encodes the causal context that the client is up to date with. Any node in the
//! cluster can resume from it, so a reconnecting client receives only the keys that have changed
//! since. If the client has missed deletes whose tombstones are already collected, it receives a
//! `reset` event followed by the full state.

mod encoder;
mod event_id;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use crdt_core::{Context, Name};
use dd_gossip::{Changed, is_reserved};
use dd_listen::AcceptedSecret;
use dd_store::Store;
use dd_store::by_bytes::KeyChanges;
use hyper::body::{Body, Bytes, Frame};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{sleep, timeout};

pub(super) use self::encoder::Encoder;
use self::event_id::EventId;
use super::probes::check_loaded;
use super::routes::RequestError;

/// Maximum number of concurrent change feed clients.
pub const MAX_FEEDS: usize = 16 * 1024;
/// Maximum number of chunks queued for a slow client. Once the queue is full, further changes are
/// delayed and coalesced into one event per key.
const MAX_QUEUED_CHUNKS: usize = 4;
/// Events are buffered until they exceed this many bytes. A larger event is sent on its own.
const CHUNK_SIZE: usize = 64 * 1024;
/// Chunks of up to this many bytes are sent without reserving memory first.
const MAX_UNRESERVED_CHUNK: usize = 4 * CHUNK_SIZE;
/// How often to check the node's memory while a client's queue is full.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long to batch changes, so that a burst of writes produces one event per key.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// How long a feed may be idle before the current event ID is sent, which also serves as a
/// heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// How long to wait for writes that a resuming client saw on another node, before assuming that
/// they are lost.
const RESUME_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to check whether the writes that a resuming client saw on another node have arrived.
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of keys to list at a time when sending the full state.
const KEYS_PER_PAGE: usize = 1000;

/// The response body that streams events to one client. Dropping it stops the feed.
pub(super) struct Feed {
    chunks: Receiver<Bytes>,
    _permit: OwnedSemaphorePermit,
}

impl Body for Feed {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = self.chunks.poll_recv(cx);
        chunk.map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

impl Feed {
    /// Starts a feed of the keys under `prefix`.
    ///
    /// `last` is the ID of the last event that the client received, if it is resuming. If
    /// `accepted` is set, the feed ends when that token is revoked. `evict` is notified if the
    /// connection must be closed to free its memory.
    pub(super) fn start(
        store: &Store,
        encoder: &Encoder,
        prefix: String,
        last: Option<&str>,
        accepted: Option<AcceptedSecret>,
        permit: OwnedSemaphorePermit,
        evict: Arc<Notify>,
    ) -> Result<Self, RequestError> {
        let last = last.filter(|last| !last.is_empty()).map(str::parse);
        let last: Option<EventId> = last.transpose().map_err(|_| RequestError::EventId)?;
        let (sender, chunks) = channel(MAX_QUEUED_CHUNKS);
        let writer = FeedWriter {
            changes: store.by_bytes().changes(prefix.as_bytes()),
            store: store.clone(),
            accepted,
            prefix: prefix.as_str().into(),
            sender,
            evict,
            encoder: encoder.clone(),
            has_event_id: last.is_some(),
            text: Vec::new(),
        };
        tokio::spawn(writer.run(last));
        Ok(Self {
            chunks,
            _permit: permit,
        })
    }
}

struct FeedWriter {
    store: Store,
    accepted: Option<AcceptedSecret>,
    prefix: Name,
    changes: KeyChanges,
    sender: Sender<Bytes>,
    evict: Arc<Notify>,
    encoder: Encoder,
    /// Whether the client holds an event ID from which it would resume.
    has_event_id: bool,
    /// Formatted events that have not been sent yet.
    text: Vec<u8>,
}

/// The feed has ended because the client disconnected or was evicted, or because the store was
/// stopped or has begun to load.
struct FeedClosed;

impl FeedWriter {
    async fn run(mut self, last: Option<EventId>) {
        let store = self.store.by_bytes();
        // The client may have seen writes that this node lacks. They are either still replicating,
        // or lost for good, for example after a restore. If they don't arrive, reset the client.
        let mut client_context = match &last {
            Some(last) => timeout(RESUME_TIMEOUT, self.wait_for_context(last))
                .await
                .ok(),
            None => None,
        };
        let permit = store.write_permit().await;
        let mut maybe_hidden = match &client_context {
            Some(_) => [
                store.ended_keys(&self.prefix),
                store.owned_keys(&self.prefix),
            ]
            .concat(),
            None => Vec::new(),
        };
        drop(permit);
        while !store.is_stopped() && self.accepted.as_ref().is_none_or(AcceptedSecret::is_valid) {
            let permit = store.write_permit().await;
            let keys = match self.changes.take() {
                Changed::Keys(keys) => Some(keys),
                Changed::All => None,
            };
            // Take the context for the next event ID before reading the keys. A change made in
            // between may be sent twice, but is never missed.
            let context = store.context();
            let changed = client_context.filter(|_| keys.is_some());
            let changed = changed
                .and_then(|client_context| store.changed_since(&client_context, &self.prefix));
            drop(permit);
            let done = match changed {
                // Hiding an expired or owned key produces no event, so `changed` doesn't include it.
                Some(changed) => {
                    let maybe_hidden = std::mem::take(&mut maybe_hidden).into_iter();
                    let keys = keys.into_iter().flatten().map(|(key, _)| key);
                    self.send_keys(changed.into_iter().chain(keys).chain(maybe_hidden))
                        .await
                }
                None => self.send_full_state().await,
            };
            if done.is_err() || self.send_event_id(&context).await.is_err() {
                return;
            }
            client_context = Some(context);
            tokio::select! {
                () = self.sender.closed() => return,
                _ = timeout(HEARTBEAT_INTERVAL, self.changes.wait()) => {}
            }
            sleep(BATCH_DELAY).await;
        }
    }

    /// Waits until this node has every write that the client had seen at event ID `last`, and
    /// returns the client's causal context.
    async fn wait_for_context(&self, last: &EventId) -> Context {
        loop {
            if let Some(context) = last.resolve(&self.store.by_bytes().context()) {
                return context;
            }
            sleep(RESUME_POLL_INTERVAL).await;
        }
    }

    async fn send_keys(&mut self, keys: impl Iterator<Item = Name>) -> Result<(), FeedClosed> {
        let keys: BTreeSet<Name> = keys.collect();
        // Skip the store's internal keys.
        for key in keys.iter().filter(|key| !is_reserved(key)) {
            self.send_key(key).await?;
        }
        Ok(())
    }

    async fn send_full_state(&mut self) -> Result<(), FeedClosed> {
        // Clear the client's event ID. If it is disconnected before it has the full state, resuming
        // from that ID would leave it with only some of the keys.
        if self.has_event_id {
            self.text.extend_from_slice(b"id:\n\n");
        }
        self.text.extend_from_slice(b"event: reset\ndata: {}\n\n");
        let mut after = None::<Name>;
        loop {
            let page = self
                .store
                .by_bytes()
                .loaded_view()
                .map_err(|_| FeedClosed)?;
            let page = page.keys(&self.prefix, after.as_deref(), KEYS_PER_PAGE);
            for key in &page {
                self.send_key(key).await?;
            }
            match page.into_iter().next_back() {
                Some(last) => after = Some(last),
                None => return Ok(()),
            }
        }
    }

    async fn send_key(&mut self, key: &[u8]) -> Result<(), FeedClosed> {
        if self.store.by_bytes().is_stopped() {
            return Err(FeedClosed);
        }
        let event = self.encoder.key_event(&self.store, key).await;
        let event = event.ok_or(FeedClosed)?;
        if event.len() > CHUNK_SIZE {
            // All feeds share the memory of this event, so don't copy it into the buffer.
            self.flush().await?;
            return self.send(event).await;
        }
        self.text.extend_from_slice(&event);
        if self.text.len() > CHUNK_SIZE {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the buffered events, followed by the ID from which the client can resume.
    async fn send_event_id(&mut self, client_context: &Context) -> Result<(), FeedClosed> {
        check_loaded(&self.store).map_err(|_| FeedClosed)?;
        let event = self.encoder.id_event(client_context);
        self.text.extend_from_slice(&event);
        self.has_event_id = true;
        self.flush().await
    }

    /// Queues the buffered events, if there are any.
    async fn flush(&mut self) -> Result<(), FeedClosed> {
        if self.text.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.text);
        self.send(chunk.into()).await
    }

    /// Queues `chunk` for the client. If the node is short of memory, disconnects the client
    /// instead when the chunk is large or the client has stopped reading.
    async fn send(&self, chunk: Bytes) -> Result<(), FeedClosed> {
        let (store, len) = (self.store.by_bytes(), chunk.len());
        let mut needs_reservation = len > MAX_UNRESERVED_CHUNK;
        loop {
            if needs_reservation && store.reserve((len * MAX_QUEUED_CHUNKS) as u64).is_err() {
                log!(
                    debug,
                    "disconnecting a change feed client for lack of memory"
                );
                self.evict.notify_one();
                return Err(FeedClosed);
            }
            if let Ok(slot) = timeout(STALL_CHECK_INTERVAL, self.sender.reserve()).await {
                slot.map_err(|_| FeedClosed)?.send(chunk);
                return Ok(());
            }
            needs_reservation = true;
        }
    }
}
