//! Clusters over a packet link, on an in-memory hub.

use std::path::Path;
use std::time::Duration;

use dd_extension::transport::PacketLink;
use dd_extension::types::{LwwRegister, PnCounter};
use dd_extension::{
    Cluster, ClusterConfig, Consistency, Identity, JoinError, Key, Role, StoreConfig,
};
use dd_testkit::{Hub, HubFaults, free_address};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::node::{Node, agree, cluster_id, id, problems_of, soon, until};
use crate::warnings::Warnings;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
const TEXT: Key<LwwRegister<String>> = Key::new("text");
pub(crate) const STARTS: Key<PnCounter> = Key::new("starts");

fn identified(name: &str) -> ClusterConfig {
    let identity = Identity::dev(&cluster_id(), &id(name), "secret").unwrap();
    let config = ClusterConfig::new(([127, 0, 0, 1], 0).into());
    config.identity(identity.allow_dev_beyond_loopback())
}

pub(crate) fn config(name: &str) -> ClusterConfig {
    identified(name).nodes(3)
}

pub(crate) fn over(hub: &Hub, name: &str, host: &str) -> ClusterConfig {
    let (link, outgoing, incoming) = PacketLink::new(format!("{name}@{host}"));
    hub.attach(link.address(), outgoing, incoming);
    seeded(name, link)
}

/// Returns the settings of a node at the address `name@host`, without seeds or a minimum size.
pub(crate) fn attach(hub: &Hub, name: &str) -> ClusterConfig {
    let (link, outgoing, incoming) = PacketLink::new(format!("{name}@host"));
    hub.attach(link.address(), outgoing, incoming);
    identified(name).over(link)
}

fn seeded(name: &str, link: PacketLink) -> ClusterConfig {
    let seeds = NAMES.iter().map(|name| format!("{name}@host"));
    seeds.fold(config(name).over(link), ClusterConfig::seed)
}

pub(crate) async fn start_all(config: impl Fn(&str) -> ClusterConfig) -> Vec<Node> {
    let start = |name| {
        let joining = Cluster::join_or_bootstrap(config(name));
        async {
            let node = Node::start(joining.await.unwrap(), StoreConfig::default()).await;
            node.store.ready().await.unwrap();
            node
        }
    };
    soon(join_all(NAMES.map(start))).await
}

pub(crate) async fn start_with(faults: HubFaults) -> (Hub, Vec<Node>) {
    let hub = Hub::new(faults);
    let nodes = start_all(|name| over(&hub, name, "host")).await;
    (hub, nodes)
}

/// Writes a value of `bytes` bytes on the first node, and waits until all nodes have it.
pub(crate) async fn replicate(nodes: &[Node], bytes: usize) {
    let text = "x".repeat(bytes);
    nodes[0].store.update(&TEXT, |it| it.set(&text)).unwrap();
    for node in nodes {
        let key = TEXT;
        let arrived = node
            .store
            .wait_for(&key, |it| it.get().unwrap().as_ref() == Some(&text));
        timeout(Duration::from_secs(600), arrived)
            .await
            .unwrap()
            .unwrap();
    }
}

