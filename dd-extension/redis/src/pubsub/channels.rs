//! Pub/sub: tracks this node's subscribers and delivers messages to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::protocol::glob;

/// Maximum number of bytes of messages queued for one subscriber. A subscriber that falls further
/// behind is disconnected.
pub const MAX_UNREAD: usize = 32 * 1024 * 1024;
/// Maximum number of channels and patterns that one client can subscribe to.
pub const MAX_SUBSCRIPTIONS: usize = 100_000;

/// A message queued for a subscriber.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// The pattern that matched, for a pattern subscription.
    pub(crate) pattern: Option<Arc<[u8]>>,
    pub(crate) channel: Arc<[u8]>,
    pub(crate) text: Arc<[u8]>,
}

impl Message {
    fn len(&self) -> usize {
        /// Fixed overhead per message, in bytes.
        const SIZE: usize = 128;
        SIZE + self.channel.len() + self.text.len()
    }
}

/// The registry of this node's subscribers.
#[derive(Debug, Default)]
pub(crate) struct Channels(Mutex<Listeners>, Notify);

#[derive(Debug, Default)]
struct Listeners {
    last: u64,
    queues: BTreeMap<u64, Queue>,
    by_channel: BTreeMap<Arc<[u8]>, BTreeSet<u64>>,
    by_pattern: BTreeMap<Arc<[u8]>, BTreeSet<u64>>,
    /// Channels and patterns whose subscribers changed since the last call to `Channels::changed`.
    changed: BTreeSet<Listened>,
}

/// A subscription target: `(is_pattern, name)`.
type Listened = (bool, Arc<[u8]>);

#[derive(Debug)]
struct Queue {
    messages: UnboundedSender<Message>,
    unread: Arc<AtomicUsize>,
}

/// One client's subscriptions and message queue. Dropping it unsubscribes from everything.
#[derive(Debug)]
pub(crate) struct Subscriber {
    id: u64,
    messages: UnboundedReceiver<Message>,
    unread: Arc<AtomicUsize>,
    channels: Arc<Channels>,
    names: BTreeSet<Arc<[u8]>>,
    patterns: BTreeSet<Arc<[u8]>>,
}

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Channel,
    Pattern,
    /// A shard channel, as used by Redis Cluster clients. Shard channels have their own namespace
    /// and never match a pattern.
    Shard,
}

/// Prefix of the internal name of a shard channel.
const SHARD: &[u8] = b"\0shard\0";

/// Returns the client-visible name of `channel` if it is a shard channel.
pub(crate) fn in_shard(channel: &[u8]) -> Option<&[u8]> {
    channel.strip_prefix(SHARD)
}

/// Returns `true` if `pattern` matches `channel`.
pub(crate) fn fits(pattern: &[u8], channel: &[u8]) -> bool {
    in_shard(channel).is_none() && glob::matches(pattern, channel)
}

/// Returns the internal name of a channel or pattern.
pub(crate) fn own_name(by: By, name: &[u8]) -> Arc<[u8]> {
    match by {
        By::Shard => [SHARD, name].concat().into(),
        By::Channel | By::Pattern => name.into(),
    }
}

impl Listeners {
    fn by(&mut self, by: By) -> &mut BTreeMap<Arc<[u8]>, BTreeSet<u64>> {
        match by {
            By::Channel | By::Shard => &mut self.by_channel,
            By::Pattern => &mut self.by_pattern,
        }
    }

    /// Returns the ID of each subscriber to `channel`, with the pattern that matched, if any.
    fn of(&self, channel: &[u8]) -> Vec<(u64, Option<Arc<[u8]>>)> {
        let named = self.by_channel.get(channel).into_iter().flatten();
        let mut all: Vec<_> = named.map(|id| (*id, None)).collect();
        for (pattern, ids) in &self.by_pattern {
            if fits(pattern, channel) {
                all.extend(ids.iter().map(|id| (*id, Some(Arc::clone(pattern)))));
            }
        }
        all
    }

    fn remove(&mut self, by: By, name: &[u8], id: u64) {
        self.changed.insert((by == By::Pattern, name.into()));
        let all = self.by(by);
        if let Some(ids) = all.get_mut(name) {
            ids.remove(&id);
            if ids.is_empty() {
                all.remove(name);
            }
        }
    }
}

impl Channels {
    /// Returns the number of local subscriptions that match `channel`, including patterns.
    pub(crate) fn count_listeners(&self, channel: &[u8]) -> usize {
        self.0.lock().of(channel).len()
    }

