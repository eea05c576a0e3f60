//! Measures the calls per second of a single store, and the events per second that a replica can
//! merge.

use std::collections::HashMap;
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Result, anyhow};
use clap::Args;
use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{CHUNK_SIZE, Key, Keys, Store, StoreConfig};
use dd_sim::merging;

use super::chart::Chart;
use super::cluster::Nodes;
use super::report::{About, Cell, Column, Output, Report, cells, number, text};

const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter/");
const SET: Key<OrSet<u64>> = Key::new("set");
/// Number of elements in the set.
const ELEMENTS: usize = 100_000;
const COLUMNS: [Column; 6] = [
    text("", 44),
    number("calls or events", "M/s", 3),
    number("each", "ns", 0),
    number("of a map's", "", 2),
    number("longest", "ms", 2),
    number("sending", "M/s", 3),
];

/// Measure local updates and reads against the standard `HashMap`, and the merging of remote events
/// into many keys
#[derive(Debug, Args)]
pub(crate) struct Throughput {
    /// Number of counters
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Number of calls of each kind
    #[arg(long, default_value_t = 1_000_000)]
    calls: usize,
    /// Number of events of each kind to merge
    #[arg(long, default_value_t = 100_000)]
    events: usize,
    /// Payload bytes per frame between replicas. The default is the size that stores use
    #[arg(long, default_value_t = CHUNK_SIZE)]
    chunk: usize,
}

impl Throughput {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!(
                "Single-threaded calls on a store with {} counters and a set of {ELEMENTS} \
                 numbers, and events merged into as many counters",
                self.keys
            ),
            counted: "Calls: on a store without peers, with its driver running. Times include \
                      building the key names, and the set grows to twice its size. Of a map's: \
                      the call rate relative to incrementing or reading a number in a standard \
                      HashMap with the same keys. Events: time spent in a replica's handle_frame \
                      (handle_timeout for tombstone collection), on one thread without a \
                      network. Longest: the slowest frame or collection step, which bounds how \
                      long readers wait; for reads on another thread while the doubled set is \
                      deleted, the slowest read. Sending: the same events, by time spent in the \
                      sender's poll_transmit."
                .to_owned(),
            columns: &COLUMNS,
            chart: Chart::bars(&[""], &["calls or events"]).log(),
        });
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        let nodes = runtime.block_on(Nodes::members(1, StoreConfig::default()))?;
        self.local(&nodes.stores[0], &mut report)?;
        runtime.block_on(nodes.stop())?;
        let mut rows = Vec::new();
        merging::merge(self.keys, self.events, self.chunk, |merged| {
            rows.push(merged)
        })
        .map_err(|what| anyhow!(what))?;
        for merged in rows {
            let rate = |time: std::time::Duration| merged.events as f64 / time.as_secs_f64() / 1e6;
            report.row(cells![
                format!("merge: {}", merged.what),
                rate(merged.receiving),
                1e3 / rate(merged.receiving),
                Cell::None,
                merged.longest.as_secs_f64() * 1e3,
                match merged.sending.is_zero() {
                    true => Cell::None,
                    false => Cell::from(rate(merged.sending)),
                },
            ])?;
        }
        Ok(report)
    }

    fn local(&self, store: &Store, report: &mut Report<'_>) -> Result<()> {
        let mut map: HashMap<String, u64> = HashMap::new();
        for at in 0..self.keys {
            store.update(&counter(at), |counter| counter.add(1))?;
            map.insert(name(at), 1);
        }
        for at in 0..ELEMENTS {
            store.update(&SET, |set| set.insert(&spread(at)))?;
        }
        let some = |at: usize| spread(at) as usize % self.keys;
        let adding = self.rate(|at| {
            *map.entry(name(some(at))).or_default() += 1;
            Ok(())
        })?;
        let getting = self.rate(|at| {
            black_box(map.get(&name(some(at))));
            Ok(())
        })?;
        let adding_hot = self.rate(|_| {
            *map.entry(name(7)).or_default() += 1;
            Ok(())
        })?;
        drop(map);
        let mut row = |what: &str, rate: f64, map: Option<f64>| {
            report.row(cells![
                what,
                rate,
                1e3 / rate,
                map.map(|map| rate / map),
                Cell::None,
                Cell::None
            ])
        };
        row("HashMap: increment, random keys", adding, None)?;
        row("HashMap: get, random keys", getting, None)?;
        let key = counter(7);
        let rate = self.rate(|_| Ok(store.update(&key, |counter| counter.add(1))?))?;
        row("counter: add, one key", rate, Some(adding_hot))?;
        let rate = self.rate(|at| Ok(store.update(&counter(some(at)), |c| c.add(1))?))?;
        row("counter: add, random keys", rate, Some(adding))?;
        let rate = self.rate(|at| {
            black_box(store.read(&counter(some(at)), |counter| counter.value())?);
            Ok(())
        })?;
        row("counter: read, random keys", rate, Some(getting))?;
        let rate = self.rate(|at| {
            black_box(store.read(&SET, |set| set.contains(&spread(at % ELEMENTS)))?);
            Ok(())
        })?;
        row("set: contains, one read each", rate, None)?;
        let set = store.get(&SET)?;
        let rate = self.rate(|at| {
            black_box(set.view().contains(&spread(at % ELEMENTS)));
            Ok(())
        })?;
        row("set: contains, in one snapshot", rate, None)?;
        drop(set);
        let rate = call_rate(ELEMENTS, |at| {
            store.update(&SET, |set| set.insert(&spread(ELEMENTS + at)))?;
            Ok(())
        })?;
        row("set: insert a new element", rate, None)?;
        let (rate, longest) = read_during_delete(store)?;
        report.row(cells![
            "set: contains, while it is deleted",
            rate,
            1e3 / rate,
            Cell::None,
            longest,
            Cell::None
        ])
    }

    fn rate(&self, call: impl FnMut(usize) -> Result<()>) -> Result<f64> {
        call_rate(self.calls, call)
    }
}

/// Reads the set from another thread while it is being deleted. Returns the rate in millions of
/// reads per second, and the longest read in milliseconds.
fn read_during_delete(store: &Store) -> Result<(f64, f64)> {
    let gone = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| -> Result<_> {
            let (began, mut calls, mut longest) = (Instant::now(), 0u32, 0f64);
            while !gone.load(Ordering::Acquire) {
                let call = Instant::now();
                black_box(
                    store.read(&SET, |set| set.contains(&spread(calls as usize % ELEMENTS)))?,
                );
                longest = longest.max(call.elapsed().as_secs_f64() * 1e3);
                calls += 1;
            }
            Ok((
                f64::from(calls) / began.elapsed().as_secs_f64() / 1e6,
                longest,
            ))
        });
        let deleted = store.delete(&SET);
        gone.store(true, Ordering::Release);
        let read = reader.join().map_err(|_| anyhow!("the reader panicked"))?;
        deleted?;
        read
    })
}

/// Invokes `call` `calls` times and returns the rate in millions per second.
fn call_rate(calls: usize, mut call: impl FnMut(usize) -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    (0..calls).try_for_each(&mut call)?;
    Ok(calls as f64 / began.elapsed().as_secs_f64() / 1e6)
}

fn name(at: usize) -> String {
    format!("{:016x}", spread(at))
}

fn counter(at: usize) -> Key<PnCounter> {
    COUNTERS.key(name(at))
}

/// Maps `n` to a pseudo-random number.
fn spread(n: usize) -> u64 {
    (n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
