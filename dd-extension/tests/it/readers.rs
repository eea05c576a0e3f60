//! Read replicas through the public API.

use std::time::Duration;

use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{
    BarrierError, Cluster, ClusterConfig, Consistency, FolderError, Identity, JoinError, Key,
    MemberState, ReaderMembership, StoreConfig, StoreError, UpdateError,
};
use dd_testkit::MemoryNetwork;
use tokio::time::{Instant, sleep};

use crate::members::three;
use crate::node::{Node, agree, cluster_id, id, soon, until, until_real};

const HITS: Key<PnCounter> = Key::new("hits");
const CART: Key<OrSet<String>> = Key::new("cart");

/// Starts a read replica with `seed` as its only seed.
pub(crate) async fn reader(network: &MemoryNetwork, name: &str, seed: &str) -> Node {
    let mut transport = Box::new(network.transport(id(name)));
    dd_extension::Transport::seed(transport.as_mut(), seed).unwrap();
    let random = name.bytes().map(u64::from).sum();
    let membership = ReaderMembership::new(id(name), name.to_owned(), random);
    let cluster = Cluster::with_membership(cluster_id(), id(name), transport, Box::new(membership));
    Node::start(cluster, StoreConfig::default()).await
}

/// Returns the name of the node that `reader` replicates from.
fn source(reader: &Node) -> Option<String> {
    let members = reader.cluster.members().into_iter();
    let mut others = members.filter(|other| other.node != *reader.cluster.node());
    let source = others.find(|other| other.state == MemberState::Up)?;
    Some(source.node.to_string())
}

#[tokio::test(start_paused = true)]
async fn read_replica_has_all_data_and_rejects_writes() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    a.store.update(&HITS, |hits| hits.add(5)).unwrap();
    let r = reader(&network, "r", "b").await;
    soon(r.store.ready()).await.unwrap();
    assert_eq!(r.store.read(&HITS, |hits| hits.value()), Ok(5));
    let mut changes = r.store.subscribe(&CART).unwrap();
    assert!(soon(changes.next()).await.unwrap().is_gone());
    c.store.update(&CART, |cart| cart.insert("apple")).unwrap();
    let change = soon(changes.next()).await.unwrap();
    assert_eq!(change.added().collect::<Vec<_>>(), ["apple"]);

    let refused = r.store.update(&HITS, |hits| hits.add(1));
    assert_eq!(refused, Err(StoreError::Update(UpdateError::ReadOnly)));
    let counter = r.store.counter(&HITS).unwrap();
    assert_eq!([counter.add(1), counter.add(1)], [refused.clone(), refused]);
    let refused = r.store.refreshed(Consistency::majority()).await;
    assert_eq!(refused, Err(BarrierError::Reader));
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    soon(r.store.caught_up_to(&a.store.token().unwrap()))
        .await
        .unwrap();
    assert_eq!(r.store.read(&HITS, |hits| hits.value()), Ok(6));
    // A read replica does not count as a member.
    assert_eq!(a.cluster.members().len(), 3);
    let (fed, feeds) = (r.store.status().unwrap(), b.store.status().unwrap());
    assert!(fed.is_reader && !feeds.is_reader);
    assert_eq!(fed.source(), Some(b.cluster.node()));
    assert_eq!(feeds.source(), None);
    assert!(feeds.readers().eq([r.cluster.node()]));
    assert_eq!(fed.readers().count(), 0);
    soon(a.store.confirmed(Consistency::All)).await.unwrap();
    assert!(agree(&[&a, &b, &c, &r]));
}

#[tokio::test(start_paused = true)]
async fn read_replica_fails_over_to_another_source() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let r = reader(&network, "r", "b").await;
    soon(r.store.ready()).await.unwrap();
    let s = reader(&network, "s", "r").await;
    soon(s.store.ready()).await.unwrap();
    assert_eq!(source(&r).as_deref(), Some("b"));
    assert_eq!(
        source(&s).as_deref(),
        Some("r"),
        "a read replica serves other nodes"
    );
    drop(b);
    until(|| source(&r).is_some_and(|source| source == "a" || source == "c")).await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let has_it = |node: &Node| node.store.read(&HITS, |hits| hits.value()) == Ok(1);
    until(|| has_it(&r) && has_it(&s)).await;
    drop(r);
    until(|| source(&s).is_some()).await;
    c.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until(|| s.store.read(&HITS, |hits| hits.value()) == Ok(2)).await;
}

/// Members never pull data from a read replica, so its copy does not count as a handover.
#[tokio::test(start_paused = true)]
async fn leave_waits_for_members_even_if_a_read_replica_has_the_data() {
    const BUSY: Duration = Duration::from_secs(3);
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let r = reader(&network, "r", "c").await;
    soon(r.store.ready()).await.unwrap();
    let busy = (
        a.store.by_bytes().exclusive_permit().await,
        b.store.by_bytes().exclusive_permit().await,
    );
    c.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let begun = Instant::now();
    let left = async {
        c.cluster.leave().await;
        begun.elapsed()
    };
    let over = async {
        sleep(BUSY).await;
        drop(busy);
    };
    let (left, ()) = soon(async { tokio::join!(left, over) }).await;
    assert!(left >= BUSY, "{left:?}");
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(1));
}

#[tokio::test]
async fn read_replicas_run_over_quic_with_their_own_data_directory() {
    let config = |name: &str| {
        let identity = Identity::dev(&cluster_id(), &id(name), "a secret").unwrap();
        ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity)
    };
    let address = |cluster: &Cluster| cluster.local_addr().unwrap().to_string();
    let cluster = Cluster::bootstrap(config("a")).await.unwrap();
    let a = Node::start(cluster, StoreConfig::default()).await;
    a.store.update(&HITS, |hits| hits.add(5)).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let read = async || {
        let config = config("r").seed(address(&a.cluster)).data(folder.path());
        Node::start(Cluster::read(config).await.unwrap(), StoreConfig::default()).await
    };
    let r = read().await;
    soon(r.store.ready()).await.unwrap();
    soon(r.store.persisted()).await.unwrap();
    r.dd.stop().await.unwrap();
    drop(r);
    let r = read().await;
    assert_eq!(r.store.status().unwrap().replica.keys, 1, "from its disk");
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until_real(|| r.store.read(&HITS, |hits| hits.value()) == Ok(6)).await;
    let second = Cluster::read(config("s").seed(address(&r.cluster))).await;
    let s = Node::start(second.unwrap(), StoreConfig::default()).await;
    until_real(|| s.store.read(&HITS, |hits| hits.value()) == Ok(6)).await;
    r.dd.stop().await.unwrap();
    drop(r);
    // The two roles can't share a data directory: a member needs state that read replicas discard,
    // and would be missing from the cluster if a read replica took its place.
    let as_member = config("r").seed(address(&a.cluster)).data(folder.path());
    let refused = Cluster::join(as_member).await.unwrap_err();
    assert!(matches!(
        refused,
        JoinError::Folder(FolderError::OfReader { .. })
    ));
}
