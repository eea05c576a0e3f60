//! Keys that show whether a mistake has lost or rolled back data, whichever workloads run.
//!
//! Comparing events is not enough for that, because a wrong seal marks lost events as seen.

use std::collections::BTreeMap;
use std::time::Duration;

use dd_store::types::LwwRegister;
use dd_store::{Key, Store};
use tokio::time::timeout;

use crate::process::Process;
use crate::world::World;

/// Time in which a healthy disk commits.
const SAVE_TIME: Duration = Duration::from_secs(1);

const LOST: &str = "a key that was on a member's disk was lost";
const RESURRECTED: &str = "a deleted key came back";

pub(crate) const CHECKS: &[&str] = &[LOST, RESURRECTED];

/// Whether each canary must exist. Only changes that have reached a disk are listed.
#[derive(Default)]
pub(crate) struct Canaries(BTreeMap<u64, bool>);

impl Canaries {
    /// Writes the new canary `id` on `process`, unless that is starting or out of memory.
    pub(crate) async fn add(&mut self, process: &Process, id: u64) {
        let value = format!("{id:0100}");
        let set = |store: &Store| store.update(&key(id), |it| it.set(value.as_str())).is_ok();
        if save(process, set).await {
            self.0.insert(id, true);
        }
    }

    /// Deletes one of the canaries on `process`.
    pub(crate) async fn delete_one(&mut self, process: &Process) {
        let Some((&id, _)) = self.0.iter().find(|(_, exists)| **exists) else {
            return;
        };
        self.0.remove(&id);
        if save(process, |store| store.delete(&key(id)) == Ok(true)).await {
            self.0.insert(id, false);
        }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Checks the canaries on `node`.
    pub(crate) fn check(&self, world: &World, node: usize) {
        let process = world.process(node).or(world.stray(node));
        let store = process.as_ref().and_then(|process| process.store());
        for (id, must_exist) in &self.0 {
            let exists = store.and_then(|store| Some(store.get(&key(*id)).ok()?.exists()));
            let failure = if *must_exist { LOST } else { RESURRECTED };
            world.expect(exists == Some(*must_exist), failure, (node, id, exists));
        }
    }
}

fn key(id: u64) -> Key<LwwRegister<String>> {
    Key::of(format!("m:canary:{id}"))
}

/// Returns `true` if `change` succeeded on `process`, and has reached its disk.
async fn save(process: &Process, change: impl FnOnce(&Store) -> bool) -> bool {
    let Some(store) = process.store().filter(|store| store.is_ready()) else {
        return false;
    };
    let saved = process.run(async {
        let has_changed = change(store);
        // Commit in any case, because this node may now have the only copy of a wiped node's writes.
        store.persisted().await.is_ok() && has_changed
    });
    timeout(SAVE_TIME, saved).await == Ok(true)
}
