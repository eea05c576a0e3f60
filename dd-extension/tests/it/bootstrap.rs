//! When new nodes bootstrap a cluster, over real QUIC on localhost and on a link.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, SystemTime};

use dd_extension::{Cluster, ClusterConfig, Identity, MemberState, StoreConfig};
use dd_testkit::{Hub, HubFaults, Relay, free_address};
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::joining;
use crate::links::over;
use crate::node::{Node, cluster_id, id, soon, until};

const MINUTE: Duration = Duration::from_secs(60);

fn addresses<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| free_address().unwrap())
}

fn config(pod: usize, all: &[SocketAddr]) -> ClusterConfig {
    let config = joining::config(&format!("p{pod}"), all[pod], all);
    config.nodes(3)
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

/// Starts `names` of three nodes, and returns how long they take to bootstrap, if they do so within
/// five minutes.
async fn bootstrap_time(names: &[&str], until: SystemTime) -> Option<Duration> {
    let (hub, began) = (Hub::new(HubFaults::default()), Instant::now());
    let configs = names.iter().map(|name| over(&hub, name, "host"));
    let joins = configs.map(|it| Cluster::join_or_bootstrap(it.bootstrap_until(until)));
    for cluster in timeout(5 * MINUTE, join_all(joins)).await.ok()? {
        assert_eq!(cluster.unwrap().members().len(), names.len());
    }
    Some(began.elapsed())
}

/// Returns the time that the nodes see, which follows the paused clock.
fn now() -> SystemTime {
    dd_host::follow_paused_clock();
    dd_host::now()
}

#[tokio::test(start_paused = true)]
async fn a_majority_bootstraps_without_a_silent_seed_in_the_hour_before_the_given_time() {
    let took = bootstrap_time(&["a", "b"], now() + 59 * MINUTE).await;
    assert!((10..15).contains(&took.unwrap().as_secs()), "{took:?}");
    assert_eq!(bootstrap_time(&["a"], now() + 59 * MINUTE).await, None);
}

#[tokio::test(start_paused = true)]
async fn the_given_time_has_no_effect_once_it_has_passed() {
    assert_eq!(bootstrap_time(&["a", "b"], now() - MINUTE).await, None);
    let ends_during_the_wait = now() + MINUTE / 12;
    assert_eq!(
        bootstrap_time(&["a", "b"], ends_during_the_wait).await,
        None
    );
}

#[tokio::test(start_paused = true)]
async fn the_given_time_has_no_effect_until_its_hour_begins() {
    let took = bootstrap_time(&["a", "b"], now() + 62 * MINUTE).await;
    assert!((125..135).contains(&took.unwrap().as_secs()), "{took:?}");
}

mod slow {
    use super::*;

    /// Starts three nodes with disks, whose seeds have the first at `outside`. `adjust` changes the
    /// settings of that one, which is the node that has to bootstrap.
    async fn start_behind_nat(
        all: [SocketAddr; 3],
        outside: SocketAddr,
        adjust: impl FnOnce(ClusterConfig) -> ClusterConfig,
    ) {
        let folder = tempfile::tempdir().unwrap();
        let [first, second, third] = [0, 1, 2].map(|pod| {
            let name = format!("p{pod}");
            let config = joining::config(&name, all[pod], &[outside, all[1], all[2]]);
            config.data(folder.path().join(name))
        });
        let pods = join_all([adjust(first), second, third].map(start)).await;
        until(|| pods.iter().all(|pod| members(pod) == 3)).await;
    }

    #[tokio::test]
    async fn a_node_that_cannot_dial_its_advertised_address_knows_that_seed_as_its_own() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let outside = silent.local_addr().unwrap();
        start_behind_nat(addresses(), outside, |it| it.advertise(outside.to_string())).await;
    }

    #[tokio::test]
    async fn a_node_that_answers_its_own_dial_knows_that_seed_as_its_own() {
        let (all, relay) = (addresses(), Relay::new(3).unwrap());
        relay.lead_to(all[0]);
        for (dialler, address) in all.into_iter().enumerate() {
            relay.carry_from(dialler, address);
        }
        start_behind_nat(all, relay.address, |it| it).await;
    }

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
}
