//! Changing the seeds of a running node, and seeds that omit a node.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Cluster, JoinError, Key, StoreConfig};
use dd_testkit::{Hub, HubFaults, MemoryNetwork};
use tokio::time::{sleep, timeout};

use crate::links::{attach, over, start_with};
use crate::members::{state, swim};
use crate::node::{Node, problems_of, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_single_node_only_admits_a_node_once_its_seeds_lead_there() {
    let hub = Hub::new(HubFaults::default());
    let a = Cluster::join_or_bootstrap(attach(&hub, "a").nodes(1)).await;
    let a = Node::start(a.unwrap(), StoreConfig::default()).await;
    a.store.update(&HITS, |it| it.add(1)).unwrap();

    let b = || attach(&hub, "b").nodes(1).seed("a@host");
    let error = soon(Cluster::join(b())).await.unwrap_err().to_string();
    assert!(error.contains("Cluster::set_seeds"), "{error}");
    let mut waiting = Box::pin(Cluster::join_or_bootstrap(b()));
    assert!(timeout(MINUTE, &mut waiting).await.is_err());
    assert_eq!(state(&a, "b"), None);

    a.cluster.set_seeds(["a@host", "b@host"]).unwrap();
    let b = Node::start(soon(waiting).await.unwrap(), StoreConfig::default()).await;
    assert_eq!(b.store.read(&HITS, |it| it.value()), Ok(1));

    // The next store of this process uses the new seeds, and so finds the data.
    a.dd.stop().await.unwrap();
    let store = soon(a.dd.start(&a.cluster, StoreConfig::default())).await;
    let store = store.unwrap();
    soon(store.ready()).await.unwrap();
    assert_eq!(store.read(&HITS, |it| it.value()), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn unusable_seeds_are_refused() {
    let hub = Hub::new(HubFaults::default());
    let a = Cluster::bootstrap(attach(&hub, "a")).await.unwrap();
    let error = a.set_seeds(["b@host", "not an address"]).unwrap_err();
    assert!(matches!(error, JoinError::Seed(_)), "{error}");

    let listed = Cluster::join(attach(&hub, "b").peer("c", "c@host")).await;
    for cluster in [listed.unwrap(), swim(&MemoryNetwork::new(), "a", 1, None)] {
        let error = cluster.set_seeds(["a"]).unwrap_err();
        assert!(matches!(error, JoinError::SeedsNotUsed), "{error}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_disk_reports_that_its_seeds_omit_it() {
        let (hub, members) = start_with(HubFaults::default()).await;
        let d = soon(Cluster::join_or_bootstrap(over(&hub, "d", "host"))).await;
        let d = Node::start(d.unwrap(), StoreConfig::default()).await;
        let problems = |node: &Node| problems_of(&node.store, "not_in_seeds").len();
        // DNS may take this long to list a new pod.
        sleep(MINUTE / 2).await;
        assert_eq!(problems(&d), 0);
        sleep(MINUTE).await;
        assert_eq!((problems(&d), problems(&members[0])), (1, 0));

        let seeds = ["a", "b", "c", "d"].map(|name| format!("{name}@host"));
        d.cluster.set_seeds(seeds).unwrap();
        until(|| problems(&d) == 0).await;
        // A node that has a seed of its own stays a member.
        d.dd.stop().await.unwrap();
        sleep(MINUTE / 6).await;
        assert!(state(&members[0], "d").unwrap().is_member());
    }
}
