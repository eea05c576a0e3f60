//! The change feed of a node that has no memory to spare.

use dd_extension::by_bytes::{WriteOptions, Writing};
use dd_extension::types::LwwRegister;
use dd_extension::{Cluster, ClusterConfig, Identity, MaxMemory, UpdateError};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{LOOPBACK, Served, TIMEOUT};

/// Returns `true` if the feed of `prefix` sends its whole initial state before it is closed.
async fn sends_state(served: &Served, prefix: &str) -> bool {
    let mut stream = TcpStream::connect(served.address()).await.unwrap();
    let request = format!("GET /changes?prefix={prefix} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap() {
        if line.starts_with("id: ") {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn only_a_feed_that_needs_much_memory_is_closed() {
    let identity = Identity::dev(&"shop".parse().unwrap(), &"a".parse().unwrap(), "secret");
    let config = ClusterConfig::new(LOOPBACK).identity(identity.unwrap());
    let cluster = Cluster::bootstrap(config).await.unwrap();
    let served = Served::within(&cluster, MaxMemory::new(1 << 40).with_ceiling(1)).await;
    let write = |w: Writing<'_, '_>| {
        for (key, len) in [(b"small", 1000), (b"large", 300_000)] {
            w.transaction
                .edit::<LwwRegister<String>>(key)
                .set(&"x".repeat(len));
        }
        Ok::<_, UpdateError>(())
    };
    let store = served.store.by_bytes();
    store.write(WriteOptions::default(), write, |_| {}).unwrap();
    assert!(sends_state(&served, "small").await);
    assert!(!sends_state(&served, "large").await);
    served.dd.stop().await.unwrap();
}
