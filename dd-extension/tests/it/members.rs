//! Membership through the public API: nodes joining, leaving, failing and returning.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{
    Agreement, Authority, BarrierError, Cluster, ClusterConfig, Consistency, Damage,
    DistributedData, Identity, JoinError, Key, MemberState, RemoveError, StoreConfig, Swim,
    SwimTiming,
};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, agree, cluster_id, id, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const MAJORITY: Consistency = Consistency::majority();

/// Creates a cluster with SWIM membership on an in-memory network, where addresses are node names.
pub(crate) fn swim(
    network: &MemoryNetwork,
    name: &str,
    generation: u64,
    seed: Option<&str>,
) -> Cluster {
    swim_with(network, name, generation, seed, SwimTiming::default())
}

pub(crate) fn swim_with(
    network: &MemoryNetwork,
    name: &str,
    generation: u64,
    seed: Option<&str>,
    timing: SwimTiming,
) -> Cluster {
    let mut transport = Box::new(network.transport(id(name)));
    if let Some(seed) = seed {
        dd_extension::Transport::seed(transport.as_mut(), seed).unwrap();
    }
    let random = name.bytes().map(u64::from).sum();
    let founds = seed.is_none();
    let swim = Swim::new(
        id(name),
        name.to_owned(),
        generation,
        founds,
        timing,
        random,
    );
    let cluster = Cluster::with_membership(cluster_id(), id(name), transport, Box::new(swim));
    if founds {
        cluster.begun_here()
    } else {
        cluster
    }
}

pub(crate) async fn three(network: &MemoryNetwork) -> [Node; 3] {
    three_with(network, SwimTiming::default()).await
}

async fn three_with(network: &MemoryNetwork, timing: SwimTiming) -> [Node; 3] {
    let start = |name, seed| {
        let cluster = swim_with(network, name, 1, seed, timing);
        Node::start(cluster, StoreConfig::default())
    };
    let a = start("a", None).await;
    let b = start("b", Some("a")).await;
    let c = start("c", Some("b")).await;
    let all = [a, b, c];
    until(|| all.iter().all(|node| up(node) == 3)).await;
    all
}

fn up(node: &Node) -> usize {
    let members = node.cluster.members();
    members
        .iter()
        .filter(|m| m.state == MemberState::Up)
        .count()
}

pub(crate) fn state(node: &Node, of: &str) -> Option<MemberState> {
    let members = node.cluster.members();
    members.iter().find(|m| m.node == id(of)).map(|m| m.state)
}

