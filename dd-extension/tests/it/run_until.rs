//! `run_until` stops the store, whenever the signal comes and however the service ends.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{
    Cluster, ClusterConfig, DistributedData, Durability, Error, Key, MemberState, StartError,
    StopError, Stopping, Store, StoreConfig,
};
use dd_testkit::{Hub, HubFaults};
use futures::FutureExt;
use futures::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::links::{NAMES, over, start_with};
use crate::node::{Node, soon, until};
use crate::warnings::Warnings;

const HITS: Key<PnCounter> = Key::new("hits");
const SECOND: Duration = Duration::from_secs(1);

/// Three members, which the pod `d` joins.
struct Scene {
    hub: Hub,
    members: Vec<Node>,
    dd: DistributedData,
    signal: Notify,
}

fn config(hub: &Hub, name: &str) -> ClusterConfig {
    over(hub, name, "host")
}

impl Scene {
    async fn new() -> Self {
        let (hub, members) = start_with(HubFaults::default()).await;
        Self {
            hub,
            members,
            dd: DistributedData::new(),
            signal: Notify::new(),
        }
    }

    async fn run(
        &self,
        service: impl AsyncFnOnce(Cluster, Store, Stopping) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (cluster, settings) = (config(&self.hub, "d"), StoreConfig::default());
        let shutdown = self.signal.notified();
        soon(self.dd.run_until(shutdown, cluster, settings, service)).await
    }

    /// Waits until `a` knows that the pod has left, and checks that it has the pod's `hits`.
    async fn assert_left_with(&self, hits: i128) {
        let a = &self.members[0];
        until(|| has_left(&a.cluster, "d")).await;
        assert_eq!(a.store.read(&HITS, |it| it.value()), Ok(hits));
        assert!(!self.dd.is_started());
    }

    /// Checks that the pod has stopped, and that no member counts it.
    async fn assert_no_member(&self) {
        sleep(SECOND).await;
        for member in &self.members {
            let members = member.cluster.members().into_iter();
            let counted = Vec::from_iter(members.filter(|it| it.state.is_member()));
            assert_eq!(counted.len(), NAMES.len(), "{counted:?}");
        }
        assert!(!self.dd.is_started());
    }
}

fn has_left(cluster: &Cluster, name: &str) -> bool {
    let mut members = cluster.members().into_iter();
    members.any(|it| it.node.as_str() == name && it.state == MemberState::Left)
}

async fn add_hit(store: &Store) -> Result<(), Error> {
    store.ready().await?;
    Ok(store.update(&HITS, |it| it.add(1))?)
}

#[tokio::test(start_paused = true)]
async fn a_signal_during_the_search_leaves_no_member_behind() {
    let hub = Hub::new(HubFaults::default());
    let of_three = |name| config(&hub, name);
    let first = tokio::spawn(Cluster::join_or_bootstrap(of_three("a")));
    let dd = DistributedData::new();
    let service = async |_, _, _| Err(Error::other("the service must not run"));
    let settings = StoreConfig::default();
    let run = dd.run_until(sleep(3 * SECOND), of_three("d"), settings, service);
    soon(run).await.unwrap();

    let others = ["b", "c"].map(|name| Cluster::join_or_bootstrap(of_three(name)));
    let _others = soon(try_join_all(others)).await.unwrap();
    let members = first.await.unwrap().unwrap().members();
    let names = Vec::from_iter(members.iter().map(|it| it.node.as_str()));
    assert_eq!(names, NAMES);
}

#[tokio::test(start_paused = true)]
async fn a_signal_before_readiness_drops_the_service() {
    let scene = Scene::new().await;
    let began = Instant::now();
    let service = async |_, store: Store, _| {
        assert!(!store.is_ready());
        scene.signal.notify_one();
        pending().await
    };
    scene.run(service).await.unwrap();
    assert!(began.elapsed() < StoreConfig::default().stop_timeout);
    scene.assert_no_member().await;
}

