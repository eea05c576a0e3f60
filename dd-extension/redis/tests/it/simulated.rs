//! Nodes with Redis clients in virtual time, with pauses, wrong clocks and network latency.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use dd_extension::redis::serve_in_memory;
use dd_extension::{Cluster, DistributedData, NodeId, Store, StoreConfig};
use dd_gossip::{AddressError, SendError, Transport, TransportEvent, TransportStats};
use dd_host::inherit;
use dd_store::{ReaderMembership, Swim, SwimTiming};
use dd_test_host::{START, SimHost};
use dd_testkit::{MemoryNetwork, MemoryTransport};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{Instant, Sleep, sleep, timeout};

pub(crate) struct Node {
    pub(crate) store: Store,
    host: Arc<SimHost>,
    latency: Arc<Mutex<Duration>>,
    network: MemoryNetwork,
    listener: Sender<DuplexStream>,
    _running: (Cluster, DistributedData),
}

fn id(index: usize) -> NodeId {
    format!("n{index}").parse().unwrap()
}

/// Starts `N` members, and waits until they have compared their clocks.
pub(crate) async fn cluster<const N: usize>(config: StoreConfig) -> [Node; N] {
    let (network, epoch) = (MemoryNetwork::new(), Instant::now());
    let mut nodes = Vec::new();
    for index in 0..N {
        let peers = (0..N).map(|it| (id(it), id(it).to_string())).collect();
        let join = |transport: Delayed| {
            let name = "shop".parse().unwrap();
            Cluster::with_transport(name, id(index), peers, Box::new(transport)).unwrap()
        };
        nodes.push(Node::start(&network, epoch, index, config, join).await);
    }
    sleep(Duration::from_secs(30)).await;
    std::array::from_fn(|_| nodes.remove(0))
}

impl Node {
    async fn start(
        network: &MemoryNetwork,
        epoch: Instant,
        index: usize,
        config: StoreConfig,
        join: impl FnOnce(Delayed) -> Cluster,
    ) -> Self {
        let host = SimHost::new(index as u64);
        host.set_time(UNIX_EPOCH + START + epoch.elapsed());
        let latency = Arc::default();
        let transport = Delayed {
            inner: network.transport(id(index)),
            latency: Arc::clone(&latency),
            queue: VecDeque::new(),
        };
        let boot = async {
            let (cluster, data) = (join(transport), DistributedData::new());
            let store = data.start(&cluster, config).await.unwrap();
            let (listener, incoming) = channel(64);
            tokio::spawn(inherit(serve_in_memory(store.clone(), incoming)));
            Self {
                store,
                host: Arc::clone(&host),
                latency,
                network: network.clone(),
                listener,
                _running: (cluster, data),
            }
        };
        host.run(boot).await
    }

    /// Starts a cluster of one member, and a read replica of it.
    pub(crate) async fn with_reader() -> [Self; 2] {
        let (network, epoch) = (MemoryNetwork::new(), Instant::now());
        let name = || "shop".parse().unwrap();
        let bootstrap = |transport: Delayed| {
            let swim = Swim::new(id(0), "n0".to_owned(), 1, true, SwimTiming::default(), 0);
            Cluster::with_membership(name(), id(0), Box::new(transport), Box::new(swim))
        };
        let read = |mut transport: Delayed| {
            transport.inner.seed("n0").unwrap();
            let membership = ReaderMembership::new(id(1), "n1".to_owned(), 1);
            Cluster::with_membership(name(), id(1), Box::new(transport), Box::new(membership))
        };
        let member = Self::start(&network, epoch, 0, StoreConfig::default(), bootstrap).await;
        let reader = Self::start(&network, epoch, 1, StoreConfig::default(), read).await;
        sleep(Duration::from_secs(30)).await;
        [member, reader]
    }

    pub(crate) fn connect(&self) -> Connection {
        let (client, server) = duplex(64 * 1024);
        self.listener.try_send(server).unwrap();
        Connection(BufReader::new(client))
    }

