//! The pub/sub state of a server, and the tasks that feed its subscribers.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dd_redis_commands::keyspace::effects::Effects;
use dd_redis_commands::memory::Memory;
use dd_store::Store;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::pubsub::channels::Channels;
use crate::pubsub::notifications::{self, EventKinds, Events, Notifier};
use crate::pubsub::quota::MessageQuota;
use crate::pubsub::relay::Relay;
use crate::pubsub::subscriber_counts;
use crate::pubsub::unrelayed::Unrelayed;

/// The pub/sub state that all clients share.
pub(crate) struct PubSub {
    store: Store,
    pub(crate) channels: Arc<Channels>,
    pub(crate) message_quota: MessageQuota,
    pub(crate) unrelayed: Arc<Unrelayed>,
    events: Arc<Events>,
    last_message: AtomicU64,
    tasks: Mutex<PubSubTasks>,
}

/// The background tasks that watch the store while clients have pub/sub subscriptions.
#[derive(Default)]
struct PubSubTasks {
    enabled_events: EventKinds,
    relay: Option<Task>,
    /// Publishes subscriber counts. Keeps running after the last client unsubscribes, because the
    /// other nodes need to learn about that too.
    count_publisher: Option<Task>,
    notifier: Option<Task>,
}

/// A task that is aborted on drop.
struct Task(AbortHandle);

impl Task {
    fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(dd_host::inherit(future)).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl PubSub {
    pub(crate) fn new(store: &Store, memory: &Memory, enabled_events: EventKinds) -> Self {
        let unrelayed = Arc::<Unrelayed>::default();
        store.by_bytes().add_reporter(&unrelayed);
        Self {
            store: store.clone(),
            channels: Arc::new(Channels::new(memory.clone())),
            message_quota: MessageQuota::default(),
            unrelayed,
            events: Arc::default(),
            last_message: AtomicU64::new(0),
            tasks: Mutex::new(PubSubTasks {
                enabled_events,
                ..PubSubTasks::default()
            }),
        }
    }

    /// Returns whether writes have to record their keyspace events.
    pub(crate) fn has_notifier(&self) -> bool {
        self.events.is_on()
    }

    /// Delivers the events and messages in the `effects` of a transaction to local subscribers.
    pub(crate) fn deliver(&self, effects: &mut Effects) {
        if effects.has_notifier {
            let events = (take(&mut effects.events), take(&mut effects.written));
            self.events
                .publish(events, self.enabled_events(), &self.channels);
        }
        self.unrelayed.record(effects.unrelayed);
        for (channel, text) in &effects.messages {
            self.channels.deliver(channel, text);
        }
    }

    /// Returns the next pub/sub message number. It is based on the wall clock, so that numbers also
    /// increase across restarts.
    pub(crate) fn next_message(&self, wall: u64) -> u64 {
        let min = wall * 1000;
        let next = |last: u64| Some(min.max(last + 1));
        let last = self
            .last_message
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        min.max(last.unwrap_or_default() + 1)
    }

    pub(crate) fn enabled_events(&self) -> EventKinds {
        self.tasks.lock().enabled_events
    }

    /// Sets which keyspace notifications are enabled.
    pub(crate) fn set_enabled_events(&self, enabled_events: EventKinds) {
        let mut tasks = self.tasks.lock();
        // A new notifier would not know which `expired` events are held or were sent.
        if std::mem::replace(&mut tasks.enabled_events, enabled_events) != enabled_events {
            tasks.notifier = None;
        }
        drop(tasks);
        self.update_tasks();
    }

    /// Starts or stops the pub/sub tasks, depending on whether any client is subscribed. Watching
    /// the store adds overhead to every write, so we only do it when needed.
    pub(crate) fn update_tasks(&self) {
        let mut tasks = self.tasks.lock();
        if !self.channels.has_subscriber(b"") {
            (tasks.relay, tasks.notifier) = (None, None);
            return;
        }
        if tasks.count_publisher.is_none() {
            let count_publisher =
                subscriber_counts::publish(self.store.clone(), Arc::clone(&self.channels));
            tasks.count_publisher = Some(Task::spawn(count_publisher));
        }
        if tasks.relay.is_none() {
            let relay = Relay::new(&self.store, &self.channels);
            tasks.relay = Some(Task::spawn(relay.run()));
        }
        let enabled_events = tasks.enabled_events;
        if !enabled_events.is_any() || !self.channels.has_subscriber(notifications::CHANNELS) {
            tasks.notifier = None;
        } else if tasks.notifier.is_none() {
            let notifier = Notifier::new(&self.store, &self.channels, &self.events, enabled_events);
            tasks.notifier = Some(Task::spawn(notifier.run()));
        }
    }
}