/// Counts a start on one node, checks the count on all, and stops them.
pub(crate) async fn count_start(nodes: Vec<Node>, expected: i128) {
    nodes[0].store.update(&STARTS, |it| it.add(1)).unwrap();
    soon(nodes[0].store.confirmed(Consistency::All))
        .await
        .unwrap();
    for node in &nodes {
        assert_eq!(node.store.read(&STARTS, |it| it.value()), Ok(expected));
    }
    for stopped in join_all(nodes.iter().map(|node| node.dd.stop())).await {
        stopped.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_arrives_despite_loss_duplicates_and_reordering() {
    let (hub, nodes) = start_with(HubFaults {
        loss_percent: 3,
        duplicate_percent: 3,
        jitter: Duration::from_millis(10),
        ..HubFaults::default()
    })
    .await;
    replicate(&nodes, 300_000).await;
    assert!(hub.bytes() < 1_500_000, "{} bytes", hub.bytes());
    assert_eq!(nodes[0].cluster.local_addr(), None);
}

/// Lets the first `writers` nodes write 200 kB each at 25 kB/s, and checks that no member changes
/// its state meanwhile.
async fn assert_healthy_on_slow_link(packet_size: u16, writers: usize) {
    let hub = Hub::new(HubFaults {
        bytes_per_sec: Some(25_000),
        latency: Duration::from_millis(25),
        ..HubFaults::default()
    });
    let config = |name: &str| {
        let (link, outgoing, incoming) =
            PacketLink::with_packet_size(format!("{name}@host"), packet_size);
        hub.attach(link.address(), outgoing, incoming);
        seeded(name, link)
    };
    let nodes = start_all(config).await;
    let changes = |node: &Node| node.store.status().unwrap().member_events.len();
    sleep(Duration::from_secs(2)).await;
    let before: usize = nodes.iter().map(changes).sum();
    for (node, name) in nodes.iter().zip(NAMES).take(writers) {
        let key = Key::<LwwRegister<String>>::new(name);
        node.store
            .update(&key, |it| it.set(&name.repeat(200_000)))
            .unwrap();
    }
    soon(async {
        while !agree(&Vec::from_iter(&nodes)) {
            sleep(Duration::from_secs(3)).await;
        }
    })
    .await;
    assert_eq!(nodes.iter().map(changes).sum::<usize>(), before);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_over_a_slow_link_makes_no_member_suspect() {
    assert_healthy_on_slow_link(1200, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_restarts_on_its_link() {
    let (_hub, mut nodes) = start_with(HubFaults::default()).await;
    let b = &mut nodes[1];
    b.dd.stop().await.unwrap();
    b.store =
        b.dd.start(&b.cluster, StoreConfig::default())
            .await
            .unwrap();
    replicate(&nodes, 10).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_failure_or_a_long_stop_is_logged_as_a_warning() {
    let (hub, mut nodes) = start_with(HubFaults::default()).await;
    let warnings = Warnings::containing("");
    let _here = tracing::subscriber::set_default(warnings.clone());
    let count = |text| {
        let all = warnings.0.lock().unwrap();
        all.iter().filter(|it| it.contains(text)).count()
    };
    // In the second round, `a` is left without any peer.
    for (kept, seconds, down) in [(2, 12, 0), (1, 50, 0), (2, 70, 2), (2, 0, 2)] {
        for node in nodes.drain(kept..) {
            node.dd.stop().await.unwrap();
        }
        sleep(Duration::from_secs(seconds)).await;
        for name in &NAMES[kept..] {
            let cluster = soon(Cluster::join(over(&hub, name, "host"))).await.unwrap();
            nodes.push(Node::start(cluster, StoreConfig::default()).await);
        }
        sleep(Duration::from_secs(15)).await;
        let counts = ["a member is down", "a member is up again", ""].map(count);
        assert_eq!(counts, [down, down, 2 * down], "{:?}", warnings.0);
    }

    // A planned restart does not hide a failure soon after it.
    hub.set_faults(HubFaults {
        loss_percent: 100,
        ..HubFaults::default()
    });
    warnings.0.lock().unwrap().clear();
    sleep(Duration::from_secs(12)).await;
    assert_eq!(count("member=c"), 2, "{:?}", warnings.0);
}

#[tokio::test(start_paused = true)]
async fn renewal_roles_and_read_replicas_work_over_a_link() {
    let (hub, nodes) = start_with(HubFaults::default()).await;
    let renewed = Identity::dev(&cluster_id(), &id("a"), "secret").unwrap();
    assert!(nodes[0].cluster.renew(renewed.clone()).is_err());
    nodes[0]
        .cluster
        .renew(renewed.allow_dev_beyond_loopback())
        .unwrap();
    let leader = soon(
        Role::new("planner")
            .allow_token_reset()
            .campaign(&nodes[0].store),
    )
    .await
    .unwrap();
    soon(leader.confirm()).await.unwrap();
    let reader = soon(Cluster::read(over(&hub, "reader", "host")))
        .await
        .unwrap();
    let mut nodes = nodes;
    nodes.push(Node::start(reader, StoreConfig::default()).await);
    replicate(&nodes, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_static_peer_list_works_over_a_link() {
    let hub = Hub::new(HubFaults::default());
    let listed = |name: &str| {
        let (link, outgoing, incoming) = PacketLink::new(name);
        hub.attach(name, outgoing, incoming);
        let config = config(name).over(link);
        NAMES.iter().fold(config, |it, peer| it.peer(*peer, *peer))
    };
    replicate(&start_all(listed).await, 10).await;
}

#[tokio::test(start_paused = true)]
async fn the_status_names_a_pump_that_has_ended() {
    let (hub, nodes) = start_with(HubFaults::default()).await;
    // This drops the hub's end of the incoming channel of `a`.
    let (_link, outgoing, incoming) = PacketLink::new("a@host");
    hub.attach("a@host", outgoing, incoming);
    let faults = |node: &Node| problems_of(&node.store, "transport_fault");
    until(|| !faults(&nodes[0]).is_empty()).await;
    assert!(faults(&nodes[0])[0].text.contains("pump has ended"));
    assert_eq!(faults(&nodes[1]), []);
}

#[tokio::test(start_paused = true)]
async fn settings_that_do_not_suit_a_link_are_refused() {
    let hub = Hub::new(HubFaults::default());
    let start = |config| async { Cluster::join(config).await.unwrap_err().to_string() };
    let error = start(over(&hub, "a", "host").advertise("127.0.0.1:1")).await;
    assert!(error.contains("advertise"), "{error}");
    let error = start(over(&hub, "a", "host").seed("b c")).await;
    assert!(error.contains("without spaces"), "{error}");
}

pub(crate) fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn a_join_that_has_timed_out_can_be_retried_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let hub = Hub::new(HubFaults::default());
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let on_udp = config("a")
            .transport(|it| it.listen = free_address().unwrap())
            .seed(silent.local_addr().unwrap().to_string());
        for config in [on_udp, over(&hub, "a", "host")] {
            for limit_ms in [300, 1500, 1500] {
                let joining = Cluster::join_or_bootstrap(config.clone().data(directory.path()));
                let outcome = timeout(Duration::from_millis(limit_ms), joining).await;
                assert!(outcome.is_err(), "{outcome:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn four_megabytes_arrive_with_little_overhead_at_one_percent_loss() {
        let (hub, nodes) = start_with(HubFaults {
            loss_percent: 1,
            latency: Duration::from_millis(1),
            ..HubFaults::default()
        })
        .await;
        replicate(&nodes, 4_000_000).await;
        assert!(hub.bytes() < 13_000_000, "{} bytes", hub.bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn four_megabytes_arrive_within_three_seconds_despite_jitter() {
        let (_hub, nodes) = start_with(HubFaults {
            latency: Duration::from_millis(10),
            jitter: Duration::from_millis(20),
            ..HubFaults::default()
        })
        .await;
        let start = tokio::time::Instant::now();
        replicate(&nodes, 4_000_000).await;
        assert!(start.elapsed().as_secs() < 3, "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_in_all_directions_make_no_member_suspect_at_any_packet_size() {
        for packet_size in [1200, 16_384, 65_527] {
            assert_healthy_on_slow_link(packet_size, 3).await;
        }
    }

    #[tokio::test]
    async fn a_cluster_restarts_and_moves_between_udp_and_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let hub = Hub::new(HubFaults::default());
        for (starts, has_link) in (1..).zip([false, true, true, false]) {
            let sockets = NAMES.map(|_| free_address().unwrap());
            let config = |name: &str| {
                let own = sockets[NAMES.iter().position(|it| *it == name).unwrap()];
                let seeds = sockets.iter().map(ToString::to_string);
                let config = match has_link {
                    true => over(&hub, name, "host"),
                    false => seeds.fold(
                        config(name).transport(|it| it.listen = own),
                        ClusterConfig::seed,
                    ),
                };
                config.data(directory.path().join(name))
            };
            count_start(start_all(config).await, starts).await;
        }
    }

    #[tokio::test]
    async fn nodes_that_move_on_a_link_meet_at_their_seeds() {
        let directory = tempfile::tempdir().unwrap();
        let hub = Hub::new(HubFaults::default());
        for (starts, host) in (1..).zip(["old", "new"]) {
            let config = |name: &str| {
                let (link, outgoing, incoming) = PacketLink::new(format!("{name}@{host}"));
                hub.attach(link.address(), outgoing, incoming);
                let others = NAMES.iter().filter(|other| **other != name);
                let seeds = others.map(|other| format!("{other}@{host}"));
                let config = seeds.fold(config(name).over(link), ClusterConfig::seed);
                config.data(directory.path().join(name))
            };
            count_start(start_all(config).await, starts).await;
        }
    }

    /// Returns the settings of the node `name` at a new address, with `seed` as its only seed.
    fn moved(hub: &Hub, name: &str, seed: &str) -> ClusterConfig {
        let (link, outgoing, incoming) = PacketLink::new(format!("{name}@new"));
        hub.attach(link.address(), outgoing, incoming);
        config(name).over(link).seed(seed)
    }

    async fn start(config: ClusterConfig) -> Node {
        let cluster = Cluster::join_or_bootstrap(config).await.unwrap();
        Node::start(cluster, StoreConfig::default()).await
    }

    #[tokio::test]
    async fn a_moved_node_with_an_outdated_seed_rejoins_after_a_minute() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        let config = |name: &str| over(&hub, name, "host").data(path.join(name));
        count_start(start_all(config).await, 1).await;
        let mut nodes = soon(join_all(["b", "c"].map(|name| start(config(name))))).await;

        tokio::time::pause();
        let began = tokio::time::Instant::now();
        let joining = Cluster::join(moved(&hub, "a", "retired@host").data(path.join("a")));
        let cluster = joining.await.unwrap();
        assert_eq!(began.elapsed().as_secs() / 10, 6);
        tokio::time::resume();
        nodes.push(Node::start(cluster, StoreConfig::default()).await);
        soon(nodes[2].store.ready()).await.unwrap();
        count_start(nodes, 2).await;
    }

    #[tokio::test]
    async fn nodes_that_move_together_report_the_member_that_they_have_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        let config = |name: &str| over(&hub, name, "host").data(path.join(name));
        count_start(start_all(config).await, 1).await;
        let pair = [("a", "b@new"), ("b", "a@new")];
        let pair = pair.map(|(name, seed)| start(moved(&hub, name, seed).data(path.join(name))));
        let nodes = soon(join_all(pair)).await;
        let remedy = soon(async {
            loop {
                let mut problems = nodes[0].store.problems().unwrap().into_iter();
                if let Some(problem) = problems.find(|it| it.text == "c is down") {
                    return problem.remedy;
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        let remedy = remedy.await;
        assert!(remedy.contains("forgotten its address"), "{remedy}");
    }

    #[tokio::test]
    async fn a_clone_at_another_address_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        let config = |name: &str| over(&hub, name, "host").data(path.join(name));
        count_start(start_all(config).await, 1).await;
        copy_files(&path.join("a"), &path.join("clone"));
        let _nodes = start_all(config).await;
        let clone = over(&hub, "a", "clone").data(path.join("clone"));
        let error = Cluster::join_or_bootstrap(clone).await.unwrap_err();
        assert!(matches!(error, JoinError::Copied { .. }), "{error}");
    }
}
