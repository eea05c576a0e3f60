//! Regions through the public API.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Agreement, Cluster, Key, MemberState, StoreConfig, Swim, SwimTiming};
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::members::state;
use crate::node::{Node, agree, cluster_id, id, until};

const HITS: Key<PnCounter> = Key::new("hits");

/// Returns the region of node `name`: east if it sorts before `m`, otherwise west.
fn region(name: &str) -> &'static str {
    if name < "m" { "east" } else { "west" }
}

/// Starts two regions with two nodes each.
async fn two_regions(network: &MemoryNetwork) -> [Node; 4] {
    let start = |name: &'static str| async move {
        let mut transport = Box::new(network.transport(id(name)));
        let founds = name == "a";
        if !founds {
            dd_extension::Transport::seed(transport.as_mut(), "a").unwrap();
        }
        let (timing, random) = (SwimTiming::default(), name.bytes().map(u64::from).sum());
        let swim = Swim::new(id(name), name.to_owned(), 1, founds, timing, random);
        let swim = Box::new(swim.in_region(region(name).parse().ok()));
        let cluster = Cluster::with_membership(cluster_id(), id(name), transport, swim);
        Node::start(cluster, StoreConfig::wan()).await
    };
    let all = [
        start("a").await,
        start("b").await,
        start("x").await,
        start("y").await,
    ];
    until(|| all.iter().all(has_measured)).await;
    all
}

/// Returns true if `node` sees both members of the other region up and has measured its lag.
fn has_measured(node: &Node) -> bool {
    let status = node.store.status().unwrap();
    let regions = status.regions.first();
    regions.is_some_and(|other| other.up == 2 && other.lag.is_some())
}

fn agreement(node: &Node) -> Agreement {
    node.store.status().unwrap().agreement()
}

/// A region ceases to exist when all its members have been removed.
#[tokio::test(start_paused = true)]
async fn a_region_whose_members_were_removed_has_no_lag() {
    let network = MemoryNetwork::new();
    let [a, b, x, y] = two_regions(&network).await;
    drop((x, y));
    until(|| ["x", "y"].map(|name| state(&a, name)) == [Some(MemberState::Down); 2]).await;
    assert_eq!(a.store.status().unwrap().regions.len(), 1);
    for name in ["x", "y"] {
        a.cluster.remove(&id(name)).unwrap();
    }
    until(|| b.store.status().unwrap().regions.is_empty()).await;
    assert!(a.store.status().unwrap().regions.is_empty());
    assert_eq!(agreement(&a), Agreement::Equal);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn remote_region_that_keeps_up_is_not_reported_as_behind() {
        let network = MemoryNetwork::new();
        let all = two_regions(&network).await;
        let status = all[0].store.status().unwrap();
        assert_eq!(status.regions.len(), 1);
        assert_eq!(status.regions[0].region.as_str(), "west");
        assert_eq!((status.regions[0].members, status.regions[0].up), (2, 2));
        let is_gateway = |node: &Node| node.store.status().unwrap().regions[0].source.is_some();
        until(|| is_gateway(&all[0]) != is_gateway(&all[1])).await;

        let mut max = 0;
        for _ in 0..200 {
            all[0].store.update(&HITS, |hits| hits.add(1)).unwrap();
            sleep(Duration::from_millis(100)).await;
            let status = all[0].store.status().unwrap();
            for peer in &status.replica.peers {
                let is_far = region(peer.node.as_str()) == "west";
                max = max.max(if is_far { peer.unconfirmed } else { 0 });
                let lacking = status.lacking(peer);
                assert!(
                    lacking == Some(0) || is_far && lacking.is_none(),
                    "{peer:?}"
                );
            }
            assert_eq!(agreement(&all[0]), Agreement::Equal);
            let data = serde_json::to_value(&status).unwrap();
            let members = data["members"].as_array().unwrap();
            assert!(members.iter().all(|member| member["behind"] == 0));
        }
        assert!(max > 10, "contexts are compared rarely: {max}");
        let [a, b, x, y] = &all;
        assert!(agree(&[a, b, x, y]));
    }

    #[tokio::test(start_paused = true)]
    async fn partitioned_region_reports_lag_and_missing_events() {
        let network = MemoryNetwork::new();
        let all = two_regions(&network).await;
        let pairs = [("a", "x"), ("a", "y"), ("b", "x"), ("b", "y")];
        for (near, far) in pairs {
            network.cut(&id(near), &id(far));
        }
        until(|| state(&all[0], "x") == Some(MemberState::Down)).await;
        sleep(Duration::from_secs(600)).await;
        all[0].store.update(&HITS, |hits| hits.add(1)).unwrap();
        let status = all[0].store.status().unwrap();
        let west = &status.regions[0];
        assert_eq!((west.members, west.up), (2, 0));
        assert!(west.lag.unwrap() > Duration::from_secs(550), "{west:?}");
        assert_eq!(agreement(&all[0]), Agreement::Behind);
        let x = status
            .replica
            .peers
            .iter()
            .find(|peer| peer.node == id("x"));
        assert!(status.lacking(x.unwrap()) >= Some(1));
        for (near, far) in pairs {
            network.heal(&id(near), &id(far));
        }
        let [a, b, x, y] = &all;
        until(|| agree(&[a, b, x, y]) && all.iter().all(has_measured)).await;
        let lag = || all[0].store.status().unwrap().regions[0].lag.unwrap();
        until(|| lag() < Duration::from_secs(1)).await;
    }
}