    /// Sends `commands` on a new connection. See [`Connection::ask`].
    pub(crate) async fn ask(&self, commands: &str) -> String {
        self.connect().ask(commands).await
    }

    /// Delays everything that this node receives.
    pub(crate) fn set_latency(&self, latency: Duration) {
        *self.latency.lock() = latency;
    }

    pub(crate) fn set_clock_back(&self, by: Duration) {
        self.host.step_clock(-by.as_secs().cast_signed());
    }

    pub(crate) fn pause(&self) {
        self.host.freeze();
    }

    pub(crate) fn resume(&self) {
        self.host.resume();
    }

    pub(crate) fn cut(&self, others: &[&Self]) {
        for other in others {
            self.network.cut(self.store.node(), other.store.node());
        }
    }

    pub(crate) fn heal(&self, others: &[&Self]) {
        for other in others {
            self.network.heal(self.store.node(), other.store.node());
        }
    }
}

pub(crate) struct Connection(BufReader<DuplexStream>);

impl Connection {
    /// Sends each line of `commands` in one pipeline, and returns the last reply.
    pub(crate) async fn ask(&mut self, commands: &str) -> String {
        self.send(commands).await;
        self.last_reply(commands.lines().count()).await
    }

    pub(crate) async fn send(&mut self, commands: &str) {
        let lines = commands.replace('\n', "\r\n") + "\r\n";
        self.0.write_all(lines.as_bytes()).await.unwrap();
    }

    /// Reads `count` replies, and returns the last.
    pub(crate) async fn last_reply(&mut self, count: usize) -> String {
        let mut last = String::new();
        for _ in 0..count {
            last = timeout(Duration::from_secs(60), self.reply())
                .await
                .unwrap();
        }
        last
    }

    /// Returns the payloads of the pub/sub messages that have arrived.
    pub(crate) async fn messages(&mut self) -> Vec<String> {
        let mut messages = Vec::new();
        while let Ok(message) = timeout(Duration::from_millis(1), self.reply()).await {
            messages.extend(message.rsplit(' ').next().map(str::to_owned));
        }
        messages
    }

    /// Reads a reply, and joins its elements with spaces. Strings must not contain line breaks.
    async fn reply(&mut self) -> String {
        let (mut elements, mut left) = (Vec::new(), 1);
        while left > 0 {
            let mut line = String::new();
            self.0.read_line(&mut line).await.unwrap();
            let (kind, rest) = line.trim_end().split_at(1);
            match (kind, rest.parse::<usize>()) {
                ("*", Ok(count)) => left += count,
                ("$", Ok(_)) => left += 1,
                _ => elements.push(line.trim_end().to_owned()),
            }
            left -= 1;
        }
        elements.join(" ")
    }
}

/// A transport that delays its events.
#[derive(Debug)]
struct Delayed {
    inner: MemoryTransport,
    latency: Arc<Mutex<Duration>>,
    queue: VecDeque<(Pin<Box<Sleep>>, TransportEvent)>,
}

impl Transport for Delayed {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.inner.connect(node, address)
    }

    /// Keeps dialling, because a read replica has no seeds here through which to find its source.
    fn forget(&mut self, _: &NodeId) {}

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.inner.send(peer, frame)
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.inner.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        while let Poll::Ready(event) = self.inner.poll_event(cx) {
            let arrival = Box::pin(sleep(*self.latency.lock()));
            self.queue.push_back((arrival, event));
        }
        let Some((arrival, _)) = self.queue.front_mut() else {
            return Poll::Pending;
        };
        ready!(arrival.as_mut().poll(cx));
        Poll::Ready(self.queue.pop_front().unwrap().1)
    }

    fn close(&mut self) {
        self.inner.close();
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_closed(cx)
    }

    fn stats(&self) -> TransportStats {
        self.inner.stats()
    }
}
