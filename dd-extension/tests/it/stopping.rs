//! Stopping a whole cluster, and what the last nodes may still confirm.

use std::path::Path;
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{BarrierError, Cluster, Consistency, Key, Presence, Store, StoreConfig};
use dd_test_host::SimHost;
use dd_testkit::{Hub, HubFaults, TestCluster};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::link_group::pod;
use crate::links::{attach, over, start_with};
use crate::node::{Node, soon, until};
use crate::warnings::Warnings;

const HITS: Key<PnCounter> = Key::new("hits");
const SECOND: Duration = Duration::from_secs(1);
const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];

/// How the nodes are configured.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    /// `bootstrap` and `join`, without a minimum size. Nobody leaves.
    Tutorial,
    /// A minimum of three, which are the seeds. Any others leave.
    NamedSeeds,
    /// A minimum of three, and one seed for all. Without disks, all leave.
    Group,
}

/// Starts the nodes `names`, each with a simulated disk if there is a `data` directory.
async fn start(setup: Setup, names: &[&str], data: Option<&Path>) -> Vec<Node> {
    let hub = Hub::new(HubFaults {
        latency: Duration::from_millis(2),
        ..HubFaults::default()
    });
    let start = async |(seed, name): (u64, &&str)| {
        let config = match setup {
            Setup::Tutorial => attach(&hub, name),
            Setup::NamedSeeds => over(&hub, name, "host"),
            Setup::Group => pod(&hub, name, "host"),
        };
        let config = match data {
            Some(data) => config.data(data.join(name)),
            None => config,
        };
        let start = async {
            let cluster = match (setup, *name) {
                (Setup::Tutorial, "a") => Cluster::bootstrap(config).await,
                (Setup::Tutorial, _) => Cluster::join(config.seed("a@host")).await,
                _ => Cluster::join_or_bootstrap(config).await,
            };
            Node::start(cluster.unwrap(), StoreConfig::default()).await
        };
        SimHost::new(seed).run(start).await
    };
    let nodes = soon(join_all((1..).zip(names).map(start))).await;
    sleep(5 * SECOND).await;
    nodes
}

async fn write_until_stopped(store: Store) {
    while store.update(&HITS, |it| it.add(1)).is_ok() {
        sleep(SECOND / 100).await;
    }
}

