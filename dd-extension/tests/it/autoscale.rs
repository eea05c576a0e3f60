//! `ClusterConfig::autoscale` over real QUIC on localhost. The fault test has the scaling itself.

use std::net::{SocketAddr, UdpSocket};

use dd_extension::transport::PacketLink;
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, ClusterConfig, Identity, JoinError, Key, MemberState, StoreConfig};
use dd_testkit::free_address;
use futures::future::join_all;
use tokio::sync::watch;

use crate::joining;
use crate::node::{Node, cluster_id, id, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");

fn addresses<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| free_address().unwrap())
}

fn config(pod: usize, all: &[SocketAddr]) -> ClusterConfig {
    let config = joining::config(&format!("p{pod}"), all[pod], all);
    config.nodes(3).autoscale()
}

async fn start(config: ClusterConfig) -> Node {
    let cluster = soon(Cluster::join_or_bootstrap(config)).await.unwrap();
    let node = Node::start(cluster, StoreConfig::local()).await;
    soon(node.store.ready()).await.unwrap();
    node
}

fn members(node: &Node) -> usize {
    let members = node.cluster.members().into_iter();
    members.filter(|it| it.state == MemberState::Up).count()
}

#[tokio::test]
async fn unsafe_and_untested_settings_are_refused() {
    let all = addresses::<3>();
    let folder = tempfile::tempdir().unwrap();
    let base = || config(0, &all);
    let without_seeds = joining::config("p0", all[0], &[]).nodes(3).autoscale();
    let is_refusal = |error: JoinError, cause: &str| {
        let text = error.to_string();
        assert!(text.contains("autoscale") && text.contains(cause), "{text}");
    };
    for (config, cause) in [
        (base().data(folder.path()), "data directory"),
        (base().nodes(2), "at least 3"),
        (base().region("eu".parse().unwrap()), "region"),
        (base().over(PacketLink::new("a").0), "link"),
        (without_seeds.peer("b", "127.0.0.1:1"), "static peers"),
    ] {
        is_refusal(config.validate().unwrap_err(), cause);
        is_refusal(Cluster::join_or_bootstrap(config).await.unwrap_err(), cause);
    }
    is_refusal(Cluster::join(base()).await.unwrap_err(), "run_until");
    is_refusal(Cluster::bootstrap(base()).await.unwrap_err(), "run_until");
    is_refusal(Cluster::read(base()).await.unwrap_err(), "run_until");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn pods_wait_for_a_silent_seed_and_name_it() {
        let all = addresses::<4>();
        let silent = UdpSocket::bind(all[3]).unwrap();
        let (progress, mut waiting) = watch::channel(String::new());
        let configs = [0, 1, 2].map(|pod| config(pod, &all).tell_waiting(progress.clone()));
        let first = tokio::spawn(join_all(configs.map(start)));
        let names_it = |text: &String| text.contains(&format!("don't answer: {}.", all[3]));
        soon(waiting.wait_for(names_it)).await.unwrap();
        assert!(!first.is_finished());

        drop(silent);
        let last = start(config(3, &all)).await;
        let _first = first.await.unwrap();
        until(|| members(&last) == 4).await;
    }

    #[tokio::test]
    async fn a_pod_with_the_wrong_secret_says_that_it_is_refused() {
        let all = addresses::<4>();
        let _pods = join_all([0, 1, 2].map(|pod| start(config(pod, &all[..3])))).await;
        let identity = Identity::dev(&cluster_id(), &id("p3"), "another secret").unwrap();
        let (progress, mut waiting) = watch::channel(String::new());
        let config = config(3, &all).identity(identity).tell_waiting(progress);
        let joining = tokio::spawn(Cluster::join_or_bootstrap(config));
        let text = soon(waiting.wait_for(|text| text.contains("don't answer"))).await;
        let text = text.unwrap().clone();
        assert!(text.contains("certificate"), "{text}");
        assert!(!joining.is_finished());
    }

    #[tokio::test]
    async fn a_store_that_restarts_in_its_process_loads_before_it_joins() {
        let all = addresses::<3>();
        let pods = join_all([0, 1, 2].map(|pod| start(config(pod, &all)))).await;
        let (first, last) = (&pods[0], &pods[2]);
        last.store.update(&HITS, |it| it.add(1)).unwrap();
        last.dd.stop().await.unwrap();
        until(|| members(first) == 2).await;

        let folder = tempfile::tempdir().unwrap();
        let store = last.dd.start(&last.cluster, StoreConfig::local()).await;
        let store = store.unwrap();
        assert!(store.update(&HITS, |it| it.add(1)).is_err());
        soon(store.ready()).await.unwrap();
        assert_eq!(store.read(&HITS, |it| it.value()), Ok(1));
        until(|| members(first) == 3).await;

        // A data directory can also be added after the join.
        last.dd.stop().await.unwrap();
        let cluster = last.cluster.clone().data(folder.path()).unwrap();
        let refused = last.dd.start(&cluster, StoreConfig::local()).await;
        assert!(refused.unwrap_err().to_string().contains("autoscale"));
    }
}
