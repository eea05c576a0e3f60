//! Reads and writes the reserved keys of epochs.

use crdt_core::kernel::codec::{Reader, Writer};
use crdt_core::{Context, Crdt, LwwMap, MaxRegister, OrMap, ReplicaId, Timestamp, holds};
use dd_gossip_keyspace::key_names::{EPOCH, STRICT};
use dd_gossip_sync::wire::epoch::{Epoch, EpochReport};
use dd_gossip_sync::wire::frame::MAX_CONTEXT;
use dd_gossip_types::Time;

use super::LOG_TARGET;
use crate::core::Core;
use crate::core::update_error::UpdateError;

type Id = [u8; ReplicaId::LEN];
/// The encoded basis of each epoch that no later one has replaced. It is a payload, because an
/// element is too short for many origins.
type Bases = LwwMap<(u64, Id), Vec<u8>>;
/// The strict processes that have not been sealed, each with the fields of its [`Progress`].
type Strict = OrMap<Id, MaxRegister<(u64, u64, u64)>>;

/// What a strict process has recorded as the primary. All is 0 if it has never been one.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// The number of its latest epoch that has a record.
    pub(super) epoch: u64,
    /// Its last event that a majority is known to have confirmed.
    pub(super) confirmed: u64,
    /// Its last event that can have changed a client's key, or 0 while that epoch is open.
    pub(super) end: u64,
}

impl Core {
    /// Returns the greatest epoch in the data.
    pub(super) fn stored_epoch(&self) -> EpochReport {
        // Most stores have no epoch, and this spares them the shape.
        let key = self.keys.store().root().children().get(EPOCH);
        let last = key.and_then(|_| self.view::<Bases>(EPOCH).iter().next_back());
        let Some(((number, primary), basis)) = last else {
            return EpochReport::default();
        };
        let primary = ReplicaId::from_bytes(primary);
        let epoch = Some(Epoch { number, primary });
        // An epoch whose basis can't be announced protects nothing, and its late writes merge.
        let basis = basis.ok().filter(|bytes| bytes.len() <= MAX_CONTEXT);
        let basis = basis.and_then(|bytes| Context::decode(&mut Reader::new(&bytes)).ok());
        let basis = basis.filter(|it| self.has_seen(it) || !holds!("epoch-needs-its-basis"));
        let confirmed = self.progress_of(primary).unwrap_or_default().confirmed;
        EpochReport {
            epoch,
            is_confirmed: self.keys.context().is_sealed(primary)
                || basis.as_ref().is_some_and(|it| confirmed > it.max(primary)),
            basis,
        }
    }

    /// Returns `None` if `process` is not listed as strict.
    pub(super) fn progress_of(&self, process: ReplicaId) -> Option<Progress> {
        let register = self.view::<Strict>(STRICT).get(&process.to_bytes())?;
        let (epoch, confirmed, end) = register.get()?;
        Some(Progress {
            epoch,
            confirmed,
            end,
        })
    }

    /// Lists this process as strict, unless it has done so. That precedes its other events, so whoever
    /// has one of them knows that it may be discarded.
    #[cold]
    pub(crate) fn list_as_strict(&mut self, now: Time) -> Result<(), UpdateError> {
        if self.epochs.is_listed {
            return Ok(());
        }
        let (own, here) = (self.config.replica, self.keys.context());
        let is_sealed = |process: &Id| here.is_sealed(ReplicaId::from_bytes(*process));
        let sealed = Vec::from_iter(self.view::<Strict>(STRICT).keys().filter(is_sealed));
        self.write_record::<Strict>(now, STRICT, |processes| {
            for process in &sealed {
                processes.remove(process);
            }
            processes.entry(&own.to_bytes()).raise(&(0, 0, 0));
        })?;
        self.epochs.is_listed = true;
        Ok(())
    }

    /// Starts the epoch of the term `number`, which this process holds.
    pub(crate) fn open_epoch(&mut self, now: Time, number: u64) -> Result<(), UpdateError> {
        let primary = self.config.replica;
        if self.health.has_stopped() || Some(Epoch { number, primary }) <= self.epochs.own.epoch {
            return Err(UpdateError::NotPrimary);
        }
        let mut basis = Writer::new();
        self.keys.context().unsealed().encode(&mut basis);
        let basis = basis.finish();
        if basis.len() > MAX_CONTEXT {
            tracing::error!(target: LOG_TARGET, "too many processes are not sealed yet, so late writes will merge in this term: start or remove the members that are down");
        }
        self.write_record::<Bases>(now, EPOCH, |bases| {
            bases.clear();
            bases.insert(&(number, primary.to_bytes()), &basis);
        })?;
        self.epochs.is_open = true;
        self.read_epoch();
        self.record_progress(now);
        self.review_epochs(now);
        Ok(())
    }

    /// Records that a majority has confirmed our events up to `last`, unless only such records have
    /// been written since the previous one.
    pub(crate) fn record_confirmed(&mut self, now: Time, last: u64) -> Result<(), UpdateError> {
        if !self.epochs.is_open || last <= self.epochs.recorded_until {
            return Ok(());
        }
        let covers_all = last == self.last_own_event();
        self.write_progress(now, last, 0)?;
        self.epochs.recorded_until = match covers_all {
            true => self.last_own_event(),
            false => last,
        };
        Ok(())
    }

    /// Ends our right to change the keys of clients, and records that our later events change none.
    pub(crate) fn close_epoch(&mut self, now: Time) -> Result<(), UpdateError> {
        if !std::mem::take(&mut self.epochs.is_open) || !holds!("closed-epoch-records-its-end") {
            return Ok(());
        }
        let progress = self.progress_of(self.config.replica).unwrap_or_default();
        self.write_progress(now, progress.confirmed, self.last_own_event())
    }

    fn last_own_event(&self) -> u64 {
        self.keys.context().max(self.config.replica)
    }

    fn write_progress(&mut self, now: Time, confirmed: u64, end: u64) -> Result<(), UpdateError> {
        let Epoch { number, primary } = self.epochs.own.epoch.ok_or(UpdateError::NotPrimary)?;
        self.write_record::<Strict>(now, STRICT, |processes| {
            let progress = (number, confirmed, end);
            processes.entry(&primary.to_bytes()).raise(&progress);
        })?;
        self.read_epoch();
        Ok(())
    }

    fn write_record<T: Crdt>(
        &mut self,
        now: Time,
        key: &[u8],
        update: impl FnOnce(&mut T::Edit<'_>),
    ) -> Result<(), UpdateError> {
        let path = self.keys.paths_mut().of::<T>(key);
        let written = self.write_raw(now, Timestamp::ZERO, |tx| {
            update(&mut T::edit(tx.at_path(path)));
            Ok(())
        });
        written.map(drop)
    }
}
