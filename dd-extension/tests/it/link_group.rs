//! Clusters whose only seed is the group address of their link.

use std::time::Duration;

use dd_extension::transport::PacketLink;
use dd_extension::{Cluster, ClusterConfig, JoinError, StoreConfig};
use dd_testkit::{Hub, HubFaults};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::links::{config, copy_files, count_start, over, replicate, start_all};
use crate::node::{Node, soon};

pub(crate) fn pod(hub: &Hub, name: &str, host: &str) -> ClusterConfig {
    let (link, outgoing, incoming) = PacketLink::new(format!("{name}@{host}"));
    hub.attach(link.address(), outgoing, incoming);
    let config = config(name).over(link.with_group(Hub::GROUP));
    config.seed(Hub::GROUP)
}

async fn start(config: ClusterConfig) -> Node {
    let cluster = soon(Cluster::join_or_bootstrap(config)).await.unwrap();
    let node = Node::start(cluster, StoreConfig::default()).await;
    soon(node.store.ready()).await.unwrap();
    node
}

/// Replaces the oldest of `nodes` with a pod of each of `names`, and checks that the data stays.
async fn roll_out(nodes: &mut Vec<Node>, names: &[&str], config: impl Fn(&str) -> ClusterConfig) {
    for name in names {
        replicate(nodes, 1000 + nodes[0].cluster.members().len()).await;
        nodes.push(start(config(name)).await);
        assert!(crate::node::agree(&Vec::from_iter(&*nodes)));
        let old = nodes.remove(0);
        soon(old.cluster.try_leave(&old.store)).await.unwrap();
        old.dd.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn pods_with_new_names_keep_finding_the_cluster() {
    let hub = Hub::new(HubFaults::default());
    let pod = |name: &str| pod(&hub, name, "host");
    let mut nodes = start_all(pod).await;
    roll_out(&mut nodes, &["d", "e", "f", "g", "h", "i"], pod).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_without_the_group_moves_to_it_by_keeping_its_seeds() {
    let hub = Hub::new(HubFaults::default());
    let mut nodes = start_all(|name| over(&hub, name, "host")).await;
    let early = Cluster::join_or_bootstrap(pod(&hub, "early", "host"));
    assert!(timeout(Duration::from_secs(60), early).await.is_err());
    sleep(Duration::from_secs(1)).await;

    let with_seeds = |name: &str| pod(&hub, name, "host").seed("c@host");
    roll_out(&mut nodes, &["d", "e", "f"], with_seeds).await;
    roll_out(&mut nodes, &["g"], |name| pod(&hub, name, "host")).await;
}

#[tokio::test(start_paused = true)]
async fn the_group_leads_a_read_replica_to_the_members_but_nobody_to_it() {
    let hub = Hub::new(HubFaults::default());
    let mut nodes = start_all(|name| pod(&hub, name, "host")).await;
    let reader = soon(Cluster::read(pod(&hub, "reader", "host"))).await;
    nodes.push(Node::start(reader.unwrap(), StoreConfig::default()).await);
    replicate(&nodes, 10).await;

    let (_link, outgoing, _incoming) = PacketLink::new("caller");
    let (inbox, mut answers) = tokio::sync::mpsc::channel(16);
    hub.attach("caller", outgoing, inbox);
    hub.deliver("caller".to_owned(), Hub::GROUP, "dd?".into())
        .await;
    sleep(Duration::from_millis(100)).await;
    let answers = std::iter::from_fn(|| answers.try_recv().ok());
    let mut senders = Vec::from_iter(answers.filter(|it| it.1 == "dd!").map(|it| it.0));
    senders.sort();
    assert_eq!(senders, ["a@host", "b@host", "c@host"]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_one_refuses_the_group() {
    let hub = Hub::new(HubFaults::default());
    let single = pod(&hub, "single", "host").nodes(1);
    let error = single.validate().unwrap_err().to_string();
    assert!(error.contains("cluster of one"), "{error}");
    let refusal = soon(Cluster::join_or_bootstrap(single)).await.unwrap_err();
    assert_eq!(refusal.to_string(), error);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn seven_pods_form_a_cluster_on_a_slow_link() {
        let hub = Hub::new(HubFaults {
            bytes_per_sec: Some(25_000),
            latency: Duration::from_millis(25),
            ..HubFaults::default()
        });
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        let pods = join_all(names.map(|name| start(pod(&hub, name, "host").nodes(7))));
        let nodes = timeout(Duration::from_secs(15), pods).await.unwrap();
        replicate(&nodes, 10).await;
    }

    #[tokio::test]
    async fn a_clone_looks_for_its_original_although_only_strangers_answer_at_the_group() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        let original = |name: &str| over(&hub, name, "host").data(path.join(name));
        count_start(start_all(original).await, 1).await;
        copy_files(&path.join("a"), &path.join("clone"));
        let _originals = start_all(original).await;
        let _stranger = tokio::spawn(Cluster::join(pod(&hub, "stranger", "host")));
        let clone = pod(&hub, "a", "clone").seed("a@clone");
        let joined = Cluster::join_or_bootstrap(clone.data(path.join("clone"))).await;
        assert!(matches!(joined, Err(JoinError::Copied { .. })));
    }

    #[tokio::test]
    async fn moved_nodes_meet_at_the_group_and_a_clone_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (hub, path) = (Hub::new(HubFaults::default()), directory.path());
        let at = |host, name: &str| pod(&hub, name, host).data(path.join(name));
        // With disks, the group alone is not enough for the first start.
        let first = |name: &str| at("old", name).seed("b@old").seed("c@old");
        count_start(start_all(first).await, 1).await;
        count_start(start_all(|name| at("new", name)).await, 2).await;

        copy_files(&path.join("a"), &path.join("clone"));
        let _nodes = start_all(|name| at("new", name)).await;
        let clone = pod(&hub, "a", "clone").data(path.join("clone"));
        let error = Cluster::join_or_bootstrap(clone).await.unwrap_err();
        assert!(matches!(error, JoinError::Copied { .. }), "{error}");
    }
}
