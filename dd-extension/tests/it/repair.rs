//! A corrupted replica detects the damage and rebuilds itself from its peers.

use std::task::{Context, Poll};

use bytes::Bytes;
use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{
    AddressError, Damage, Key, Keys, NodeId, OwnedKeys, SendError, StoreConfig, Transport,
    TransportEvent, TransportStats,
};
use dd_testkit::{MemoryNetwork, MemoryTransport};

use crate::node::{Node, agree, cluster_over, id, soon, state, until};

const TITLE: Key<LwwRegister<String>> = Key::new("title");
const FRUIT: Key<OrSet<String>> = Key::new("fruit");
const HERE: OwnedKeys<OrSet<String>> = Keys::owned("here/");

/// A transport that replaces one word with another of the same length. To the receiving replica,
/// this looks like memory corruption.
#[derive(Debug)]
struct Faulty(MemoryTransport);

impl Transport for Faulty {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.0.connect(node, address)
    }

    fn forget(&mut self, node: &NodeId) {
        self.0.forget(node);
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.0.send(peer, frame)
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.0.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.0.poll_event(cx).map(|event| match event {
            TransportEvent::Frame { peer, frame } => {
                let mut bytes = frame.to_vec();
                let at = bytes.windows(5).position(|word| word == b"right");
                if let Some(at) = at {
                    bytes[at..at + 5].copy_from_slice(b"wrong");
                }
                let frame = bytes.into();
                TransportEvent::Frame { peer, frame }
            }
            other => other,
        })
    }

    fn close(&mut self) {
        self.0.close();
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_closed(cx)
    }

    fn stats(&self) -> TransportStats {
        self.0.stats()
    }
}

fn title(node: &Node) -> String {
    let title = node.store.read(&TITLE, |title| title.get().unwrap());
    title.unwrap().unwrap_or_default()
}

/// Starts a store for each name in `all`. The last one receives corrupted data.
async fn scene(network: &MemoryNetwork, all: &[&str]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in all {
        let transport = network.transport(id(name));
        let transport: Box<dyn Transport> = if Some(name) == all.last() {
            Box::new(Faulty(transport))
        } else {
            Box::new(transport)
        };
        let cluster = cluster_over(transport, name, all);
        nodes.push(Node::start(cluster, StoreConfig::default()).await);
    }
    for node in &nodes {
        soon(node.store.ready()).await.unwrap();
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn replica_that_differs_from_all_peers_is_reset() {
    let network = MemoryNetwork::new();
    let nodes = scene(&network, &["a", "b", "c"]).await;
    let (a, b, c) = (&nodes[0], &nodes[1], &nodes[2]);
    let own = c.store.own(&HERE, "x").unwrap();
    c.store.update(&own, |here| here.insert("cid")).unwrap();
    a.store
        .update(&FRUIT, |fruit| fruit.insert("apple"))
        .unwrap();
    until(|| agree(&[a, b, c])).await;
    let mut fruit = c.store.subscribe(&FRUIT).unwrap();
    assert!(soon(fruit.next()).await.unwrap().after().contains("apple"));
    let all = Keys::<OrSet<String>>::with_prefix("fruit");
    let mut batches = c.store.subscribe_all(&all).unwrap();
    let sizes = tokio::spawn(async move {
        let mut sizes = Vec::new();
        while sizes.len() < 2 {
            sizes.push(batches.next_batch().await.unwrap()[0].1.after().len());
        }
        sizes
    });
    let before = c.store.replica_id();

    a.store.update(&TITLE, |title| title.set("right")).unwrap();
    until(|| title(c) == "wrong").await;
    // Wait until c has detected the damage and rebuilt itself. The transport corrupts the resent
    // value too, so the value stays wrong until it is overwritten below.
    until(|| !c.store.status().unwrap().repairs.is_empty()).await;
    let repair = c.store.status().unwrap().repairs[0];
    assert_eq!((repair.damage, repair.unshared), (Damage::Others, 0));
    assert!(c.store.replica_id() > before);
    for other in [a, b] {
        let status = other.store.status().unwrap();
        assert!(status.repairs.is_empty(), "the others agree");
        assert!(
            status.diverged.contains_key(&id("c")),
            "the diverged peer is reported"
        );
    }
    a.store.update(&TITLE, |title| title.set("other")).unwrap();
    until(|| agree(&[a, b, c]) && title(c) == "other").await;
    assert_eq!(state(&a.store), state(&c.store));
    // c's owned keys survived the repair, and subscribers saw no spurious deletes.
    assert_eq!(a.store.read(&own, |here| here.contains("cid")), Ok(true));
    a.store
        .update(&FRUIT, |fruit| fruit.insert("pear"))
        .unwrap();
    let change = soon(fruit.next()).await.unwrap();
    assert!(change.removed().next().is_none());
    assert_eq!(change.after().len(), 2);
    assert_eq!(soon(sizes).await.unwrap(), [1, 2]);
    c.store.update(&FRUIT, |fruit| fruit.insert("fig")).unwrap();
    until(|| agree(&[a, b, c])).await;
}

#[tokio::test(start_paused = true)]
async fn handles_keep_working_across_a_reset() {
    const HITS: Key<PnCounter> = Key::new("hits");
    let network = MemoryNetwork::new();
    let nodes = scene(&network, &["a", "b", "c"]).await;
    let (a, b, c) = (&nodes[0], &nodes[1], &nodes[2]);
    let counter = c.store.counter(&HITS).unwrap();
    let mut cached = c
        .store
        .cached(&TITLE, |title| title.get().unwrap())
        .unwrap();
    (0..3).for_each(|_| counter.add(1).unwrap());
    a.store.update(&TITLE, |title| title.set("right")).unwrap();
    until(|| cached.get().unwrap().as_deref() == Some("wrong")).await;

    let before = c.store.replica_id();
    until(|| c.store.replica_id() != before).await;
    (0..3).for_each(|_| counter.add(1).unwrap());
    a.store.update(&TITLE, |title| title.set("other")).unwrap();
    until(|| agree(&[a, b, c])).await;
    assert_eq!(cached.get().unwrap().as_deref(), Some("other"));
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(6));
}

#[tokio::test(start_paused = true)]
async fn neither_of_two_diverged_replicas_is_reset() {
    let network = MemoryNetwork::new();
    let nodes = scene(&network, &["a", "b"]).await;
    let (a, b) = (&nodes[0], &nodes[1]);
    a.store.update(&TITLE, |title| title.set("right")).unwrap();
    until(|| title(b) == "wrong").await;
    until(|| {
        let diverged = |node: &Node| !node.store.status().unwrap().diverged.is_empty();
        diverged(a) || diverged(b)
    })
    .await;
    tokio::time::sleep(std::time::Duration::from_secs(600)).await;
    for node in [a, b] {
        assert!(node.store.status().unwrap().repairs.is_empty());
    }
    assert_eq!(
        (title(a), title(b)),
        ("right".to_owned(), "wrong".to_owned())
    );
}
