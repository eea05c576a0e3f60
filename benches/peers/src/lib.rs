//! Compares `crdt-core` with Loro, yrs and Automerge. `docs/benchmarks.md` has the results.
//!
//! A `workload` is a seeded list of edits to a `model`, which is a plain Rust value. Each `library`
//! makes the same edits through its own API. `measure` runs them and checks the outcome against the
//! model, and `report` prints the medians.
//!
//! There are two programs, `times` and `sizes`, because counting the heap would slow down the
//! libraries that allocate most.

mod library;
mod measure;
mod model;
mod options;
mod report;
mod workload;

use anyhow::{Context, Result, ensure};

use crate::library::{Library, libraries};
use crate::model::Model;
use crate::options::Options;
use crate::report::Comparison;
use crate::workload::Workload;

/// What a program measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// CPU times.
    Times,
    /// Bytes. The global allocator must be [`stats_alloc::INSTRUMENTED_SYSTEM`].
    Sizes,
}

/// Runs the workloads that the command line selects, and prints a Markdown table.
///
/// # Errors
///
/// Fails if an argument is invalid, or if a library returns an error or disagrees with the model.
pub fn run(mode: Mode) -> Result<()> {
    let options = Options::parse(mode, std::env::args().skip(1))?;
    let results = [
        compare(&options, &workload::chat(), libraries!())?,
        compare(&options, &workload::playlist(), libraries!())?,
        compare(&options, &workload::board(), libraries!())?,
        compare(&options, &workload::aged_board(), libraries!())?,
        compare(&options, &workload::appended_numbers(), libraries!())?,
        compare(&options, &workload::concurrent_writes(), libraries!())?,
    ];
    let results = Vec::from_iter(results.into_iter().flatten());
    ensure!(!results.is_empty(), "no workload or library has that name");
    report::print(mode, &results);
    Ok(())
}

/// Runs `workload` with each of the `libraries`. Returns `None` if `options` select none of that.
fn compare<M: Model>(
    options: &Options,
    workload: &Workload<M>,
    mut libraries: Vec<Library<M>>,
) -> Result<Option<Comparison>> {
    libraries.retain(|library| options.selects(workload.name, library.name));
    if libraries.is_empty() {
        return Ok(None);
    }
    eprintln!("running {}", workload.name);
    let mut runs = vec![Vec::new(); libraries.len()];
    // The libraries take turns, so that a busy period of the machine affects them all.
    for _ in 0..options.runs.get() {
        for (library, runs) in libraries.iter().zip(&mut runs) {
            let costs = measure::run(options.mode, workload, library)
                .with_context(|| format!("running {} with {}", workload.name, library.name))?;
            runs.push(costs);
        }
    }
    Ok(Some(Comparison {
        workload: workload.name,
        libraries: libraries.iter().map(|library| library.name).collect(),
        runs,
    }))
}