    /// Queues the message `text` for every local subscriber to `channel`.
    pub(crate) fn deliver(&self, channel: &[u8], text: &[u8]) {
        let mut listeners = self.0.lock();
        let to = listeners.of(channel);
        if to.is_empty() {
            return;
        }
        let (channel, text): (Arc<[u8]>, Arc<[u8]>) = (channel.into(), text.into());
        for (id, pattern) in &to {
            let message = Message {
                pattern: pattern.clone(),
                channel: Arc::clone(&channel),
                text: Arc::clone(&text),
            };
            let Some(queue) = listeners.queues.get(id) else {
                continue;
            };
            let unread = queue.unread.fetch_add(message.len(), Ordering::Relaxed);
            if unread > MAX_UNREAD || queue.messages.send(message).is_err() {
                // Dropping the sender closes the queue, which makes the connection shut down.
                listeners.queues.remove(id);
            }
        }
    }

    /// Waits until a subscription is added or removed.
    pub(crate) async fn news(&self) {
        self.1.notified().await;
    }

    /// Returns the channels and patterns whose subscribers changed since the last call, each with
    /// its current subscriber count.
    pub(crate) fn changed(&self) -> Vec<(Listened, usize)> {
        let mut listeners = self.0.lock();
        let changed = std::mem::take(&mut listeners.changed).into_iter();
        let mut count = |(is_pattern, name): &Listened| {
            let by = if *is_pattern {
                By::Pattern
            } else {
                By::Channel
            };
            listeners.by(by).get(name).map_or(0, BTreeSet::len)
        };
        changed
            .map(|name| {
                let count = count(&name);
                (name, count)
            })
            .collect()
    }

    /// Returns the channels that have subscribers, with their subscriber counts.
    pub(crate) fn channels(&self) -> Vec<(Arc<[u8]>, usize)> {
        let listeners = self.0.lock();
        let channels = listeners.by_channel.iter();
        channels
            .map(|(name, ids)| (Arc::clone(name), ids.len()))
            .collect()
    }

    /// Returns the patterns that have subscribers.
    pub(crate) fn patterns(&self) -> Vec<Arc<[u8]>> {
        self.0.lock().by_pattern.keys().cloned().collect()
    }

    /// Returns `true` if any subscription may match a channel whose name starts with `beginning`.
    pub(crate) fn has_listener(&self, beginning: &[u8]) -> bool {
        let listeners = self.0.lock();
        let from = (Bound::Included(beginning), Bound::Unbounded);
        let channels = listeners.by_channel.range::<[u8], _>(from);
        let mut channels = channels.take_while(|(name, _)| name.starts_with(beginning));
        let may_fit = |pattern: &[u8]| {
            let prefix = glob::prefix(pattern);
            prefix.starts_with(beginning) || beginning.starts_with(prefix)
        };
        channels.next().is_some() || listeners.by_pattern.keys().any(|pattern| may_fit(pattern))
    }
}

impl Subscriber {
    pub(crate) fn new(channels: &Arc<Channels>) -> Self {
        let (sender, messages) = unbounded_channel();
        let unread = Arc::<AtomicUsize>::default();
        let mut listeners = channels.0.lock();
        listeners.last += 1;
        let id = listeners.last;
        let queue = Queue {
            messages: sender,
            unread: Arc::clone(&unread),
        };
        listeners.queues.insert(id, queue);
        drop(listeners);
        Self {
            id,
            messages,
            unread,
            channels: Arc::clone(channels),
            names: BTreeSet::new(),
            patterns: BTreeSet::new(),
        }
    }

    fn own(&mut self, by: By) -> &mut BTreeSet<Arc<[u8]>> {
        match by {
            By::Channel | By::Shard => &mut self.names,
            By::Pattern => &mut self.patterns,
        }
    }

    /// Subscribes to a channel or pattern. Returns `false` if the subscription limit is reached.
    pub(crate) fn subscribe(&mut self, by: By, name: &[u8]) -> bool {
        if self.count() >= MAX_SUBSCRIPTIONS {
            return false;
        }
        let (id, name) = (self.id, own_name(by, name));
        let mut listeners = self.channels.0.lock();
        listeners
            .changed
            .insert((by == By::Pattern, Arc::clone(&name)));
        listeners
            .by(by)
            .entry(Arc::clone(&name))
            .or_default()
            .insert(id);
        drop(listeners);
        self.channels.1.notify_one();
        self.own(by).insert(name);
        true
    }

    pub(crate) fn unsubscribe(&mut self, by: By, name: &[u8]) {
        let name = own_name(by, name);
        self.channels.0.lock().remove(by, &name, self.id);
        self.channels.1.notify_one();
        self.own(by).remove(&name);
    }

    /// Returns the client-visible names of the subscriptions of kind `by`.
    pub(crate) fn names(&mut self, by: By) -> Vec<Arc<[u8]>> {
        let is_own =
            |name: &&Arc<[u8]>| by == By::Pattern || in_shard(name).is_some() == (by == By::Shard);
        let names = self.own(by).iter().filter(is_own);
        names
            .map(|name| in_shard(name).unwrap_or(name).into())
            .collect()
    }

