//! A deterministic simulator that runs replicas on a faulty network and checks them against the
//! oracle.
//!
//! A run is fully determined by its seed. After every step, each replica that changed is checked:
//!
//! * Its state matches the oracle's state for its context, and the context has only grown.
//! * Transactions are visible either entirely or not at all.
//! * It reports no peer as diverged.
//! * Majority reads include all writes previously confirmed by a majority.
//! * Frames rejected from a hostile peer leave no trace.
//!
//! After healing, all replicas must be equal, their stored fingerprints must match recomputed ones,
//! and they must send nothing but digests.
//!
//! Some runs enable additional features. The seed selects these, so that other runs are unaffected:
//!
//! * `backlogs`: links stall in the middle of a push.
//! * `deadlines`: keys expire.
//! * `hostile`: a peer misbehaves.
//! * `members`: nodes join and leave, using SWIM over the same network.
//! * `owned`: those nodes also own keys.
//! * `pressure`: nodes are short of memory.
//! * `versions`: some processes run a newer version.
//!
//! With dynamic membership, each process computes majorities over the members it knows, and
//! `quorum` describes the resulting guarantees. After healing, exactly the running nodes must be
//! considered alive, departed nodes must not be members, dead incarnations must be sealed, and the
//! owned keys must be exactly those written by running processes.

mod backlogs;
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
mod pressure;
mod quorum;
mod readers;
mod versions;
mod world;

use world::World;

/// Selects the size of a run and the features it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Nominal number of steps (local calls and faults). A run has between 25% and 125% of this
    /// number.
    pub steps: usize,
    /// Maximum number of nodes. A run has at least two.
    pub nodes: usize,
    /// Whether frames may be lost, duplicated and reordered. Connections break regardless.
    pub lossy: bool,
    /// Whether processes crash. They restart empty, from an old snapshot, with their state intact,
    /// or (in every seventh run) from disk.
    pub crashes: bool,
    /// Whether nodes may be lost permanently.
    pub losses: bool,
    /// Whether a misbehaving peer attacks nodes in some runs.
    pub hostile: bool,
    /// Whether keys expire, in every fourth run.
    pub deadlines: bool,
    /// Whether members join, leave, fail and return, in every eighth run.
    pub members: bool,
    /// Whether runs with changing membership also use owned keys, which are deleted when their node
    /// goes away.
    pub owned: bool,
    /// Whether some processes run a newer version, in every fifth run.
    pub versions: bool,
    /// Whether every sixteenth run uses the [machines] simulator instead, with wrong clocks, pauses
    /// and data directories.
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
        /// Statistics of one or more runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the field names describe the counters")]
        pub struct Tally {
            $(pub $name: u64,)*
            /// A platform-independent hash of everything sent and delivered, with timestamps. For
            /// several runs, it depends on the order in which they were added.
            pub trace: u64,
        }

        impl Tally {
            /// Returns all counters with their names.
            pub fn fields(&self) -> [(&'static str, u64); [$(stringify!($name)),*].len()] {
                [$((stringify!($name), self.$name)),*]
            }

            /// Adds the statistics of `other` to `self`.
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
    memory_pressures,
    joins,
    early_starts,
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

/// A failed run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("seed {seed}: {what}")]
pub struct Failure {
    /// The seed that reproduces the failure.
    pub seed: u64,
    /// A description of the failure, including where and when it occurred.
    pub what: String,
}

/// Runs the simulation for `seed`.
///
/// # Errors
///
/// Returns a [`Failure`] if a check fails.
pub fn run(seed: u64, options: Options) -> Result<Tally, Failure> {
    if options.machines && seed % 16 == 9 {
        return machines::run(seed);
    }
    let has_disks = options.crashes && seed % 7 == 3;
    run_world(seed, World::new(seed, options, has_disks))
}

/// Runs the simulation for `seed`, with static membership and processes that restart from faulty
/// disks.
///
/// # Errors
///
/// Returns a [`Failure`] if a check fails.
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
