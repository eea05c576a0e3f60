//! Prints the medians as a Markdown table.

use crate::Mode;
use crate::measure::Costs;

/// The results of one workload.
pub(crate) struct Comparison {
    pub(crate) workload: &'static str,
    /// If there are several, `crdt-core` comes first.
    pub(crate) libraries: Vec<&'static str>,
    /// The runs of each library.
    pub(crate) runs: Vec<Vec<Costs>>,
}

type Measure = fn(&Costs) -> f64;

const TIMES: &[(&str, Measure)] = &[
    ("Edit, µs", |run| {
        run.edit.as_secs_f64() * 1e6 / run.edits as f64
    }),
    ("Apply, µs", |run| {
        run.apply.as_secs_f64() * 1e6 / run.edits as f64
    }),
    ("Load, ms", |run| run.load.as_secs_f64() * 1e3),
];

const SIZES: &[(&str, Measure)] = &[
    ("Sent per edit, B", |run| run.sent as f64 / run.edits as f64),
    ("Stored per edit, B", |run| {
        run.stored as f64 / run.edits as f64
    }),
    ("File, kB", |run| run.file as f64 / 1e3),
    ("File after zlib, kB", |run| run.zlib_file as f64 / 1e3),
    ("Heap after editing, kB", |run| run.edited_heap as f64 / 1e3),
    ("Heap after loading, kB", |run| run.loaded_heap as f64 / 1e3),
];

/// Prints `results`, which must all have the same libraries.
pub(crate) fn print(mode: Mode, results: &[Comparison]) {
    let Some(first) = results.first() else { return };
    let mut columns = first.libraries.clone();
    if columns.len() > 1 {
        columns.push("Ratio");
    }
    println!("| Measure | Workload | {} |", columns.join(" | "));
    println!("| --- | --- |{}", " ---: |".repeat(columns.len()));
    let measures = match mode {
        Mode::Times => TIMES,
        Mode::Sizes => SIZES,
    };
    for &(mut label, measure) in measures {
        for result in results {
            let mut row = Vec::from_iter(result.runs.iter().map(|runs| median(runs, measure)));
            if let Some(best_peer) = row[1..].iter().copied().reduce(f64::min) {
                row.push(row[0] / best_peer);
            }
            let cells = Vec::from_iter(row.into_iter().map(rounded));
            println!("| {label} | {} | {} |", result.workload, cells.join(" | "));
            label = "";
        }
    }
}

fn median(runs: &[Costs], measure: Measure) -> f64 {
    let mut values = Vec::from_iter(runs.iter().map(measure));
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn rounded(value: f64) -> String {
    match value {
        ..1.0 => format!("{value:.2}"),
        1.0..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}
