//! Prints the medians as a Markdown table.

use crate::Mode;
use crate::library::SHALLOW;
use crate::measure::Costs;

/// The results of one workload.
pub(crate) struct Comparison {
    pub(crate) workload: &'static str,
    /// If there are several, `crdt-core` comes first.
    pub(crate) libraries: Vec<&'static str>,
    /// The runs of each library.
    pub(crate) runs: Vec<Vec<Costs>>,
}

/// A group of rows, with one for each library that has a value.
struct Measure {
    label: &'static str,
    /// Whether it depends on the saved file, in which alone the [`SHALLOW`] Loro differs.
    uses_file: bool,
    value: fn(&Costs) -> Option<f64>,
}

const fn of_edits(label: &'static str, value: fn(&Costs) -> Option<f64>) -> Measure {
    Measure {
        label,
        uses_file: false,
        value,
    }
}

const fn of_file(label: &'static str, value: fn(&Costs) -> Option<f64>) -> Measure {
    Measure {
        label,
        uses_file: true,
        value,
    }
}

const TIMES: &[Measure] = &[
    of_edits("Edit, µs", |run| {
        per_edit(run, run.edit.as_secs_f64() * 1e6)
    }),
    of_edits("Apply, µs", |run| {
        per_edit(run, run.apply.as_secs_f64() * 1e6)
    }),
    of_file("Load, ms", |run| Some(run.load.as_secs_f64() * 1e3)),
];

const SIZES: &[Measure] = &[
    of_edits("Delta, B", |run| per_edit(run, run.sent as f64)),
    of_edits("Delta at the end, B", |run| Some(run.last_delta)),
    of_edits("Sync, B", |run| run.synced_per_edit),
    of_edits("Appended, B", |run| per_edit(run, run.appended? as f64)),
    of_edits("Rewritten, B", |run| per_edit(run, run.rewritten? as f64)),
    of_file("File, kB", |run| kilobytes(run.file)),
    of_file("File after zlib, kB", |run| kilobytes(run.zlib_file)),
    of_edits("Heap after editing, kB", |run| kilobytes(run.edited_heap)),
    of_file("Heap after loading, kB", |run| kilobytes(run.loaded_heap)),
];

fn per_edit(run: &Costs, total: f64) -> Option<f64> {
    Some(total / run.edits as f64)
}

fn kilobytes(bytes: usize) -> Option<f64> {
    Some(bytes as f64 / 1e3)
}

/// Prints `results`, which must all have the same libraries.
pub(crate) fn print(mode: Mode, results: &[Comparison]) {
    let Some(first) = results.first() else { return };
    let workloads = Vec::from_iter(results.iter().map(|result| result.workload));
    println!("| Measure | Library | {} |", workloads.join(" | "));
    println!("| --- | --- |{}", " ---: |".repeat(results.len()));
    let measures = match mode {
        Mode::Times => TIMES,
        Mode::Sizes => SIZES,
    };
    for measure in measures {
        let mut label = measure.label;
        for (at, library) in first.libraries.iter().enumerate() {
            let cells = Vec::from_iter(results.iter().map(|result| result.cell(at, measure)));
            if cells.iter().any(|cell| !cell.is_empty()) {
                println!("| {label} | {library} | {} |", cells.join(" | "));
                label = "";
            }
        }
    }
}

impl Comparison {
    /// Returns the value of the library `at`. The first one's also has its ratio to the best of the
    /// others, and then that without the shallow Loro, if it differs.
    fn cell(&self, at: usize, measure: &Measure) -> String {
        let Some(value) = self.median(at, measure) else {
            return String::new();
        };
        let ratio = |has_shallow: bool| {
            let others = (1..self.libraries.len())
                .filter(|it| has_shallow || self.libraries[*it] != SHALLOW);
            let best = others
                .filter_map(|other| self.median(other, measure))
                .reduce(f64::min);
            best.filter(|_| at == 0)
                .map(|best| rounded(value / best) + "×")
        };
        let mut ratios = Vec::from_iter([true, false].into_iter().filter_map(ratio));
        ratios.dedup();
        match ratios.is_empty() {
            true => rounded(value),
            false => format!("{} ({})", rounded(value), ratios.join(", ")),
        }
    }

    fn median(&self, at: usize, measure: &Measure) -> Option<f64> {
        if self.libraries[at] == SHALLOW && !measure.uses_file {
            return None;
        }
        let mut values = Vec::from_iter(self.runs[at].iter().filter_map(measure.value));
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }
}

fn rounded(value: f64) -> String {
    match value {
        ..1.0 => format!("{value:.2}"),
        1.0..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}
