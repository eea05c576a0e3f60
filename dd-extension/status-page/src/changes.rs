//! The change feed: streams key changes as server-sent events to web pages and other programs.
//!
//! An event ID encodes the causal context that the client is up to date with. Any node in the
//! cluster can resume from it, so a reconnecting client receives only the keys that have changed
//! since. If the client has missed deletes whose tombstones are already collected, it receives a
//! `reset` event followed by the full state.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::pin::Pin;
use std::task::{Context as Waiting, Poll};
use std::time::Duration;

use crdt_core::{Context, Name};
use hyper::body::{Body, Bytes, Frame};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{sleep, timeout};

use super::routes::{Problem, values};
use dd_gossip::{Changed, is_reserved};
use dd_store::by_bytes::{AcceptedSecret, KeyChanges};
use dd_store::show::Limit;
use dd_store::{Store, Token};

/// Maximum number of concurrent change feed clients.
pub const MAX_FEEDS: usize = 16 * 1024;
/// Maximum number of chunks queued for a slow client. Once the queue is full, further changes are
/// delayed and coalesced into one event per key.
const WAITING: usize = 4;
/// Events are buffered until they exceed this many bytes. A large value can overshoot it.
const CHUNK: usize = 64 * 1024;
/// How long to batch changes, so that a burst of writes produces one event per key.
const GATHERED: Duration = Duration::from_millis(20);
/// How long a feed may be idle before the current event ID is sent, which also serves as a
/// heartbeat.
const SILENCE: Duration = Duration::from_secs(15);
/// How long to wait for writes that a resuming client saw on another node, before assuming that
/// they are lost.
const CATCHES_UP: Duration = Duration::from_secs(3);
/// How often to check whether those writes have arrived.
const LOOK: Duration = Duration::from_millis(100);
/// Number of keys to list at a time when sending the full state.
const PAGE: usize = 1000;
/// Values in events are truncated to this size.
const SHOWN: Limit = Limit {
    items: 100_000,
    text: 1024 * 1024,
};

/// The response body that streams events to one client. Dropping it stops the feed.
pub(super) struct Feed {
    chunks: Receiver<Bytes>,
    _place: OwnedSemaphorePermit,
}

impl Body for Feed {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Waiting<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = self.chunks.poll_recv(cx);
        chunk.map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

impl Feed {
    /// Starts a feed of the keys under `prefix`.
    ///
    /// `last` is the ID of the last event that the client received, if it is resuming. If
    /// `accepted` is set, the feed ends when that token is revoked.
    pub(super) fn begin(
        store: &Store,
        prefix: String,
        last: Option<&str>,
        accepted: Option<AcceptedSecret>,
        place: OwnedSemaphorePermit,
    ) -> Result<Self, Problem> {
        let told = match last.filter(|last| !last.is_empty()) {
            Some(id) => Some(id.parse::<Token>().map_err(|_| Problem::EventId)?.into()),
            None => None,
        };
        let (sender, chunks) = channel(WAITING);
        let teller = Teller {
            changes: store.by_bytes().changes(prefix.as_bytes()),
            store: store.clone(),
            accepted,
            prefix: prefix.as_str().into(),
            sender,
            text: String::new(),
        };
        tokio::spawn(teller.run(told));
        Ok(Self {
            chunks,
            _place: place,
        })
    }
}

struct Teller {
    store: Store,
    accepted: Option<AcceptedSecret>,
    prefix: Name,
    changes: KeyChanges,
    sender: Sender<Bytes>,
    /// Formatted events that have not been sent yet.
    text: String,
}

/// The feed has ended because the client disconnected or the store was stopped.
struct Over;

impl Teller {
    async fn run(mut self, mut told: Option<Context>) {
        let store = self.store.by_bytes();
        // The client may have seen writes that this node lacks. They are either still replicating,
        // or lost for good, for example after a restore. If they don't arrive, reset the client.
        if let Some(last) = &told
            && timeout(CATCHES_UP, self.has(last)).await.is_err()
        {
            told = None;
        }
        let mut ended = match &told {
            Some(_) => store.ended_keys(&self.prefix),
            None => Vec::new(),
        };
        while !store.is_stopped() && self.accepted.as_ref().is_none_or(AcceptedSecret::is_valid) {
            let keys = match self.changes.take() {
                Changed::Keys(keys) => Some(keys),
                Changed::All => None,
            };
            // Changes made after this point may be sent twice.
            let context = store.context();
            let changed = told.filter(|_| keys.is_some());
            let changed = changed.and_then(|told| store.changed_since(&told, &self.prefix));
            let done = match changed {
                // Expiry produces no replicated event, so `changed` doesn't include expired keys.
                Some(changed) => {
                    let ended = std::mem::take(&mut ended).into_iter();
                    let keys = keys.into_iter().flatten().map(|(key, _)| key);
                    self.tell(changed.into_iter().chain(keys).chain(ended))
                        .await
                }
                None => self.tell_all().await,
            };
            if done.is_err() || self.tell_id(&context).await.is_err() {
                return;
            }
            told = Some(context);
            tokio::select! {
                () = self.sender.closed() => return,
                _ = timeout(SILENCE, self.changes.wait()) => {}
            }
            sleep(GATHERED).await;
        }
    }

    /// Waits until this node has seen every event in `last`.
    async fn has(&self, last: &Context) {
        while !last.is_subset(&self.store.by_bytes().context()) {
            sleep(LOOK).await;
        }
    }

    async fn tell(&mut self, keys: impl Iterator<Item = Name>) -> Result<(), Over> {
        let keys: BTreeSet<Name> = keys.collect();
        // Skip the store's internal keys.
        for key in keys.iter().filter(|key| !is_reserved(key)) {
            self.tell_key(key).await?;
        }
        Ok(())
    }

    async fn tell_all(&mut self) -> Result<(), Over> {
        self.text.push_str("event: reset\ndata: {}\n\n");
        let mut after = None::<Name>;
        loop {
            let page = self.store.by_bytes().view();
            let page = page.keys(&self.prefix, after.as_deref(), PAGE);
            for key in &page {
                self.tell_key(key).await?;
            }
            match page.into_iter().next_back() {
                Some(last) => after = Some(last),
                None => return Ok(()),
            }
        }
    }

    async fn tell_key(&mut self, key: &[u8]) -> Result<(), Over> {
        let store = self.store.by_bytes();
        if store.is_stopped() {
            return Err(Over);
        }
        let value = values(&store.view(), key, SHOWN);
        // Compact JSON contains no raw line breaks, so it fits on a single `data` line.
        let _ = write!(self.text, "data: {value}\n\n");
        if self.text.len() > CHUNK {
            self.send().await?;
        }
        Ok(())
    }

    /// Sends an event ID without data. The client dispatches no event for it, but resumes from it
    /// after reconnecting.
    async fn tell_id(&mut self, told: &Context) -> Result<(), Over> {
        let _ = write!(self.text, "id: {}\n\n", Token::from(told.clone()));
        self.send().await
    }

    async fn send(&mut self) -> Result<(), Over> {
        let chunk = std::mem::take(&mut self.text);
        self.sender.send(chunk.into()).await.map_err(|_| Over)
    }
}
