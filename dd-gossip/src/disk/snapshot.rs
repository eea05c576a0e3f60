//! The state of a replica at one moment, to be written.

use std::collections::VecDeque;

use crdt_core::codec::Writer;
use crdt_core::kernel::NextPart;
use crdt_core::{Context, Name, ReplicaId, VersionVector};

use crate::disk::record::Record;
use crate::keyspace::snapshot::Snapshot;
use crate::sync::missing_events::MissingEvents;

/// About how many bytes a part of a base has.
const PART: usize = 1024 * 1024;
/// About how many bytes a unit of a commit has.
const UNIT: usize = 48 * 1024;

/// Everything that a replica holds at one moment. O(1) to take.
#[derive(Clone, Debug)]
pub struct DiskSnapshot {
    pub(crate) snapshot: Snapshot,
    pub(crate) fingerprint: u128,
    pub(crate) leaps: Leaps,
    /// It has everything that the node ever acknowledged.
    pub(crate) votes: bool,
    /// Keys that a replica wrote, and another node after it, before the disk had the first write.
    pub(crate) replaced: Vec<(Name, ReplicaId)>,
}

/// The process, and how often its state changed in a way that a commit can't express.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leaps {
    pub(crate) nonce: u64,
    pub(crate) count: u64,
}

/// The state that a file has.
#[derive(Clone, Debug, Default)]
pub struct Kept {
    /// The events.
    pub(crate) context: Context,
    /// The collected tombstones.
    pub(crate) floor: VersionVector,
    /// The process that wrote it, if it runs.
    pub(crate) leaps: Option<Leaps>,
}

impl Kept {
    /// The events that are on disk.
    pub fn context(&self) -> &Context {
        &self.context
    }
}

impl DiskSnapshot {
    /// The events of the snapshot.
    pub fn context(&self) -> &Context {
        self.snapshot.store.context()
    }

    /// Says that the snapshot has everything that the node ever acknowledged: a process that goes on with it has its vote in
    /// majority reads at once.
    #[must_use]
    pub fn with_vote(self) -> Self {
        Self {
            votes: true,
            ..self
        }
    }

    pub(crate) fn kept(&self) -> Kept {
        Kept {
            context: self.context().clone(),
            floor: self.snapshot.store.floor().clone(),
            leaps: Some(self.leaps),
        }
    }

    /// Returns true if a commit can bring a file up to date.
    pub(crate) fn follows(&self, kept: &Kept) -> bool {
        kept.leaps == Some(self.leaps)
    }

    /// Gives the records of a base to `write`, one by one.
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
            next = store.encode_part(&part, PART, &mut w);
            write(&Record::Part(&w.finish()))?;
        }
        self.end(write)
    }

    /// Gives the records of a commit behind `kept` to `write`, one by one.
    pub(crate) fn since<E>(
        &self,
        kept: &Context,
        write: &mut dyn FnMut(&Record<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let atomic_groups = self.snapshot.store.atomic_groups_lacked_by(kept);
        let atomic_groups: VecDeque<_> = atomic_groups.cloned().collect();
        let mut walk = MissingEvents::of_newest(atomic_groups, &self.snapshot.store, kept);
        while let Some(unit) = walk.pieces(&self.snapshot, kept, UNIT) {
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
