//! Handshakes over a packet link: many must not fill a slow link, but probes are retried soon.

use std::time::Duration;

use dd_extension::transport::PacketLink;
use dd_extension::{Cluster, ClusterConfig, Consistency, JoinError, StoreConfig};
use dd_testkit::{Hub, HubFaults};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::links::{config, copy_files, count_start, over, start_all};
use crate::node::{Node, soon};

/// Returns the settings of the node `name` on a link that loses its first `lost` packets to each
/// address, or from each if `is_inbound` is set.
fn lossy(hub: &Hub, name: &str, address: &str, lost: usize, is_inbound: bool) -> ClusterConfig {
    let (link, outgoing, incoming) = PacketLink::new(address);
    let (filtered, to_filter) = tokio::sync::mpsc::channel(64);
    let (mut from, to) = match is_inbound {
        true => {
            hub.attach(address, outgoing, filtered);
            (to_filter, incoming)
        }
        false => {
            hub.attach(address, to_filter, incoming);
            (outgoing, filtered)
        }
    };
    tokio::spawn(async move {
        let mut seen = Vec::new();
        while let Some((peer, packet)) = from.recv().await {
            if seen.iter().filter(|it| **it == peer).count() < lost {
                seen.push(peer);
            } else if to.send((peer, packet)).await.is_err() {
                break;
            }
        }
    });
    config(name).over(link)
}

#[tokio::test(start_paused = true)]
async fn a_single_node_finds_its_cluster_although_its_first_tries_are_lost() {
    for is_inbound in [false, true] {
        let hub = Hub::new(HubFaults::default());
        let first = Cluster::bootstrap(lossy(&hub, "a", "a@host", 0, false)).await;
        let _first = Node::start(first.unwrap(), StoreConfig::default()).await;

        // This node hears no answer, so its handshake stays open meanwhile.
        let deaf = lossy(&hub, "deaf", "deaf", usize::MAX, true).seed("a@host");
        tokio::spawn(Cluster::join(deaf));
        sleep(Duration::from_millis(10)).await;

        let single = lossy(&hub, "c", "c", 5, is_inbound).seed("a@host");
        let single = soon(Cluster::join_or_bootstrap(single.seed("c").nodes(1))).await;
        let members = single.unwrap().members();
        assert!(members.iter().any(|it| it.node.as_str() == "a"));
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn a_clone_finds_its_original_although_its_first_tries_are_lost() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        let config = |name: &str| over(&hub, name, "host").data(path.join(name));
        count_start(start_all(config).await, 1).await;
        let clones = [("outbound", false), ("inbound", true)];
        for (clone, _) in clones {
            copy_files(&path.join("a"), &path.join(clone));
        }
        let _nodes = start_all(config).await;
        for (clone, is_inbound) in clones {
            let config = lossy(&hub, "a", clone, 4, is_inbound).seed("b@host");
            let joined = Cluster::join_or_bootstrap(config.data(path.join(clone))).await;
            assert!(matches!(joined, Err(JoinError::Copied { .. })), "{clone}");
        }
    }

    /// Returns the time until every node has read from all others.
    async fn reconnection_time(nodes: &[Node]) -> Duration {
        let start = Instant::now();
        let read = async |node: &Node| {
            while node.store.refreshed(Consistency::All).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        soon(join_all(nodes.iter().map(read))).await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn five_nodes_on_a_slow_link_reconnect_soon_after_an_outage() {
        let slow = HubFaults {
            bytes_per_sec: Some(25_000),
            latency: Duration::from_millis(25),
            ..HubFaults::default()
        };
        let (hub, names) = (Hub::new(slow), ["a", "b", "c", "d", "e"]);
        let start = async |name: &str| {
            let config = over(&hub, name, "host").seed("d@host").seed("e@host");
            let cluster = Cluster::join_or_bootstrap(config.nodes(5)).await.unwrap();
            Node::start(cluster, StoreConfig::default()).await
        };
        let nodes = soon(join_all(names.map(start))).await;
        reconnection_time(&nodes).await;
        for seconds in [12, 30, 31, 34, 180] {
            sleep(Duration::from_secs(10)).await;
            // The pumps drop their packets, so nothing queues.
            hub.set_faults(HubFaults {
                loss_percent: 100,
                ..HubFaults::default()
            });
            sleep(Duration::from_secs(seconds)).await;
            hub.set_faults(slow);
            let time = reconnection_time(&nodes).await;
            println!("{time:?} after an outage of {seconds} s");
            assert!(time < Duration::from_secs(15));
        }
    }
}