/// Stops `size` nodes in turn, in the reverse order and together, both idle and under writes.
async fn assert_stops_cleanly(setup: Setup, size: usize, has_disks: bool) {
    for (at_once, is_reversed) in [(1, false), (1, true), (size, false)] {
        for has_writers in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let data = has_disks.then(|| folder.path());
            let mut nodes = start(setup, &FIVE[..size], data).await;
            if is_reversed {
                nodes.reverse();
            }
            for node in nodes.iter().filter(|_| has_writers) {
                tokio::spawn(write_until_stopped(node.store.clone()));
            }
            sleep(SECOND / 10).await;
            for nodes in nodes.chunks(at_once) {
                let began = Instant::now();
                let results = join_all(nodes.iter().map(|node| node.dd.stop())).await;
                let took = began.elapsed();
                assert!(
                    results.iter().all(Result::is_ok) && took < 2 * SECOND,
                    "{results:?} after {took:?}, for {at_once} from {} (writers: {has_writers})",
                    nodes[0].store.node(),
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_node_stops_cleanly_if_only_the_store_has_written() {
    let (hub, nodes) = start_with(HubFaults::default()).await;
    // The stop deletes this entry.
    let online = Presence::with_prefix("online/").track(&nodes[0].store, "lobby", "ann");
    let _online = online.unwrap();
    sleep(5 * SECOND).await;
    hub.set_cut_off("a@host", true);
    sleep(30 * SECOND).await;
    assert_eq!(nodes[0].dd.stop().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_member_without_a_disk_passes_on_the_writes_that_only_it_has_received() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    cluster.cut("a", "c");
    let hits = |store: Store| store.read(&HITS, |it| it.value()).unwrap();
    cluster.store("a").update(&HITS, |it| it.add(1)).unwrap();
    until(|| hits(cluster.store("b")) == 1).await;
    cluster.crash("a");
    assert_eq!(hits(cluster.store("c")), 0);
    cluster.stop("b").await;
    assert_eq!(hits(cluster.store("c")), 1);
}

#[tokio::test(start_paused = true)]
async fn only_a_cluster_that_starts_without_data_warns_of_that() {
    let warnings = Warnings::containing("started a new cluster without data");
    let _here = tracing::subscriber::set_default(warnings.clone());
    let nodes = start(Setup::NamedSeeds, &FIVE, None).await;
    assert_eq!(warnings.0.lock().unwrap().len(), 1);
    let first = &nodes[0];
    first.dd.stop().await.unwrap();
    let restarted = first.dd.start(&first.cluster, StoreConfig::default());
    soon(restarted).await.unwrap();
    assert_eq!(warnings.0.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_the_last_node_without_a_disk_warns_that_the_data_ends() {
    for (setup, has_disks) in [
        (Setup::Tutorial, false),
        (Setup::Group, false),
        (Setup::NamedSeeds, true),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let nodes = start(setup, &FIVE[..3], has_disks.then(|| folder.path())).await;
        let warnings = Warnings::containing("the data ends with it");
        let _here = tracing::subscriber::set_default(warnings.clone());
        let mut counts = Vec::new();
        for node in &nodes {
            node.store.update(&HITS, |it| it.add(1)).unwrap();
            node.dd.stop().await.unwrap();
            counts.push(warnings.0.lock().unwrap().len());
        }
        assert_eq!(counts, [0, 0, usize::from(!has_disks)], "{setup:?}");
    }
}

/// Stops two of three nodes without disks, and returns the third after a write.
async fn last_of_three(setup: Setup) -> Node {
    let mut nodes = start(setup, &FIVE[..3], None).await;
    for node in nodes.drain(1..) {
        node.dd.stop().await.unwrap();
    }
    sleep(SECOND).await;
    nodes[0].store.update(&HITS, |it| it.add(1)).unwrap();
    nodes.remove(0)
}

#[tokio::test(start_paused = true)]
async fn without_a_minimum_size_stopped_nodes_still_count() {
    let last = last_of_three(Setup::Tutorial).await;
    sleep(120 * SECOND).await;
    let error = last.store.confirmed(Consistency::majority()).await;
    assert!(
        matches!(error, Err(BarrierError::TimedOut { nodes: 3, .. })),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_node_that_remains_of_three_confirms_no_majority_write() {
    let last = last_of_three(Setup::Group).await;
    let members = || last.cluster.members().into_iter();
    until(|| members().filter(|it| it.state.is_member()).count() == 1).await;
    for level in [Consistency::majority(), Consistency::All] {
        let (needed, nodes) = (2, 1);
        let too_few = BarrierError::TooFewNodes { needed, nodes };
        assert_eq!(last.store.confirmed(level).await, Err(too_few));
    }
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cluster_without_a_minimum_size_stops_cleanly() {
        assert_stops_cleanly(Setup::Tutorial, 3, false).await;
        assert_stops_cleanly(Setup::Tutorial, 3, true).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_without_disks_stops_cleanly() {
        assert_stops_cleanly(Setup::NamedSeeds, 5, false).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_with_disks_stops_cleanly() {
        assert_stops_cleanly(Setup::NamedSeeds, 5, true).await;
    }

    #[tokio::test(start_paused = true)]
    async fn three_nodes_have_a_majority_after_eight_have_stopped_together() {
        const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let folder = tempfile::tempdir().unwrap();
        let builder = TestCluster::realistic(StoreConfig::default());
        let mut cluster = builder.data(&folder).start().await;
        for name in &NAMES[3..] {
            cluster.join(name).await;
        }
        cluster.converged().await;
        for stopped in join_all(NAMES.map(|name| cluster.try_stop(name))).await {
            stopped.unwrap();
        }
        cluster.restart_together(&NAMES[..3]).await;
        let a = cluster.store("a");
        a.update(&HITS, |it| it.add(1)).unwrap();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(a.confirmed(Consistency::majority()).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_whose_nodes_all_leave_stops_cleanly() {
        assert_stops_cleanly(Setup::Group, 4, false).await;
    }
}
