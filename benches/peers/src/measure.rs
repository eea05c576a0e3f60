//! Runs one workload with one library, and checks the result against the model.

use std::alloc::System;
use std::time::Duration;

use anyhow::{Result, ensure};
use cpu_time::ThreadTime;
use fastrand::Rng;
use miniz_oxide::deflate::compress_to_vec_zlib;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region};

use crate::Mode;
use crate::library::{Device, Library};
use crate::model::Model;
use crate::workload::{Workload, Writers};

/// Number of edits whose deltas arrive together. Automerge scans the edited object once per batch,
/// so single deltas would make a run take minutes.
const EDITS_PER_TURN: usize = 20;
/// Number of deltas that stand for the end of a workload.
const LAST_DELTAS: usize = 120;
/// The default compression level of zlib.
const ZLIB_LEVEL: u8 = 6;

/// The totals of one run, with sizes in bytes. Only those of the run's [`Mode`] are meaningful.
#[derive(Clone, Default)]
pub(crate) struct Costs {
    pub(crate) edits: usize,
    pub(crate) edit: Duration,
    pub(crate) apply: Duration,
    pub(crate) load: Duration,
    pub(crate) sent: usize,
    /// The mean size of the last [`LAST_DELTAS`].
    pub(crate) last_delta: f64,
    /// These are `None` for a library without a sync protocol, or without a file of records.
    pub(crate) synced_per_edit: Option<f64>,
    pub(crate) appended: Option<usize>,
    pub(crate) rewritten: Option<usize>,
    pub(crate) file: usize,
    pub(crate) zlib_file: usize,
    pub(crate) edited_heap: usize,
    pub(crate) loaded_heap: usize,
}

pub(crate) fn run<M: Model>(
    mode: Mode,
    workload: &Workload<M>,
    library: &Library<M>,
) -> Result<Costs> {
    let mut run = Run {
        mode,
        workload,
        library,
        ids: Rng::with_seed(2),
        deltas: Vec::with_capacity(workload.edits.len()),
        costs: Costs {
            edits: workload.edits.len(),
            ..Costs::default()
        },
    };
    let [measured, other] = match workload.writers {
        Writers::One | Writers::Alternating | Writers::Restarting => run.edit_in_turns()?,
        Writers::Concurrent => run.edit_concurrently()?,
    };
    let state = measured.read()?;
    ensure!(
        workload.outcomes.contains(&state),
        "the result differs from the model"
    );
    ensure!(other.read()? == state, "the devices have diverged");
    run.reload(measured, &state)?;
    if mode == Mode::Sizes {
        run.store(&state)?;
        run.costs.synced_per_edit = (library.synced_bytes)(workload)?;
    }
    run.costs.sent = run.deltas.iter().map(Vec::len).sum();
    let last = &run.deltas[run.deltas.len().saturating_sub(LAST_DELTAS)..];
    run.costs.last_delta = last.iter().map(Vec::len).sum::<usize>() as f64 / last.len() as f64;
    Ok(run.costs)
}

struct Run<'a, M: Model> {
    mode: Mode,
    workload: &'a Workload<M>,
    library: &'a Library<M>,
    ids: Rng,
    /// The delta of each edit so far.
    deltas: Vec<Vec<u8>>,
    costs: Costs,
}

impl<M: Model> Run<'_, M> {
    /// Makes the edits on two devices, which apply each other's deltas after each turn.
    fn edit_in_turns(&mut self) -> Result<[Device<M>; 2]> {
        let mut devices = [self.new_device()?, self.new_device()?];
        for (turn, edits) in self.workload.edits.chunks(EDITS_PER_TURN).enumerate() {
            let writer = match self.workload.writers {
                Writers::One => 0,
                _ => turn % 2,
            };
            let first_delta = self.deltas.len();

            let mut start = ThreadTime::now();
            for edit in edits {
                if self.workload.restarts_before(self.deltas.len()) {
                    self.costs.edit += start.elapsed();
                    devices[writer].restart(self.ids.u128(..))?;
                    start = ThreadTime::now();
                }
                self.deltas.push(devices[writer].edit(edit)?);
            }
            self.costs.edit += start.elapsed();

            let start = ThreadTime::now();
            devices[1 - writer].apply(&self.deltas[first_delta..])?;
            self.costs.apply += start.elapsed();
        }
        Ok(devices)
    }

    /// Makes each edit on its own device. Two of them then apply all deltas, in opposite orders.
    fn edit_concurrently(&mut self) -> Result<[Device<M>; 2]> {
        let edits = &self.workload.edits;
        let mut devices: Vec<_> = edits
            .iter()
            .map(|_| self.new_device())
            .collect::<Result<_>>()?;

        let start = ThreadTime::now();
        for (device, edit) in devices.iter_mut().zip(edits) {
            self.deltas.push(device.edit(edit)?);
        }
        self.costs.edit = start.elapsed();

        let start = ThreadTime::now();
        devices[0].apply(&self.deltas)?;
        self.costs.apply = start.elapsed();

        let reversed = Vec::from_iter(self.deltas.iter().rev().cloned());
        devices[1].apply(&reversed)?;
        Ok([devices.remove(0), devices.remove(0)])
    }

    /// Saves `device`, and checks that its file loads as `state`.
    fn reload(&mut self, mut device: Device<M>, state: &M) -> Result<()> {
        // Saving can fill caches, which are not a cost of editing.
        let saving = Region::new(&INSTRUMENTED_SYSTEM);
        let file = device.save()?;
        drop(device);
        self.costs.edited_heap = freed_bytes(&saving, file.capacity());
        self.costs.file = file.len();
        if self.mode == Mode::Sizes {
            self.costs.zlib_file = compress_to_vec_zlib(&file, ZLIB_LEVEL).len();
        }

        // Loro and `crdt-core` decode values on demand, so loading includes one full read.
        let start = ThreadTime::now();
        let loaded = (self.library.load)(&file, self.ids.u128(..))?;
        let loaded_state = loaded.read()?;
        self.costs.load = start.elapsed();
        ensure!(loaded_state == *state, "the saved file has another state");

        let dropping = Region::new(&INSTRUMENTED_SYSTEM);
        drop(loaded);
        self.costs.loaded_heap = freed_bytes(&dropping, 0);
        Ok(())
    }

    /// Stores the deltas on a third device, and checks that its file loads as `state`.
    fn store(&mut self, state: &M) -> Result<()> {
        if let Some(stored) = self.new_device()?.store_each(&self.deltas)? {
            self.costs.appended = Some(stored.appended_bytes);
            self.costs.rewritten = Some(stored.rewritten_bytes);
            let loaded = (self.library.load)(&stored.file, self.ids.u128(..))?;
            ensure!(
                loaded.read()? == *state,
                "the incrementally saved file has another state"
            );
        }
        Ok(())
    }

    fn new_device(&mut self) -> Result<Device<M>> {
        (self.library.new)(self.ids.u128(..))
    }
}

/// Returns by how much the heap has shrunk in `region`, ignoring `kept` newly allocated bytes.
fn freed_bytes(region: &Region<'_, System>, kept: usize) -> usize {
    let change = region.change();
    (change.bytes_deallocated + kept).saturating_sub(change.bytes_allocated)
}