    /// Returns the total number of subscriptions.
    pub(crate) fn count(&self) -> usize {
        self.names.len() + self.patterns.len()
    }

    /// Returns the number of subscriptions of kind `by`.
    pub(crate) fn count_of(&self, by: By) -> usize {
        let shards = self
            .names
            .range::<[u8], _>((Bound::Included(SHARD), Bound::Unbounded));
        let shards = shards.take_while(|name| in_shard(name).is_some()).count();
        match by {
            By::Channel => self.names.len() - shards,
            By::Pattern => self.patterns.len(),
            By::Shard => shards,
        }
    }

    /// Returns the count to report in a subscribe or unsubscribe reply. Shard channels are counted
    /// separately from channels and patterns.
    pub(crate) fn told_count(&self, by: By) -> usize {
        match by {
            By::Shard => self.count_of(by),
            By::Channel | By::Pattern => self.count_of(By::Channel) + self.count_of(By::Pattern),
        }
    }

    /// Waits for the next message. Returns `None` if the subscriber fell too far behind.
    /// Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        let message = self.messages.recv().await?;
        self.unread.fetch_sub(message.len(), Ordering::Relaxed);
        Some(message)
    }

    /// Like [`next`](Self::next), but returns `None` instead of waiting.
    pub(crate) fn try_next(&mut self) -> Option<Message> {
        let message = self.messages.try_recv().ok()?;
        self.unread.fetch_sub(message.len(), Ordering::Relaxed);
        Some(message)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut listeners = self.channels.0.lock();
        listeners.queues.remove(&self.id);
        self.names
            .iter()
            .for_each(|name| listeners.remove(By::Channel, name, self.id));
        self.patterns
            .iter()
            .for_each(|name| listeners.remove(By::Pattern, name, self.id));
        drop(listeners);
        self.channels.1.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_come_by_channel_and_by_pattern() {
        let channels = Arc::<Channels>::default();
        let mut subscriber = Subscriber::new(&channels);
        assert!(subscriber.subscribe(By::Channel, b"news"));
        assert!(subscriber.subscribe(By::Pattern, b"n*"));
        assert_eq!(channels.count_listeners(b"news"), 2);
        channels.deliver(b"news", b"one");
        assert_eq!(channels.count_listeners(b"other"), 0);
        assert_eq!(subscriber.next().await.unwrap().pattern, None);
        assert_eq!(
            subscriber.next().await.unwrap().pattern.as_deref(),
            Some(&b"n*"[..])
        );
        assert!(channels.has_listener(b"new") && !channels.has_listener(b"other"));
        subscriber.unsubscribe(By::Channel, b"news");
        assert_eq!(channels.count_listeners(b"news"), 1);
        drop(subscriber);
        assert_eq!(channels.count_listeners(b"news"), 0);
        let listeners = channels.0.lock();
        assert!(listeners.queues.is_empty() && listeners.by_channel.is_empty());
        assert!(listeners.by_pattern.is_empty());
    }

    #[tokio::test]
    async fn channels_of_clusters_stand_apart() {
        let channels = Arc::<Channels>::default();
        let mut subscriber = Subscriber::new(&channels);
        assert!(subscriber.subscribe(By::Shard, b"news"));
        assert!(subscriber.subscribe(By::Pattern, b"*"));
        let apart = own_name(By::Shard, b"news");
        assert_eq!(channels.count_listeners(&apart), 1);
        assert_eq!(channels.count_listeners(b"news"), 1);
        assert_eq!(subscriber.names(By::Shard), [b"news"[..].into()]);
        assert_eq!(subscriber.names(By::Channel), []);
        assert_eq!(
            [By::Shard, By::Channel].map(|by| subscriber.told_count(by)),
            [1, 1]
        );
        let changed = channels.changed();
        assert_eq!(
            changed,
            [((false, apart.clone()), 1), ((true, b"*"[..].into()), 1)]
        );
        subscriber.unsubscribe(By::Shard, b"news");
        assert_eq!(channels.changed(), [((false, apart), 0)]);
    }

    #[tokio::test]
    async fn a_subscriber_that_does_not_read_is_cut_off() {
        let channels = Arc::<Channels>::default();
        let mut subscriber = Subscriber::new(&channels);
        assert!(subscriber.subscribe(By::Channel, b"news"));
        let text = vec![0; MAX_UNREAD / 4];
        (0..10).for_each(|_| channels.deliver(b"news", &text));
        let mut read = 0;
        while subscriber.next().await.is_some() {
            read += 1;
        }
        assert_eq!(read, 4);
    }
}