#[tokio::test(start_paused = true)]
async fn node_joining_through_one_seed_becomes_a_member_with_all_data() {
    let network = MemoryNetwork::new();
    let all = three(&network).await;
    all[2].store.update(&HITS, |hits| hits.add(5)).unwrap();
    soon(all[2].store.confirmed(Consistency::All))
        .await
        .unwrap();
    assert!(agree(&[&all[0], &all[1], &all[2]]));
    let d = Node::start(swim(&network, "d", 1, Some("c")), StoreConfig::default()).await;
    soon(d.store.ready()).await.unwrap();
    until(|| d.store.read(&HITS, |hits| hits.value()) == Ok(5)).await;
    until(|| all.iter().all(|node| up(node) == 4)).await;
    soon(d.store.confirmed(Consistency::All)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_counts_in_majorities_until_it_is_removed() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    drop((b, c));
    until(|| {
        state(&a, "b") == Some(MemberState::Down) && state(&a, "c") == Some(MemberState::Down)
    })
    .await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let error = a.store.confirmed(MAJORITY).await.unwrap_err();
    assert!(error.to_string().contains("2 of 3"), "{error}");
    a.cluster.remove(&id("b")).unwrap();
    until(|| state(&a, "b") == Some(MemberState::Removed)).await;
    let error = a.store.confirmed(MAJORITY).await.unwrap_err();
    assert!(error.to_string().contains("2 of 2"), "{error}");
    let unknown = RemoveError::Unknown { node: id("d") };
    assert_eq!(a.cluster.remove(&id("d")), Err(unknown));
    assert_eq!(a.cluster.remove(&id("a")), Err(RemoveError::Own));
    let (node, gone) = (id("b"), MemberState::Removed);
    let gone = RemoveError::Gone { node, state: gone };
    assert_eq!(a.cluster.remove(&id("b")), Err(gone));
    a.cluster.remove(&id("c")).unwrap();
    until(|| state(&a, "c") == Some(MemberState::Removed)).await;
    soon(a.store.confirmed(MAJORITY)).await.unwrap();
}

const FRUIT: Key<OrSet<String>> = Key::new("fruit");

/// Partitions c for a long time while both sides write and delete, and then heals the partition.
///
/// `day` is how long a removed member may still return. If `removed` is true, c is removed during
/// the partition. Returns the final contents of the set and, if c was reset, the cause.
async fn after_long_partition(
    day: Duration,
    removed: bool,
) -> (Vec<String>, Option<(Damage, u64)>) {
    let network = MemoryNetwork::new();
    let timing = SwimTiming {
        remove_after: day,
        ..SwimTiming::default()
    };
    let [a, b, c] = three_with(&network, timing).await;
    let insert = |node: &Node, word: &str| node.store.update(&FRUIT, |fruit| fruit.insert(word));
    insert(&a, "apple").unwrap();
    insert(&c, "pear").unwrap();
    until(|| agree(&[&a, &b, &c])).await;
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    until(|| state(&a, "c") == Some(MemberState::Down)).await;
    if removed {
        a.cluster.remove(&id("c")).unwrap();
    }
    c.store
        .update(&FRUIT, |fruit| fruit.remove("pear"))
        .unwrap();
    insert(&c, "cherry").unwrap();
    a.store
        .update(&FRUIT, |fruit| fruit.remove("apple"))
        .unwrap();
    insert(&b, "banana").unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    until(|| [&a, &b, &c].iter().all(|node| up(node) == 3)).await;
    until(|| agree(&[&a, &b, &c])).await;
    let mut words: Vec<String> = a
        .store
        .read(&FRUIT, |fruit| fruit.iter().collect())
        .unwrap();
    words.sort();
    let repairs = c.store.status().unwrap().repairs;
    let anew = repairs
        .first()
        .map(|repair| (repair.damage, repair.unshared));
    (words, anew)
}

#[tokio::test(start_paused = true)]
async fn node_partitioned_for_ten_days_loses_no_write() {
    let (words, anew) = after_long_partition(Duration::from_secs(60), false).await;
    assert_eq!(
        (words, anew),
        (vec!["banana".into(), "cherry".into()], None)
    );
}

#[tokio::test(start_paused = true)]
async fn node_that_left_holds_up_neither_quorums_nor_tombstones() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    c.store.update(&HITS, |hits| hits.add(7)).unwrap();
    c.cluster.leave().await;
    c.dd.stop().await.unwrap();
    for node in [&a, &b] {
        until(|| state(node, "c") == Some(MemberState::Left)).await;
        until(|| node.store.read(&HITS, |hits| hits.value()) == Ok(7)).await;
    }
    b.store.update(&HITS, |hits| hits.reset()).unwrap();
    soon(a.store.refreshed(Consistency::All)).await.unwrap();
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(0));
    // The node can rejoin.
    let c = Node::start(swim(&network, "c", 2, Some("a")), StoreConfig::default()).await;
    until(|| up(&a) == 3 && up(&b) == 3 && up(&c) == 3).await;
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_receives_member_changes() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let mut changes = a.cluster.member_changes();
    let mut told = Vec::new();
    for _ in 0..3 {
        let change = soon(changes.next()).await.unwrap();
        assert_eq!(change.before, None);
        told.push(change.after.unwrap().node);
    }
    assert_eq!(told, [id("a"), id("b"), id("c")]);
    drop(c);
    until(|| state(&a, "c") == Some(MemberState::Down)).await;
    let c = Node::start(swim(&network, "c", 2, Some("a")), StoreConfig::default()).await;
    until(|| up(&a) == 3 && up(&c) == 3).await;
    // The restart is reported as a change from `Up` to `Up` with a higher generation.
    let change = soon(changes.next()).await.unwrap();
    let (before, after) = (change.before.unwrap(), change.after.unwrap());
    assert_eq!(
        (before.state, after.state),
        (MemberState::Up, MemberState::Up)
    );
    assert!(after.generation > before.generation);
    drop((a, b));
    assert!(soon(changes.next()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn membership_runs_without_a_store() {
    let network = MemoryNetwork::new();
    let a = swim(&network, "a", 1, None);
    let b = swim(&network, "b", 1, Some("a"));
    until(|| b.members().len() == 2).await;
    // A node only becomes a member once its store has loaded the data.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(a.members().len(), 1);
    assert!(b.members().iter().all(|m| m.state == MemberState::Up));
    // A store that starts later connects to the existing members.
    let (first, second) = (DistributedData::new(), DistributedData::new());
    let one = first.start(&a, StoreConfig::default()).await.unwrap();
    one.update(&HITS, |hits| hits.add(1)).unwrap();
    let two = second.start(&b, StoreConfig::default()).await.unwrap();
    assert_eq!(two.read(&HITS, |hits| hits.value()), Ok(1));
    assert_eq!(a.members().len(), 2);
    // Dropping the last handle to a cluster shuts it down.
    let c = swim(&network, "c", 1, None);
    let d = swim(&network, "d", 1, Some("c"));
    until(|| d.members().len() == 2).await;
    drop(c);
    until(|| d.members().iter().all(|m| m.node == id("d"))).await;
}

#[tokio::test(start_paused = true)]
async fn agreement_considers_down_members_but_not_removed_ones() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let agreement = || a.store.status().unwrap().agreement();
    until(|| agreement() == Agreement::Equal).await;
    drop(b);
    until(|| state(&a, "b") == Some(MemberState::Down)).await;
    assert_eq!(
        agreement(),
        Agreement::Equal,
        "b had all events when it went down"
    );
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until(|| agree(&[&a, &c])).await;
    assert_eq!(agreement(), Agreement::Behind);
    a.cluster.remove(&id("b")).unwrap();
    until(|| agreement() == Agreement::Equal).await;
    let status = a.store.status().unwrap();
    let told = status.members.iter().map(|m| (m.node.as_str(), m.state));
    let [up, removed] = [MemberState::Up, MemberState::Removed];
    assert_eq!(
        told.collect::<Vec<_>>(),
        [("a", up), ("b", removed), ("c", up)]
    );
    // A node that has left is excluded from the agreement status, even before its connection
    // closes.
    c.cluster.leave().await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until(|| state(&a, "c") == Some(MemberState::Left)).await;
    until(|| agreement() == Agreement::Equal).await;
}

#[tokio::test(start_paused = true)]
async fn leave_returns_when_the_store_stops() {
    let network = MemoryNetwork::new();
    let [_a, _b, c] = three(&network).await;
    let both = async { tokio::join!(c.cluster.leave(), c.dd.stop()) };
    let ((), stopped) = soon(both).await;
    stopped.unwrap();
    soon(c.cluster.leave()).await;
}

fn quic(name: &str) -> ClusterConfig {
    at_address(name, ([127, 0, 0, 1], 0).into())
}

fn at_address(name: &str, listen: SocketAddr) -> ClusterConfig {
    let identity = Identity::dev(&cluster_id(), &id(name), "a secret").unwrap();
    let timing = SwimTiming {
        probe: Duration::from_millis(500),
        answer: Duration::from_millis(150),
        suspect: Duration::from_secs(3),
        ..SwimTiming::default()
    };
    ClusterConfig::new(listen)
        .identity(identity)
        .membership(timing)
        .join_timeout(Duration::from_secs(30))
        .transport(|quic| {
            quic.backoff_min = Duration::from_millis(5);
            quic.backoff_max = Duration::from_millis(50);
            quic.handshake_timeout = Duration::from_secs(1);
        })
}

#[tokio::test]
async fn join_never_bootstraps_a_cluster() {
    let error = Cluster::join(quic("a")).await.unwrap_err();
    assert!(matches!(error, JoinError::NoSeeds), "{error}");
    let config = quic("a").seed("127.0.0.1:9");
    let config = config.join_timeout(Duration::from_millis(300));
    let error = Cluster::join(config).await.unwrap_err();
    let said = error.to_string();
    assert!(matches!(error, JoinError::NoAnswer { .. }), "{said}");
    assert!(
        said.contains("127.0.0.1:9") && said.contains("bootstrap"),
        "{said}"
    );
    // The error reports the outcome for each seed, even if the timeout was too short to get one.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    let own = dd_testkit::free_address().unwrap();
    let config = at_address("a", own)
        .seed(own.to_string())
        .seed(silent.clone())
        .join_timeout(Duration::from_millis(1));
    let error = Cluster::join(config).await.unwrap_err();
    let said = error.to_string();
    let JoinError::NoAnswer { reasons, .. } = error else {
        panic!("{said}");
    };
    let reason = |seed: &str, why: &str| (format!("seed {seed}"), why.to_owned());
    let own = own.to_string();
    assert_eq!(
        reasons,
        [
            reason(&own, "it is this node's own address"),
            reason(&silent, "no answer")
        ]
    );
    let both = quic("a").seed("127.0.0.1:9").peer("b", "127.0.0.1:8");
    let error = Cluster::join(both).await.unwrap_err();
    assert!(matches!(error, JoinError::SeedsAndPeers), "{error}");
    let wrong = Cluster::join(quic("a").seed("nowhere")).await.unwrap_err();
    assert!(wrong.to_string().starts_with("invalid seed: "), "{wrong}");
}

#[tokio::test]
async fn joining_nodes_that_meet_do_not_form_a_cluster() {
    // Pick the addresses in advance, as in a real deployment.
    let [at_a, at_b] = [(); 2].map(|()| dd_testkit::free_address().unwrap());
    let limit = Duration::from_secs(2);
    let config = |name: &str, at: SocketAddr, other: SocketAddr| {
        let config = at_address(name, at).seed(other.to_string());
        config.join_timeout(limit)
    };
    let (a, b) = tokio::join!(
        Cluster::join(config("a", at_a, at_b)),
        Cluster::join(config("b", at_b, at_a))
    );
    for (result, other) in [(a, "b"), (b, "a")] {
        let error = result.unwrap_err();
        let said = error.to_string();
        let JoinError::NoAnswer { newcomers, .. } = error else {
            panic!("{said}");
        };
        assert_eq!(newcomers, [id(other)]);
        assert!(said.contains("had not joined a cluster either"), "{said}");
    }
    // A node that is waiting to join finds its seed once that has bootstrapped.
    let patient = config("b", at_b, at_a).join_timeout(Duration::from_secs(20));
    let (a, b) = tokio::join!(
        Cluster::bootstrap(at_address("a", at_a)),
        Cluster::join(patient)
    );
    let (a, b) = (a.unwrap(), b.unwrap());
    assert_eq!((a.members().len(), b.members().len()), (1, 2));
}

#[tokio::test]
async fn restarted_store_counts_the_previous_members() {
    let a = Cluster::bootstrap(quic("a")).await.unwrap();
    let seed = a.local_addr().unwrap().to_string();
    let b = Cluster::join(quic("b").seed(seed)).await.unwrap();
    let mut config = StoreConfig::local();
    config.deadline = Duration::from_millis(300);
    let first = Node::start(a.clone(), config).await;
    let b = Node::start(b, config).await;
    until(|| up(&first) == 2 && up(&b) == 2).await;
    first.dd.stop().await.unwrap();
    b.dd.stop().await.unwrap();
    // The other node is stopped, but still counts towards the majority.
    let again = Node::start(a, config).await;
    let error = again.store.refreshed(MAJORITY).await.unwrap_err();
    assert!(
        matches!(
            &error,
            BarrierError::TimedOut {
                needed: 2,
                nodes: 2,
                ..
            }
        ),
        "{error}"
    );
    assert_eq!(state(&again, "b"), Some(MemberState::Down));
}

#[tokio::test]
async fn bootstrap_refuses_seeds() {
    let a = Cluster::bootstrap(quic("a")).await.unwrap();
    let seed = a.local_addr().unwrap().to_string();
    let error = Cluster::bootstrap(quic("b").seed(&seed)).await.unwrap_err();
    assert!(matches!(error, JoinError::BootstrapWithSeeds), "{error}");
    assert_eq!(a.members().len(), 1);
}

#[tokio::test]
async fn advertised_address_is_dialable() {
    let identity = Identity::dev(&cluster_id(), &id("a"), "a secret").unwrap();
    let everywhere =
        ClusterConfig::new(([0, 0, 0, 0], 0).into()).identity(identity.allow_dev_beyond_loopback());
    let b = Cluster::bootstrap(quic("b")).await.unwrap();
    let seed = b.local_addr().unwrap().to_string();
    let a = Cluster::join(everywhere.clone().seed(seed)).await.unwrap();
    let port = a.local_addr().unwrap().port();
    let own = a.members().into_iter().find(|m| m.node == id("a")).unwrap();
    let own: SocketAddr = own.address.parse().unwrap();
    assert!(!own.ip().is_unspecified() && own.port() == port, "{own}");
    // The local seed is reached over loopback, but the node advertises the machine's external
    // address if it has one. Find out whether there is an external route.
    let way_out = UdpSocket::bind("0.0.0.0:0").unwrap();
    let outside = way_out.connect("192.0.2.1:9").is_ok();
    assert_eq!(own.ip().is_loopback(), !outside);
    drop(a);
    match Cluster::bootstrap(everywhere).await {
        Ok(_) => assert!(outside),
        Err(error) => assert!(
            !outside && error.to_string().contains("advertise"),
            "{error}"
        ),
    }
}

#[tokio::test]
async fn a_certificate_is_renewed_without_a_stop() {
    let [old, new] = [0, 1].map(|_| Authority::new(&cluster_id()).unwrap());
    let issued = |authority: &Authority, name: &str| {
        let issued = authority.issue(&id(name)).unwrap();
        let (certificate, key) = (issued.certificate_pem(), issued.key_pem());
        Identity::from_pem(authority.certificate_pem(), certificate, key).unwrap()
    };
    let of = |authority: &Authority, name: &str| quic(name).identity(issued(authority, name));
    let a = Cluster::bootstrap(of(&old, "a")).await.unwrap();
    let seed = a.local_addr().unwrap().to_string();
    let error = a.renew(issued(&new, "b")).unwrap_err();
    assert!(
        error.to_string().contains("cannot change its name"),
        "{error}"
    );
    let first = Node::start(a.clone(), StoreConfig::local()).await;
    a.renew(issued(&new, "a")).unwrap();
    let b = Cluster::join(of(&new, "b").seed(&seed)).await.unwrap();
    let b = Node::start(b, StoreConfig::local()).await;
    until(|| up(&first) == 2).await;
    // The renewed certificate stays in use after the store restarts.
    first.dd.stop().await.unwrap();
    let _again = Node::start(a, StoreConfig::local()).await;
    drop(Cluster::join(of(&new, "c").seed(&seed)).await.unwrap());
    drop(b);
    let network = MemoryNetwork::new();
    let own = swim(&network, "a", 1, None).renew(issued(&new, "a"));
    assert!(own.unwrap_err().to_string().contains("custom transport"));
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_removed_by_mistake_loses_no_write_if_it_returns_within_a_day() {
        let (words, anew) = after_long_partition(SwimTiming::default().remove_after, true).await;
        assert_eq!(
            (words, anew),
            (vec!["banana".into(), "cherry".into()], None)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn removed_node_that_returns_too_late_reports_its_lost_writes() {
        let (words, anew) = after_long_partition(Duration::from_secs(60), true).await;
        assert_eq!(words, ["banana", "pear"]);
        assert_eq!(anew, Some((Damage::Sealed, 2)));
    }

    /// Checks that `leave` first hands over all data. A node is disconnected once it has left, even if
    /// it still has unsent data.
    #[tokio::test]
    async fn peers_have_all_data_before_leave_returns() {
        const TEXT: Key<LwwRegister<String>> = Key::new("text");
        let long = "x".repeat(16 * 1024 * 1024);
        // However long the transfer takes, neither node may give up on the other.
        let timing = SwimTiming {
            suspect: Duration::from_secs(3600),
            ..SwimTiming::default()
        };
        let mut config = StoreConfig::default();
        config.stop_timeout = Duration::from_secs(3600);
        let a = Cluster::bootstrap(quic("a").membership(timing))
            .await
            .unwrap();
        let a = Node::start(a, config).await;
        let seed = a.cluster.local_addr().unwrap().to_string();
        let b = Cluster::join(quic("b").membership(timing).seed(seed))
            .await
            .unwrap();
        let b = Node::start(b, config).await;
        soon(b.store.ready()).await.unwrap();
        b.store.update(&TEXT, |text| text.set(&long)).unwrap();
        soon(b.cluster.leave()).await;
        let length = |text: &Option<String>| text.as_ref().map(String::len);
        let there = a.store.read(&TEXT, |text| length(&text.get().unwrap()));
        assert_eq!(there, Ok(Some(long.len())));
        b.dd.stop().await.unwrap();
    }

    #[tokio::test]
    async fn quic_nodes_discover_each_other_from_one_seed() {
        let a = Cluster::bootstrap(quic("a")).await.unwrap();
        let address = a.local_addr().unwrap().to_string();
        // All nodes can share one seed list, even if some seeds are dead.
        let join = |name: &str| {
            let config = quic(name).seed("127.0.0.1:9").seed(&address);
            Cluster::join(config)
        };
        let b = join("b").await.unwrap();
        let c = join("c").await.unwrap();
        let config = StoreConfig::local();
        let a = Node::start(a, config).await;
        let b = Node::start(b, config).await;
        let c = Node::start(c, config).await;
        until(|| [&a, &b, &c].iter().all(|node| up(node) == 3)).await;
        b.store.update(&HITS, |hits| hits.add(3)).unwrap();
        b.store.confirmed(MAJORITY).await.unwrap();
        c.store.refreshed(MAJORITY).await.unwrap();
        assert_eq!(c.store.read(&HITS, |hits| hits.value()), Ok(3));

        // The bootstrap node goes down and rejoins through another node.
        let before = a.cluster.local_addr().unwrap();
        drop(a);
        until(|| state(&b, "a") == Some(MemberState::Down)).await;
        let seed = c.cluster.local_addr().unwrap().to_string();
        let again = Cluster::join(quic("a").seed(seed)).await.unwrap();
        assert_ne!(
            again.local_addr(),
            Some(before),
            "the others learn of its new address"
        );
        let a = Node::start(again, config).await;
        soon(a.store.ready()).await.unwrap();
        until(|| [&a, &b, &c].iter().all(|node| up(node) == 3)).await;
        until(|| a.store.read(&HITS, |hits| hits.value()) == Ok(3)).await;
        a.store.refreshed(Consistency::All).await.unwrap();
    }
}