#[tokio::test(start_paused = true)]
async fn a_serving_node_finishes_its_requests_first() {
    let scene = Scene::new().await;
    let service = async |_, store: Store, mut stopping: Stopping| {
        add_hit(&store).await?;
        let task = tokio::spawn(stopping.clone());
        assert!(timeout(SECOND, &mut stopping).await.is_err());
        scene.signal.notify_one();
        (&mut stopping).await;
        // It stays complete, and so is a later clone.
        (&mut stopping).await;
        stopping.clone().await;
        task.await.unwrap();
        sleep(SECOND).await;
        add_hit(&store).await
    };
    scene.run(service).await.unwrap();
    scene.assert_left_with(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_never_returns_is_dropped() {
    let warnings = Warnings::containing("did not return in time");
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let scene = Scene::new().await;
    let service = async |_, store: Store, _| {
        add_hit(&store).await?;
        scene.signal.notify_one();
        pending().await
    };
    scene.run(service).await.unwrap();
    scene.assert_left_with(1).await;
    assert_eq!(warnings.0.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_store_stops_after_an_error_of_the_service() {
    let scene = Scene::new().await;
    let service = async |_, store: Store, _| {
        add_hit(&store).await?;
        Err(Error::other("the port is taken"))
    };
    let error = scene.run(service).await.unwrap_err();
    assert_eq!(error.to_string(), "the port is taken");
    scene.assert_left_with(1).await;
}

#[tokio::test(start_paused = true)]
async fn the_store_stops_after_a_panic() {
    let scene = Scene::new().await;
    let service = async |_, store: Store, _| {
        add_hit(&store).await?;
        std::panic::resume_unwind(Box::new("a bug"))
    };
    let panic = AssertUnwindSafe(scene.run(service)).catch_unwind().await;
    assert_eq!(panic.unwrap_err().downcast_ref(), Some(&"a bug"));
    scene.assert_left_with(1).await;
}

#[tokio::test(start_paused = true)]
async fn the_store_stops_if_the_call_is_cancelled() {
    let scene = Scene::new().await;
    let service = async |_, store: Store, _| {
        add_hit(&store).await?;
        pending().await
    };
    assert!(timeout(5 * SECOND, scene.run(service)).await.is_err());
    scene.assert_left_with(1).await;
}

#[tokio::test(start_paused = true)]
async fn another_stop_ends_the_service() {
    let scene = Scene::new().await;
    let service = async |_, store: Store, stopping: Stopping| {
        add_hit(&store).await?;
        scene.dd.stop().await?;
        stopping.await;
        Ok(())
    };
    scene.run(service).await.unwrap();
    scene.assert_left_with(1).await;
}

#[tokio::test(start_paused = true)]
async fn an_error_of_the_service_does_not_hide_lost_writes() {
    let warnings = Warnings::containing("the port is taken");
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let scene = Scene::new().await;
    let service = async |_, store: Store, _| {
        store.ready().await?;
        scene.hub.set_cut_off("d@host", true);
        add_hit(&store).await?;
        Err(Error::other("the port is taken"))
    };
    let error = scene.run(service).await.unwrap_err();
    assert_eq!(error.downcast_ref(), Some(&StopError::TimedOut));
    assert_eq!(warnings.0.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_store_does_not_start_leaves_no_member_behind() {
    let scene = Scene::new().await;
    let mut settings = StoreConfig::default();
    settings.durability = Durability::Acknowledged;
    let service = async |_, _, _| Err(Error::other("the service must not run"));
    let cluster = config(&scene.hub, "d");
    let run = scene.dd.run_until(pending(), cluster, settings, service);
    let error = soon(run).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(StartError::Config(_))));
    scene.assert_no_member().await;
}

#[tokio::test(start_paused = true)]
async fn the_call_can_be_spawned() {
    static DD: DistributedData = DistributedData::new();
    let scene = Scene::new().await;
    let (cluster, settings) = (config(&scene.hub, "d"), StoreConfig::default());
    let service = async |_, store: Store, _| add_hit(&store).await;
    let task = tokio::spawn(DD.run_until(pending(), cluster, settings, service));
    soon(task).await.unwrap().unwrap();
    scene.assert_left_with(1).await;
}
