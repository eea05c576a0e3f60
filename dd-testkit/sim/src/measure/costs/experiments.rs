//! The rows that come from the other experiments in virtual time.

use std::time::Duration;

use crate::measure::costs::{Figures, Options};
use crate::measure::fleet::{self, Load};
use crate::measure::partition::PartitionedPair;
use crate::measure::{readers, regions, wide};

/// Returns the figures of the experiment `kind`, or `None` if there is no such experiment.
pub(super) fn measure(kind: &str, words: &[&str]) -> Result<Option<Figures>, String> {
    let figures = match kind {
        "partition" => partition(&Options::parse(&[("keys", 100_000)], words)?)?,
        "wide" => wide(&Options::parse(&[("nodes", 30)], words)?)?,
        "sessions" => fleet(Load::Sessions, &Options::parse(&[("pods", 10)], words)?)?,
        "own-keys" => fleet(Load::OwnKeys, &Options::parse(&[("pods", 10)], words)?)?,
        "readers" => readers(&Options::parse(&[("members", 4), ("readers", 20)], words)?)?,
        "regions" => regions(&Options::parse(&[("nodes", 9), ("regions", 3)], words)?)?,
        "cutoff" => cutoff(&Options::parse(&[("minutes", 60)], words)?)?,
        _ => return Ok(None),
    };
    let figures = figures.into_iter().map(|(name, value)| (name, Some(value)));
    Ok(Some(figures.collect()))
}

type Measured = Result<Vec<(&'static str, u64)>, String>;

/// The sync of 1 and of 100 changed keys, before and after a tombstone has been collected.
fn partition(options: &Options) -> Measured {
    let mut pair = PartitionedPair::new(options["keys"] as usize, 0)?;
    Ok(vec![
        ("one_B", pair.change(1, false)?.bytes),
        ("hundred_B", pair.change(100, false)?.bytes),
        ("one_collected_B", pair.change(1, true)?.bytes),
        ("hundred_collected_B", pair.change(100, true)?.bytes),
    ])
}

/// The start and a join, per node, and the confirmation of one majority write.
fn wide(options: &Options) -> Measured {
    let nodes = options["nodes"] as usize;
    let started = wide::start(nodes)?;
    Ok(vec![
        ("ready_ms", started.after.as_millis() as u64),
        ("start_B", started.bytes as u64),
        ("join_B", started.joined_bytes as u64),
        ("majority_B", wide::write(nodes, 1, 1)?.confirmed),
    ])
}

/// The bytes and frames for one write that reaches one other pod, while all pods write.
fn fleet(load: Load, options: &Options) -> Measured {
    let costs = fleet::write(load, options["pods"] as usize)?;
    Ok(vec![
        ("write_B", costs.bytes as u64),
        ("frames_percent", (costs.frames * 100.0) as u64),
    ])
}

fn readers(options: &Options) -> Measured {
    let delays = (Duration::from_millis(20), Duration::from_millis(150));
    let (members, readers) = (options["members"] as usize, options["readers"] as usize);
    let spread = readers::spread(members, readers, 10, delays)?;
    let mut figures = spread_figures(&spread.times, spread.copies)?;
    figures.push(("ready_ms", spread.ready.as_millis() as u64));
    Ok(figures)
}

fn regions(options: &Options) -> Measured {
    let (nodes, regions) = (options["nodes"] as usize, options["regions"] as usize);
    let spread = regions::spread(nodes, regions, 100, 10)?;
    spread_figures(&spread.times, spread.copies)
}

/// Summarises the sorted `times` in which writes reached all nodes.
fn spread_figures(times: &[Duration], copies: f64) -> Measured {
    let p99 = times
        .get(times.len() * 99 / 100)
        .ok_or("no write arrived")?;
    Ok(vec![
        ("p99_us", p99.as_micros() as u64),
        ("copies_percent", (copies * 100.0) as u64),
    ])
}

/// The return of a region that was cut off.
fn cutoff(options: &Options) -> Measured {
    let outcome = regions::cut_off(Duration::from_secs(options["minutes"] * 60))?;
    Ok(vec![
        ("heal_B", outcome.bytes),
        ("lost", outcome.lost as u64),
    ])
}
