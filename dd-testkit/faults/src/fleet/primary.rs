//! The Redis primary of a StatefulSet, and the clients that take locks and IDs from it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dd_gossip::{NodeId, SwimTiming};
use dd_host::inherit;
use dd_primary::{Config, Primary};
use dd_redis::serve_ports_in_memory;
use dd_store::Store;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{sleep, timeout};

use super::pods::Pod;
use super::service::{MAX_LEADER_GAP, Period};
use super::{Fleet, NODES};
use crate::forwarding::{PrimaryPorts, dialer};
use crate::process::{LISTEN_BACKLOG, connect};
use crate::resp::{Connection, Value};

const CALL_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The clients ask for a new lock this often, in seconds. They never release one.
const LOCK_INTERVAL_SECS: u64 = 5;

const GRANTED_TWICE: &str = "a held lock was granted again";
const TWO_PRIMARIES: &str = "a primary missed an ID that another had handed out";
const NO_PRIMARY: &str = "the primary was missing for too long";
pub(super) const CHECKS: &[&str] = &[GRANTED_TWICE, TWO_PRIMARIES, NO_PRIMARY];

/// The primary port of one pod.
pub(super) struct Port {
    primary: Arc<Primary>,
    listener: Sender<DuplexStream>,
    /// The server ends when its ordinary port closes.
    _redis_listener: Sender<DuplexStream>,
}

impl Port {
    /// Hands over the role of the primary, as a stopping `dd-node` does.
    pub(super) async fn close(&self) {
        self.primary.stop().await;
    }
}

/// What the clients of all primaries have seen.
#[derive(Default)]
pub(super) struct Replies {
    locks: RefCell<BTreeMap<u64, Period>>,
    /// The latest ID, and when it was handed out.
    id: RefCell<Option<(i64, Period)>>,
    pub(super) last_at: Cell<Option<Duration>>,
}

impl PrimaryPorts for Fleet {
    async fn transmit(&self, from: &NodeId, to: &NodeId) {
        self.network.transmit(from, to).await;
    }

    fn accept(&self, name: &NodeId) -> Option<DuplexStream> {
        let pod = self.live_pods().into_iter().find(|it| it.name == *name)?;
        connect(&pod.port.get()?.listener)
    }

    fn record_reset(&self, _: &NodeId) {}
}

impl Fleet {
    /// Opens the primary port of `pod`, and takes part in elections.
    pub(super) fn open_port(&self, pod: &Pod, store: &Store) {
        let config = Config {
            nodes: NODES,
            port: 6380,
            probe: SwimTiming::default().probe,
        };
        let dial = dialer(Rc::new(self.clone()), pod.name.clone());
        let primary = Arc::new(Primary::new(store.clone(), config, dial, None));
        let (_redis_listener, incoming) = channel(1);
        let (listener, for_primary) = channel(LISTEN_BACKLOG);
        let port = Some((Arc::clone(&primary), for_primary));
        let server = serve_ports_in_memory(store.clone(), incoming, port);
        tokio::spawn(inherit(server));
        let candidate = Arc::clone(&primary);
        tokio::spawn(inherit(async move { candidate.run().await }));
        pod.port.get_or_init(|| Port {
            primary,
            listener,
            _redis_listener,
        });
    }

    /// Sends `command` to the primary port of `pod`, and returns the reply if there is one.
    pub async fn call_primary(&self, pod: usize, command: &str) -> Option<Value> {
        let mut connection = Connection::new(connect(&self.pod(pod).port.get()?.listener)?);
        let replies = timeout(CALL_TIMEOUT, connection.pipeline(command)).await;
        let reply = replies.ok()?.ok()?.pop();
        reply.filter(|it| !matches!(it, Value::Error(_)))
    }

    /// Calls `pod` whenever it takes itself for the primary, on either side of a partition.
    pub(super) async fn use_primary(&self, pod: &Pod) {
        while let Some(port) = pod.port.get().filter(|_| !pod.has_ended()) {
            let primary = port.primary.status().primary;
            if primary.is_some_and(|(name, _)| name == pod.name) {
                tokio::join!(self.take_id(pod), self.take_lock(pod));
            }
            sleep(CALL_INTERVAL).await;
        }
    }

    async fn take_id(&self, pod: &Pod) {
        let (began, earlier) = (self.now(), self.replies.id.borrow().clone());
        let Some(id) = self.call_primary(pod.number, "INCR id").await else {
            return;
        };
        let id = id.integer();
        if let Some((earlier, during)) = earlier {
            let (excuse, example) = (self.risk_to_confirmed(&during), (pod.number, id, earlier));
            (self.journal).expect_unless(excuse, id > earlier, TWO_PRIMARIES, example);
        }
        self.replies.id.replace(Some((id, began..=self.now())));
        self.replies.last_at.set(Some(self.now()));
    }

    /// Asks for the lock that is due now, or for any earlier one.
    async fn take_lock(&self, pod: &Pod) {
        let began = self.now();
        let due = began.as_secs() / LOCK_INTERVAL_SECS;
        let earlier = self.rng.borrow_mut().below(due as usize + 1) as u64;
        let is_held = self.replies.locks.borrow().contains_key(&due);
        let lock = if is_held { earlier } else { due };
        let command = format!("SET lock:{lock} {} NX", pod.number);
        let Some(reply) = self.call_primary(pod.number, &command).await else {
            return;
        };
        let is_granted = reply != Value::Null;
        let mut locks = self.replies.locks.borrow_mut();
        if let Some(during) = locks.get(&lock) {
            let (excuse, example) = (self.risk_to_confirmed(during), (pod.number, lock, during));
            (self.journal).expect_unless(excuse, !is_granted, GRANTED_TWICE, example);
        }
        if is_granted {
            locks.insert(lock, began..=self.now());
        }
    }

    pub(super) fn check_primary(&self) {
        let Some(last_at) = self.replies.last_at.get() else {
            return;
        };
        // The old primary may not have been called just before the gap, nor the new one after it.
        let since = (self.now()).saturating_sub(MAX_LEADER_GAP + 2 * CALL_INTERVAL);
        let excuse = self.obstacle_to_leader(since);
        let example = format_args!("last reply at {last_at:?}");
        (self.journal).expect_unless(excuse, last_at >= since, NO_PRIMARY, example);
    }
}
