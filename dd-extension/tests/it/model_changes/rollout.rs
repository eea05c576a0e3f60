//! Deploys a series of releases on a busy cluster, and compares each node's reads with a model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dd_extension::disk::Durability;
use dd_extension::{Consistency, Error, Store, StoreConfig};
use dd_testkit::TestCluster;
use tokio::time::sleep;

use super::Release;

const NODES: [&str; 3] = ["a", "b", "c"];
/// How many nodes run the next release in each stage: a deploy, a rollback and another deploy.
const STAGES: [usize; 5] = [1, 3, 2, 0, 3];
/// Number of IDs with old data that a round writes, deletes or only reads.
const IDS_PER_ROUND: u32 = 8;

/// What the store should hold.
#[derive(Clone, Default)]
struct Model {
    numbers: BTreeMap<u32, Option<u32>>,
    extras: BTreeSet<u32>,
}

struct Rollout<'a> {
    cluster: TestCluster<StoreConfig>,
    releases: &'a [Release],
    /// The index of each node's release.
    running: [usize; 3],
    model: Model,
    last_number: u32,
    /// The first ID that no round has used.
    next_id: u32,
}

/// Fails if a call fails, or a node reads something else than it should.
pub(super) async fn run(releases: &[Release]) -> Result<(), Error> {
    let folder = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::default();
    config.durability = Durability::Acknowledged;
    let mut rollout = Rollout {
        cluster: TestCluster::realistic(config).data(&folder).start().await,
        releases,
        running: [0; 3],
        model: Model::default(),
        last_number: 0,
        next_id: IDS_PER_ROUND,
    };
    rollout.cluster.converged().await;
    let rounds = 2 * STAGES.len() * (releases.len() - 1);
    for id in 0..(1 + rounds as u32) * IDS_PER_ROUND {
        rollout.write(0, id)?;
    }
    for previous in 0..releases.len() - 1 {
        for upgraded in STAGES {
            for node in 0..NODES.len() {
                rollout
                    .deploy(node, previous + usize::from(node < upgraded))
                    .await;
            }
            rollout.round(0, 2).await?;
            rollout.round(2, 0).await?;
        }
    }
    Ok(())
}

impl Rollout<'_> {
    async fn deploy(&mut self, node: usize, release: usize) {
        if std::mem::replace(&mut self.running[node], release) != release {
            self.cluster.restart(NODES[node]).await;
            self.cluster.converged().await;
        }
    }

    /// Writes and deletes on the node `busy`, and then on the node `lagging`, which has missed that.
    async fn round(&mut self, busy: usize, lagging: usize) -> Result<(), Error> {
        let ids_from = |first| std::array::from_fn(|n| first + n as u32);
        let [
            changed,
            deleted,
            extended,
            contested,
            revived,
            late,
            dropped,
        ] = ids_from(self.next_id);
        // The other node wrote these in the previous round, perhaps with another release.
        let [theirs, recreated, extended_before, ..] = ids_from(self.next_id - IDS_PER_ROUND);
        self.next_id += IDS_PER_ROUND;

        let stale = self.model.clone();
        self.cluster.isolate(NODES[lagging]);
        for id in [changed, contested, recreated, extended_before] {
            self.write(busy, id)?;
        }
        for id in [deleted, revived, theirs] {
            self.delete(busy, id)?;
        }
        let (store, release) = self.node(busy);
        if let Some(add_extra) = release.add_extra {
            add_extra(&store, extended)?;
            self.model.extras.insert(extended);
        }
        store.confirmed(Consistency::majority()).await.unwrap();
        sleep(Duration::from_millis(500)).await;

        self.check(lagging, &stale)?;
        for id in [contested, revived, late] {
            self.write(lagging, id)?;
        }
        self.delete(lagging, dropped)?;
        self.cluster.heal();
        self.cluster.converged().await;
        (0..NODES.len()).try_for_each(|node| self.check(node, &self.model))
    }

    fn node(&self, node: usize) -> (Store, Release) {
        (
            self.cluster.store(NODES[node]),
            self.releases[self.running[node]],
        )
    }

    fn write(&mut self, node: usize, id: u32) -> Result<(), Error> {
        let (store, release) = self.node(node);
        self.last_number += 1;
        self.model.numbers.insert(id, Some(self.last_number));
        (release.write)(&store, id, self.last_number)
    }

    fn delete(&mut self, node: usize, id: u32) -> Result<(), Error> {
        let (store, release) = self.node(node);
        self.model.numbers.insert(id, None);
        (release.delete)(&store, id)
    }

    fn check(&self, node: usize, model: &Model) -> Result<(), Error> {
        let (store, release) = self.node(node);
        let failure = |what| Error::other(format!("node {node} of {:?} {what}", self.running));
        for (&id, &expected) in model.numbers.range(..self.next_id) {
            let read = (release.read)(&store, id)?;
            if read != expected {
                return Err(failure(format!("reads {id} as {read:?}, not {expected:?}")));
            }
            if let Some(has_extra) = release.has_extra
                && has_extra(&store, id)? != model.extras.contains(&id)
            {
                return Err(failure(format!("has the wrong extra data for {id}")));
            }
        }
        Ok(())
    }
}
