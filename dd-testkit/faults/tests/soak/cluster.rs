//! Three stores on an in-memory network, each with a Redis server and one client connection.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use dd_gossip::SwimTiming;
use dd_redis::serve_in_memory;
use dd_store::host::{inherit, run_on};
use dd_store::{Cluster, DistributedData, MaxMemory, NodeId, Store, StoreConfig};
use dd_testkit::MemoryNetwork;
use dd_testkit::redis::request;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};
use tokio::sync::mpsc::{Sender, channel};

use crate::host::CountingHost;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The memory limit in bytes. No pattern gets near it, so that memory pressure hides no growth.
const MEMORY_LIMIT: u64 = 1_000_000_000;
/// Buffer of a connection, in bytes. It holds the commands of a round.
const SOCKET_BUFFER: usize = 1024 * 1024;

pub(crate) struct Nodes {
    /// The running nodes, followed by the one that was killed, if any.
    nodes: [Node; 3],
    running: usize,
    network: MemoryNetwork,
    _directory: TempDir,
}

struct Node {
    host: Arc<CountingHost>,
    store: Store,
    client: BufReader<DuplexStream>,
    cluster: Cluster,
    _running: (DistributedData, Sender<DuplexStream>),
}

impl Nodes {
    pub(crate) async fn start() -> Self {
        let directory = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .expect("failed to create a temporary directory");
        let network = MemoryNetwork::new();
        let start = |index| Node::start(index, &network, directory.path());
        let nodes = tokio::join!(start(0), start(1), start(2)).into();
        Self {
            nodes,
            running: NAMES.len(),
            network,
            _directory: directory,
        }
    }

    pub(crate) fn kill_one(&mut self) {
        self.running -= 1;
        let dead = &self.nodes[self.running];
        dead.host.kill();
        for other in &self.nodes[..self.running] {
            self.network.cut(dead.cluster.node(), other.cluster.node());
        }
    }

    /// Sends `commands`, which are separated by `;`, to the running node whose `turn` it is.
    /// Returns the first error in the replies.
    pub(crate) async fn send(&mut self, turn: usize, commands: &str) -> Result<(), String> {
        let client = &mut self.nodes[turn % self.running].client;
        let (mut bytes, mut expected) = (Vec::new(), 0);
        for command in commands.split(';') {
            let words: Vec<_> = command.split_whitespace().map(str::as_bytes).collect();
            bytes.extend(request(&words));
            expected += 1;
        }
        client.write_all(&bytes).await.expect("failed to send");
        let mut line = String::new();
        while expected > 0 {
            line.clear();
            client.read_line(&mut line).await.expect("failed to read");
            let (kind, rest) = line.trim_end().split_at(1);
            match (kind, rest.parse::<usize>()) {
                ("-", _) => return Err(format!("round {turn} failed: {rest}")),
                ("*", Ok(elements)) => expected += elements,
                ("$", Ok(length)) => {
                    bytes.resize(length + 2, 0);
                    client.read_exact(&mut bytes).await.expect("failed to read");
                }
                _ => {}
            }
            expected -= 1;
        }
        Ok(())
    }

    /// Returns the bytes that the running nodes have sent to their peers.
    pub(crate) fn bytes_sent(&self) -> u64 {
        let sent = |node: &Node| {
            let status = node.store.status().expect("the store is running");
            status.transport.bytes_sent
        };
        self.nodes[..self.running].iter().map(sent).sum()
    }

    pub(crate) fn bytes_written(&self) -> u64 {
        let written = self.nodes.iter().map(|node| node.host.bytes_written());
        written.sum()
    }
}

impl Node {
    /// Starts a node as `dd-node` does, and waits until it is ready.
    async fn start(index: usize, network: &MemoryNetwork, directory: &Path) -> Self {
        let name: NodeId = NAMES[index].parse().expect("the name is valid");
        let files = directory.join(format!("{name}-files"));
        fs::create_dir(&files).expect("failed to create a directory");
        let host = CountingHost::new(index as u64, files);
        let boot = async {
            let id = "soak".parse().expect("the name is valid");
            let transport = Box::new(network.transport(name.clone()));
            let seeds = NAMES.map(String::from).to_vec();
            let directory = directory.join(name.as_str());
            let cluster = Cluster::join_simulated(
                id,
                name,
                transport,
                seeds,
                &directory,
                SwimTiming::default(),
            )
            .await;
            let cluster = cluster.expect("failed to join");

            let mut config = StoreConfig::default();
            config.max_memory = Some(MaxMemory::new(MEMORY_LIMIT));
            let data = DistributedData::new();
            let store = data.start(&cluster, config).await.expect("failed to start");
            store.ready().await.expect("failed to catch up");

            let (listener, incoming) = channel(1);
            tokio::spawn(inherit(serve_in_memory(store.clone(), incoming)));
            let (client, server) = duplex(SOCKET_BUFFER);
            listener.send(server).await.expect("the server is running");
            Self {
                host: Arc::clone(&host),
                store,
                client: BufReader::new(client),
                cluster,
                _running: (data, listener),
            }
        };
        run_on(Some(host.clone()), boot).await
    }
}
