//! Moves a list into a document from a `Joined` value, in which a service can also keep it whole.

use dd_extension::documents::Documents;
use dd_extension::types::{Causal, Joined, Lattice, Payload, ReplicaId};
use dd_extension::{Error, Key, Store};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Tasks;

pub(crate) const JOINED_TASKS: Key<Joined<WholeList>> = Key::new("tasks");

/// The replica ID of all servers. They can share it because they only merge and never write.
pub(crate) const READER: ReplicaId = ReplicaId::new(0, 0);

/// Merges the `Joined` list into the document `name`, and again whenever an older node changes it.
pub(crate) async fn import(
    store: &Store,
    lists: &Documents<Tasks>,
    name: &'static str,
) -> Result<(), Error> {
    store.ready().await?;
    let mut changes = store.subscribe(&JOINED_TASKS)?;
    while let Some(change) = changes.next().await {
        let saved = change.after().get()?.0.save();
        if let Err(error) = lists.merge(name, &saved).await {
            // The next change or start tries again, and so does each device that has the edits.
            eprintln!("failed to import {name}: {error}");
        }
    }
    Ok(())
}

/// Wraps the list as a single store value. Each change replicates the whole list, and nodes combine
/// lists with `Causal::merge`.
#[derive(Serialize, Deserialize)]
pub(crate) struct WholeList(
    #[serde(serialize_with = "save", deserialize_with = "load")] pub(crate) Causal<Tasks>,
);

impl Payload for WholeList {}

impl Lattice for WholeList {
    const NAME: &'static str = "tasks";

    fn join(&mut self, other: Self) {
        // The merge fails if two clients wrote under the same replica ID and synced with different
        // nodes. Pick one list deterministically, so that all nodes converge. Clients resend the
        // missing edits on their next sync.
        if self.0.merge(&other.0).is_err() && other.0.encode() > self.0.encode() {
            *self = other;
        }
    }
}

impl Default for WholeList {
    fn default() -> Self {
        Self(Causal::new(READER))
    }
}

fn save<S: Serializer>(list: &Causal<Tasks>, to: S) -> Result<S::Ok, S::Error> {
    list.encode().serialize(to)
}

fn load<'de, D: Deserializer<'de>>(from: D) -> Result<Causal<Tasks>, D::Error> {
    Causal::load(&Vec::deserialize(from)?, READER).map_err(D::Error::custom)
}
