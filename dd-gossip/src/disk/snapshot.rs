//! Point-in-time snapshots of a replica, for writing to disk.

use std::collections::VecDeque;

use crdt_core::codec::Writer;
use crdt_core::kernel::NextPart;
use crdt_core::{Context, Name, ReplicaId, VersionVector};

use crate::disk::record::Record;
use crate::keyspace::snapshot::Snapshot;
use crate::sync::missing_events::MissingEvents;

/// Approximate size in bytes of one part of a snapshot file.
const PART_SIZE: usize = 1024 * 1024;
/// Approximate size in bytes of one delta (`Unit`) of a commit.
const UNIT_SIZE: usize = 48 * 1024;

/// A replica's complete state at one point in time. Taking one is O(1).
#[derive(Clone, Debug)]
pub struct DiskSnapshot {
    pub(crate) snapshot: Snapshot,
    pub(crate) fingerprint: u128,
    pub(crate) rewrite_epoch: RewriteEpoch,
    /// Whether the snapshot has everything that the node ever acknowledged.
    pub(crate) votes: bool,
    /// The key and writer of each write that another node overwrote before it reached the disk.
    pub(crate) replaced: Vec<(Name, ReplicaId)>,
}

/// Identifies a process, and counts the changes to its state that can't be appended as a commit and
/// so require a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RewriteEpoch {
    pub(crate) nonce: u64,
    pub(crate) count: u64,
}

/// Describes the state that is persisted in a file.
#[derive(Clone, Debug, Default)]
pub struct PersistedState {
    /// The persisted events.
    pub(crate) context: Context,
    /// The garbage collection floor: for each origin, the newest event whose tombstone was
    /// collected.
    pub(crate) floor: VersionVector,
    /// The process that wrote the file, if it is still running.
    pub(crate) rewrite_epoch: Option<RewriteEpoch>,
}

impl PersistedState {
    /// Returns the events that are on disk.
    pub fn context(&self) -> &Context {
        &self.context
    }
}

impl DiskSnapshot {
    /// Returns the events in the snapshot.
    pub fn context(&self) -> &Context {
        self.snapshot.store.context()
    }

    /// Marks the snapshot as having everything that the node ever acknowledged. A process that
    /// resumes from it can vote in majority reads immediately.
    #[must_use]
    pub fn with_vote(self) -> Self {
        Self {
            votes: true,
            ..self
        }
    }

    pub(crate) fn kept(&self) -> PersistedState {
        PersistedState {
            context: self.context().clone(),
            floor: self.snapshot.store.floor().clone(),
            rewrite_epoch: Some(self.rewrite_epoch),
        }
    }

    /// Returns whether appending a commit can bring the file described by `kept` up to date.
    pub(crate) fn follows(&self, kept: &PersistedState) -> bool {
        kept.rewrite_epoch == Some(self.rewrite_epoch)
    }

    /// Passes each record of a full snapshot to `write`.
    pub(crate) fn base<E>(
        &self,
        write: &mut dyn FnMut(&Record<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let store = &self.snapshot.store;
        write(&Record::Begin {
            context: store.context().clone(),
            floor: store.floor().clone(),
        })?;
        let mut next = Some(NextPart::default());
        while let Some(part) = next {
            let mut w = Writer::new();
            next = store.encode_part(&part, PART_SIZE, &mut w);
            write(&Record::Part(&w.finish()))?;
        }
        self.end(write)
    }

    /// Passes to `write` each record of a commit that holds the events missing from `kept`.
    pub(crate) fn since<E>(
        &self,
        kept: &Context,
        write: &mut dyn FnMut(&Record<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let atomic_groups = self.snapshot.store.atomic_groups_missing_from(kept);
        let atomic_groups: VecDeque<_> = atomic_groups.cloned().collect();
        let mut walk = MissingEvents::for_newest(atomic_groups, &self.snapshot.store, kept);
        while let Some(unit) = walk.pieces(&self.snapshot, kept, UNIT_SIZE) {
            if !unit.is_empty() {
                let mut w = Writer::with_room(unit.weight());
                unit.encode(&mut w);
                write(&Record::Unit(&w.finish()))?;
            }
        }
        self.end(write)
    }

    fn end<E>(&self, write: &mut dyn FnMut(&Record<'_>) -> Result<(), E>) -> Result<(), E> {
        let store = &self.snapshot.store;
        write(&Record::Commit {
            context: store.context().clone(),
            floor: store.floor().clone(),
            fingerprint: self.fingerprint,
        })?;
        if self.votes {
            write(&Record::Vote)?;
        }
        Ok(())
    }
}
