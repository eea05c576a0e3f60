//! The health and readiness probes.

use std::time::Duration;

use dd_extension::status_page::StatusPage;
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, ClusterConfig, Identity, Key};
use dd_extension::{DistributedData, Readiness, StoreConfig};
use dd_testkit::{MemoryNetwork, TestCluster};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::{LOOPBACK, Response, Served, TIMEOUT};

#[tokio::test]
async fn a_store_is_ready_when_it_has_caught_up() {
    let network = MemoryNetwork::new();
    let a = Served::of_two(&network, "a", "b").await;
    let answer = a.get("/readyz").await;
    assert_eq!(answer.status, 503);
    assert_eq!(
        answer.body,
        "the store is waiting for a member to respond\n"
    );
    assert_eq!(
        a.get("/healthz").await.status,
        200,
        "healthy even before it is ready"
    );
    assert_eq!(a.metric("dd_ready").await, "0");

    let _b = Served::of_two(&network, "b", "a").await;
    timeout(TIMEOUT, a.store.ready()).await.unwrap().unwrap();
    while a.store.readiness() == Readiness::AwaitingVote {
        sleep(Duration::from_millis(1)).await;
    }
    let answer = a.get("/readyz").await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert_eq!(a.metric("dd_ready").await, "1");
    assert_eq!(a.metric("dd_syncing").await, "0");
    assert_eq!(a.metric("dd_syncs_started_total").await, "0");
}

#[tokio::test]
async fn the_probe_and_the_metric_both_wait_for_the_vote() {
    let mut cluster = TestCluster::with_nodes(StoreConfig::default(), &["a", "b", "c"]).await;
    cluster.converged().await;
    // Without c, the restarted b can catch up from a, but can't get its vote.
    cluster.crash("c");
    cluster.restart("b").await;
    let store = cluster.store("b");
    timeout(TIMEOUT, store.ready()).await.unwrap().unwrap();
    let page = StatusPage::serve(store.clone(), LOOPBACK).await.unwrap();
    let dd = DistributedData::new();
    let b = Served { dd, store, page };
    assert_eq!(b.store.readiness(), Readiness::AwaitingVote);
    assert_eq!(b.get("/readyz").await.status, 503);
    assert_eq!(b.metric("dd_ready").await, "0");
}

#[tokio::test]
async fn a_store_that_was_stopped_is_neither_healthy_nor_ready() {
    let served = Served::start().await;
    for path in ["/healthz", "/readyz", "/metrics"] {
        assert_eq!(served.get(path).await.status, 200, "{path}");
    }
    served.dd.stop().await.unwrap();
    for path in ["/healthz", "/readyz", "/metrics"] {
        let answer = served.get(path).await;
        assert_eq!(answer.status, 503, "{path}");
        assert!(answer.body.contains("was stopped"), "{}", answer.body);
    }
}

#[tokio::test]
async fn head_requests_get_no_body() {
    let served = Served::start().await;
    for path in ["/healthz", "/readyz", "/metrics", "/"] {
        let request = format!("HEAD {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
        let answer = Response::parse(&served.send(request.as_bytes()).await);
        assert_eq!((answer.status, &*answer.body), (200, ""), "{path}");
    }
}

/// Load balancers probe with HTTP/1.0 and send no `Host` header.
#[tokio::test]
async fn a_probe_needs_no_host_header() {
    let served = Served::start().await;
    for request in [
        "GET /healthz HTTP/1.0\r\n\r\n",
        "GET /readyz HTTP/1.1\r\n\r\n",
    ] {
        let answer = Response::parse(&served.send(request.as_bytes()).await);
        assert_eq!(answer.status, 200, "{request}");
    }
}

#[tokio::test]
async fn the_metrics_address_exposes_no_data() {
    let mut served = Served::start().await;
    let key = Key::<PnCounter>::new("secret-key");
    served.store.update(&key, |count| count.add(1)).unwrap();
    let page = StatusPage::serve_metrics(served.store.clone(), "0.0.0.0:0".parse().unwrap());
    served.page = page.await.unwrap();
    let port = served.address().port();
    let get = async |path: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        // Use the `Host` header that a remote client would send.
        let request = format!("GET {path} HTTP/1.1\r\nHost: n1.example:{port}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        Response::parse(&answer)
    };
    for path in ["/metrics", "/healthz", "/readyz"] {
        let answer = get(path).await;
        assert_eq!(answer.status, 200, "{path}");
        assert!(!answer.body.contains("secret-key"), "{path}");
    }
    for path in [
        "/",
        "/status.json",
        "/keys.json",
        "/value.json?key=secret-key",
    ] {
        let answer = get(path).await;
        assert_eq!(answer.status, 404, "{path}");
        assert_eq!(
            answer.body,
            "not found: this address serves only /metrics, /healthz and /readyz\n"
        );
    }
}

#[tokio::test]
async fn a_read_replica_without_a_source_reports_its_data_age() {
    let config = |name: &str| {
        let identity = Identity::dev(&"shop".parse().unwrap(), &name.parse().unwrap(), "secret");
        ClusterConfig::new(LOOPBACK).identity(identity.unwrap())
    };
    let first = Cluster::bootstrap(config("a")).await.unwrap();
    let seed = first.local_addr().unwrap().to_string();
    let a = Served::over(&first).await;
    let reader = Cluster::read(config("r").seed(seed)).await.unwrap();
    let reader = Served::over(&reader).await;
    timeout(TIMEOUT, reader.store.ready())
        .await
        .unwrap()
        .unwrap();
    let answer = reader.get("/readyz?max_age=0").await;
    assert_eq!(answer.body, "the store has caught up\n");
    a.dd.stop().await.unwrap();
    drop((a, first));
    // Wait until the data is more than a second old.
    let is_old = async {
        while reader.get("/readyz?max_age=0").await.status == 200 {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, is_old).await.unwrap();
    for path in ["/readyz", "/readyz?max_age=600"] {
        let answer = reader.get(path).await;
        assert_eq!(answer.status, 200, "{path}");
        assert!(
            answer
                .body
                .starts_with("this read replica is not connected to a source node: its data is ")
        );
    }
    assert_eq!(reader.get("/readyz?max_age=1m").await.status, 400);
}
