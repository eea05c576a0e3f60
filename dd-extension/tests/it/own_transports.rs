//! What the status says about an application's transport that breaks the contract.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dd_extension::transport::{AddressError, SendError, TransportEvent, TransportStats};
use dd_extension::types::LwwRegister;
use dd_extension::{Keys, NodeId, StoreConfig, Transport};
use dd_testkit::{MemoryNetwork, MemoryTransport, Rng};
use tokio::time::sleep;

use crate::members::swim;
use crate::node::{Node, agree, cluster_over, id, mesh, problems_of, until};

const TEXTS: Keys<LwwRegister<String>> = Keys::with_prefix("text/");

#[derive(Clone, Copy, Debug)]
enum Fault {
    LosesPercent(usize),
    RejectsAbove(usize),
}

#[derive(Debug)]
struct Faulty {
    inner: MemoryTransport,
    fault: Fault,
    is_repaired: Arc<AtomicBool>,
    rng: Rng,
}

impl Transport for Faulty {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.inner.connect(node, address)
    }

    fn forget(&mut self, node: &NodeId) {
        self.inner.forget(node);
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        // Retries without backoff would keep the paused clock from advancing.
        assert!(self.stats().bytes_sent < 15_000_000, "too many retries");
        match self.fault {
            _ if self.is_repaired.load(Ordering::Relaxed) => self.inner.send(peer, frame),
            Fault::LosesPercent(percent) if self.rng.chance(percent) => Ok(()),
            Fault::RejectsAbove(max) if frame.len() > max => Err(SendError::Size(frame.len())),
            _ => self.inner.send(peer, frame),
        }
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.inner.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.inner.poll_event(cx)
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

/// Starts `a`, whose transport has `fault` until the returned flag is set, and a healthy `b`.
async fn pair(fault: Fault) -> (Node, Node, Arc<AtomicBool>) {
    let (network, is_repaired) = (MemoryNetwork::new(), Arc::<AtomicBool>::default());
    let transport = Faulty {
        inner: network.transport(id("a")),
        fault,
        is_repaired: Arc::clone(&is_repaired),
        rng: Rng::new(1),
    };
    let cluster = cluster_over(Box::new(transport), "a", &["a", "b"]);
    let a = Node::start(cluster, StoreConfig::default()).await;
    let b = Node::in_memory(&network, "b", &["a", "b"]).await;
    until(|| a.store.is_ready() && b.store.is_ready()).await;
    (a, b, is_repaired)
}

fn write(node: &Node, key: usize, bytes: usize) {
    let text = "x".repeat(bytes);
    node.store
        .update(&TEXTS.key(key), |it| it.set(&text))
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn repeated_gaps_are_reported_and_back_off() {
    let (a, b, is_repaired) = pair(Fault::LosesPercent(5)).await;
    write(&a, 0, 1_000_000);
    // Small writes in both directions must not restart the transfer.
    for number in 1..120 {
        write(if number % 2 == 0 { &a } else { &b }, number, 10);
        sleep(Duration::from_secs(1)).await;
    }
    let problem = &problems_of(&b.store, "transport_fault")[0];
    assert!(problem.text.contains("loses or reorders frames from a"));

    is_repaired.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(61)).await;
    assert!(agree(&[&a, &b]));
    assert_eq!(problems_of(&b.store, "transport_fault"), []);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_is_too_large_for_the_transport_is_reported() {
    let (a, _b, _) = pair(Fault::RejectsAbove(1400)).await;
    assert_eq!(problems_of(&a.store, "transport_fault"), []);
    write(&a, 0, 2000);
    sleep(Duration::from_secs(30)).await;
    let problems = problems_of(&a.store, "transport_fault");
    assert_eq!(problems.len(), 1);
    let text = &problems[0].text;
    assert!(
        text.contains("rejects a frame of 2") && text.contains("for b"),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_spokes_of_a_star_are_told_that_all_pairs_must_connect() {
    for has_swim in [false, true] {
        let network = MemoryNetwork::new();
        network.cut(&id("b"), &id("c"));
        let mut nodes = Vec::new();
        if has_swim {
            for (name, seed) in [("a", None), ("b", Some("a")), ("c", Some("a"))] {
                nodes
                    .push(Node::start(swim(&network, name, 1, seed), StoreConfig::default()).await);
            }
        } else {
            nodes.extend(mesh(&network, ["a", "b", "c"]).await);
        }
        sleep(Duration::from_secs(30)).await;
        let problem = &problems_of(&nodes[1].store, "not_connected")[0];
        assert!(
            problem.remedy.contains("every pair of members"),
            "{problem}"
        );
        let all = format!("{:?}", nodes[1].store.problems().unwrap());
        assert!(
            !all.contains("UDP") && !all.contains("Cluster::remove"),
            "{all}"
        );
    }
}
