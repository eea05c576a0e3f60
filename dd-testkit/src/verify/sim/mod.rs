//! The deterministic simulator: replicas, a network with faults, and the oracle after every step.
//!
//! A run is a function of its seed. It checks, on each replica that changed, that the state is the
//! one that the oracle gives for its context, that the context only grew, that it shows no part of a
//! transaction without the rest, that no replica
//! suspects another, that reads of a majority have what a majority had confirmed, and that what a hostile
//! peer sends is refused without any trace; and after healing that all are equal, that kept sums are the computed ones,
//! and that nothing but digests is sent any more.
//!
//! In a part of the runs, each chosen by its seed so that the others stay as they are, there is more: values end at a
//! time (`deadlines`), a peer misbehaves (`hostile`), members come and go as real nodes' do, who find each other by
//! SWIM over the same network (`members`), and own keys (`owned`), and some processes are of a later version
//! (`versions`). With members, majorities are counted over those that a process was told of, and `quorum` says what
//! is promised then; after healing all take exactly those for alive who run, nobody who is gone is a member, nothing
//! of processes that are gone is left unsealed, and owned keys are those that the living have written.

mod checks;
mod deadlines;
mod disks;
mod hostile;
pub mod machines;
mod members;
mod network;
pub(crate) mod op;
mod own_events;
mod owned;
mod quorum;
mod readers;
mod versions;
mod world;

use std::ops::Range;

use world::World;

/// The features of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Local calls and faults, at most.
    pub steps: usize,
    /// Nodes, at most; at least two.
    pub nodes: usize,
    /// Whether frames are lost, duplicated and reordered. Connections break either way.
    pub lossy: bool,
    /// Whether processes crash, and return empty, from an old snapshot, as they were, or in every seventh run from a disk.
    pub crashes: bool,
    /// Whether nodes are lost for ever.
    pub losses: bool,
    /// Whether some are attacked by a peer that misbehaves.
    pub hostile: bool,
    /// Values that end at a time, in every fourth run.
    pub deadlines: bool,
    /// Members that join, leave, fail and return, in every eighth run.
    pub members: bool,
    /// Keys that go with their owners, in those runs.
    pub owned: bool,
    /// Processes of a later version among the others, in every fifth run.
    pub versions: bool,
    /// Instead, [machines] with wrong clocks, pauses and folders, in every sixteenth run.
    pub machines: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            steps: 120,
            nodes: 5,
            lossy: true,
            crashes: true,
            losses: true,
            hostile: true,
            deadlines: true,
            members: true,
            owned: true,
            versions: true,
            machines: true,
        }
    }
}

macro_rules! tally {
    ($($name:ident,)*) => {
        /// The counts of runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the names say what was counted")]
        pub struct Tally {
            $(pub $name: u64,)*
            /// A hash of everything that was sent and that arrived, with its time: the same on every machine. Of several
            /// runs, in the order in which they were added.
            pub trace: u64,
        }

        impl Tally {
            /// All counts with their names.
            pub fn fields(&self) -> [(&'static str, u64); [$(stringify!($name)),*].len()] {
                [$((stringify!($name), self.$name)),*]
            }

            /// Adds the counts of `other`.
            pub fn add(&mut self, other: &Tally) {
                $(self.$name += other.$name;)*
                self.trace = (self.trace ^ other.trace).rotate_left(1);
            }
        }
    };
}

tally! {
    runs,
    events,
    checks,
    frames,
    frames_lost,
    frames_duplicated,
    frames_reordered,
    partitions,
    one_way_partitions,
    connections_broken,
    exchanges_cut,
    exchanges_done,
    shares_done,
    flushes_done,
    comparisons_cut,
    comparisons_done,
    ranges_compared,
    sessions_broken,
    crashes,
    returns_empty,
    returns_from_old_snapshot,
    returns_as_it_was,
    returns_from_disk,
    commits_beside_a_base,
    old_files_put_back,
    damaged_disks,
    torn_tails,
    flipped_bits,
    unwritten_pages,
    failed_appends,
    failed_syncs,
    failed_truncations,
    failed_renames,
    failed_removals,
    full_disks,
    hollow_files,
    nodes_lost,
    clock_jumps,
    two_majorities,
    records_forgotten,
    sealed,
    inherited,
    transactions,
    transactions_forgotten,
    reader_checks,
    readers_made_anew,
    gateways,
    majority_writes,
    majority_reads,
    deadlines,
    ended,
    joins,
    leaves,
    members_down,
    removals,
    long_cuts,
    made_anew,
    promises_withdrawn,
    owned_writes,
    owned_deleted,
    owned_put_right,
    later_values,
    later_frames,
    later_frames_passed_over,
    hostile_frames,
    hostile_frames_refused,
    simulated_seconds,
}

/// A run that showed a fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("seed {seed}: {what}")]
pub struct Failure {
    /// The seed that reproduces it.
    pub seed: u64,
    /// The failure, its place and time.
    pub what: String,
}

/// Runs one seed.
///
/// # Errors
///
/// [`Failure`] if the run showed a fault.
pub fn run(seed: u64, options: Options) -> Result<Tally, Failure> {
    if options.machines && seed % 16 == 9 {
        return machines::run(seed);
    }
    let has_disks = options.crashes && seed % 7 == 3;
    run_world(seed, World::new(seed, options, has_disks))
}

/// Runs one seed, in which processes return from disks that fail. Members do not come and go.
///
/// # Errors
///
/// [`Failure`] if the run showed a fault.
pub fn run_on_disks(seed: u64, options: Options) -> Result<Tally, Failure> {
    let options = Options {
        members: false,
        ..options
    };
    run_world(seed, World::new(seed, options, true))
}

fn run_world(seed: u64, world: World) -> Result<Tally, Failure> {
    world.run().map_err(|what| Failure { seed, what })
}

/// Runs many seeds. Stops after `stop` failures.
pub fn campaign(seeds: Range<u64>, options: Options, stop: usize) -> (Tally, Vec<Failure>) {
    run_all(seeds.map(|seed| run(seed, options)), stop)
}

/// Runs many seeds [with disks that fail](run_on_disks). Stops after `stop` failures.
pub fn campaign_on_disks(
    seeds: Range<u64>,
    options: Options,
    stop: usize,
) -> (Tally, Vec<Failure>) {
    run_all(seeds.map(|seed| run_on_disks(seed, options)), stop)
}

fn run_all(
    runs: impl Iterator<Item = Result<Tally, Failure>>,
    stop: usize,
) -> (Tally, Vec<Failure>) {
    let mut tally = Tally::default();
    let mut failures = Vec::new();
    for outcome in runs {
        match outcome {
            Ok(one) => tally.add(&one),
            Err(failure) => {
                tally.runs += 1;
                failures.push(failure);
                if failures.len() >= stop {
                    break;
                }
            }
        }
    }
    (tally, failures)
}
