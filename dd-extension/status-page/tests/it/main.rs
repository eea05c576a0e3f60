//! Tests of the status page over real sockets: its responses, and the requests that it rejects.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod changes;
#[cfg(target_os = "linux")]
mod feed_memory;
mod hostile;
mod metrics;
mod names;
mod probes;
mod shown;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use dd_extension::status_page::StatusPage;
use dd_extension::{
    Cluster, ClusterConfig, DistributedData, Identity, MaxMemory, NodeId, Store, StoreConfig,
};
use dd_testkit::MemoryNetwork;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for responses. Much longer than any should take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Binds to a free port on localhost.
const LOOPBACK: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A store and its status page.
struct Served {
    dd: DistributedData,
    store: Store,
    page: StatusPage,
}

impl Served {
    async fn start() -> Self {
        let identity = Identity::dev(&"shop".parse().unwrap(), &"a".parse().unwrap(), "secret");
        Self::start_as(identity.unwrap()).await
    }

    async fn start_as(identity: Identity) -> Self {
        let config = ClusterConfig::new(LOOPBACK).identity(identity);
        Self::over(&Cluster::bootstrap(config).await.unwrap()).await
    }

    async fn over(cluster: &Cluster) -> Self {
        Self::within(cluster, MaxMemory::new(1 << 40)).await
    }

    async fn within(cluster: &Cluster, max_memory: MaxMemory) -> Self {
        let mut config = StoreConfig::default();
        config.max_memory = Some(max_memory);
        Self::with_config(cluster, config).await
    }

    async fn with_config(cluster: &Cluster, config: StoreConfig) -> Self {
        let dd = DistributedData::new();
        let store = dd.start(cluster, config).await.unwrap();
        let page = StatusPage::serve(store.clone(), LOOPBACK).await.unwrap();
        Self { dd, store, page }
    }

    /// Starts node `name` of a two-node in-memory cluster, with `other` as its peer.
    async fn of_two(network: &MemoryNetwork, name: &str, other: &str) -> Self {
        let [node, other]: [NodeId; 2] = [name, other].map(|name| name.parse().unwrap());
        let transport = Box::new(network.transport(node.clone()));
        let peers = vec![(other.clone(), other.to_string())];
        let cluster = Cluster::with_transport("shop".parse().unwrap(), node, peers, transport);
        Self::over(&cluster.unwrap()).await
    }

    fn address(&self) -> SocketAddr {
        self.page.local_addr()
    }

    /// Sends `bytes` and reads the response until the connection closes.
    async fn send(&self, bytes: &[u8]) -> String {
        let talk = async {
            let mut stream = TcpStream::connect(self.address()).await.unwrap();
            // The server may reject the request and reset the connection before we finish writing.
            let _ = stream.write_all(bytes).await;
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer).await;
            String::from_utf8(answer).unwrap()
        };
        timeout(TIMEOUT, talk)
            .await
            .expect("timed out waiting for a response")
    }

    /// Requests `path` and returns the parsed response.
    async fn get(&self, path: &str) -> Response {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.address());
        Response::parse(&self.send(request.as_bytes()).await)
    }

    async fn json(&self, path: &str) -> Value {
        let answer = self.get(path).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        assert!(answer.headers.contains("content-type: application/json"));
        serde_json::from_str(&answer.body).unwrap()
    }
}

#[derive(Debug)]
struct Response {
    status: u16,
    headers: String,
    body: String,
}

impl Response {
    fn parse(text: &str) -> Self {
        let (headers, body) = text.split_once("\r\n\r\n").expect("no end of headers");
        let status = headers.split(' ').nth(1).unwrap().parse().unwrap();
        Self {
            status,
            headers: headers.to_owned(),
            body: body.to_owned(),
        }
    }
}
