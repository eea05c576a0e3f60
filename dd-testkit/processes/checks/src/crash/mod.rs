//! `cargo xtask crash`: kills persistent nodes under load and checks that no acknowledged write is
//! lost.

mod steps;
mod tally;
mod workload;

use std::fs::{read_dir, remove_dir_all};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cluster::{Cluster, NAMES, Settings, TIMEOUT};
use dd_testkit::Rng;
use tempfile::TempDir;

use steps::{BACKED_UP, KEYS, Step};
use tally::Tally;
use workload::Workload;

/// Number of commands per node and round.
const STEPS: usize = 60;
/// Maximum random delay between sending commands and killing a node.
const MAX_LOAD_DELAY: Duration = Duration::from_millis(60);
/// Maximum random delay between the start of a snapshot file and killing the node.
const MAX_SNAPSHOT_DELAY: Duration = Duration::from_millis(20);
/// Maximum random delay between launching a node and killing it.
const MAX_STARTUP_DELAY: Duration = Duration::from_millis(80);
/// Number of rounds between two progress messages.
const REPORT_INTERVAL: u64 = 100;
/// File extension of a snapshot file that is still being written.
const PARTIAL: &str = "new";

/// Kill nodes at random moments and check that no acknowledged write is lost
///
/// Each round kills one, two or all three nodes: under load, during startup, during a backup, or
/// while writing a snapshot file. After restarting them, it checks that every write acknowledged by
/// `persist` is present, that deleted keys stay deleted, and that all nodes converge.
#[derive(Debug, Args)]
pub(crate) struct Crash {
    /// Number of kill-and-restart rounds
    #[arg(long, default_value_t = 100)]
    rounds: u64,
    /// Seed for choosing nodes, kill times and writes. Process scheduling varies, so a seed does
    /// not reproduce a run exactly
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Break a rule on purpose, to verify that the check fails. `ack`: count writes as acknowledged
    /// before `persist` has returned
    #[arg(long = "break", value_name = "RULE", value_parser = ["ack"])]
    broken: Option<String>,
}

/// What the nodes are doing when they are killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillPhase {
    Load,
    Start,
    Backup,
    Base,
}

impl Crash {
    pub(crate) fn run(&self) -> Result<()> {
        let settings = Settings {
            disks: true,
            ..Settings::default()
        };
        let mut cluster = Cluster::prepare(settings)?;
        cluster.spawn_all()?;
        let mut run = Run {
            cluster,
            random: Rng::new(self.seed),
            workload: Workload::new(self.broken.is_some()),
            tally: Tally::default(),
            backups: TempDir::new().context("creating a directory for backups")?,
        };
        // Make sure that every node has persisted the member list.
        run.settle()?;
        let began = Instant::now();
        let ended = (1..=self.rounds).try_for_each(|round| {
            if round % REPORT_INTERVAL == 0 {
                eprintln!("Round {round} of {}.", self.rounds);
            }
            run.round()
        });
        println!("{} in {:.0} s", run.tally, began.elapsed().as_secs_f64());
        if ended.is_err() || !run.tally.is_clean() {
            run.cluster.settings.transcript.print();
        }
        ended?;
        ensure!(
            run.tally.is_clean(),
            "acknowledged writes were not preserved"
        );
        run.cluster.stop()
    }
}

/// A cluster under test, with its expected state.
struct Run {
    cluster: Cluster,
    random: Rng,
    workload: Workload,
    tally: Tally,
    backups: TempDir,
}

impl Run {
    fn round(&mut self) -> Result<()> {
        let moment = match self.random.below(10) {
            0..4 => KillPhase::Load,
            4..7 => KillPhase::Start,
            7..9 => KillPhase::Backup,
            _ => KillPhase::Base,
        };
        let mut order = self.cluster.all();
        self.random.shuffle(&mut order);
        let victims = order[..1 + self.random.below(order.len())].to_vec();
        let previous = data_files(&self.cluster.data(victims[0]))?;
        let loads = self.load(moment, &victims)?;
        // Use a shorter delay when the kill should interrupt a snapshot, because writing the file
        // takes less time than running a few commands.
        let max = match moment {
            KillPhase::Base => self.await_snapshot(victims[0], &previous)?,
            _ => MAX_LOAD_DELAY,
        };
        self.pause(max);
        let killed = victims.iter().map(|at| self.cluster.kill(*at));
        let killed = killed.collect::<Result<Vec<_>>>()?;
        for (at, response) in victims.iter().zip(killed) {
            self.tally.interrupted_snapshots +=
                usize::from(is_writing_snapshot(&self.cluster.data(*at))?);
            self.record_responses(*at, &loads[*at], &response)?;
        }
        for at in self.cluster.alive() {
            let node = self.cluster.node(at)?;
            let response = loads[at].iter().map(|_| node.answer());
            let response = response.collect::<Result<Vec<_>>>()?;
            self.record_responses(at, &loads[at], &response)?;
        }
        self.tally.killed(moment, victims.len());
        self.restart(moment, &victims)?;
        self.settle()?;
        self.tally.rounds += 1;
        Ok(())
    }

    /// Sends a batch of commands to every node without waiting for the responses.
    fn load(&mut self, moment: KillPhase, victims: &[usize]) -> Result<Vec<Vec<Step>>> {
        let mut loads = Vec::new();
        for at in self.cluster.all() {
            let mut steps = self.workload.steps(at, STEPS, &mut self.random);
            // Surviving nodes take backups too. These complete, so they can be verified.
            if moment == KillPhase::Backup {
                let folder = self.backups.path().join(NAMES[at]);
                steps.insert(self.random.below(4), Step::Backup(folder));
            }
            if moment == KillPhase::Base && victims[0] == at {
                let pads = (0..steps::PADS).map(Step::Pad);
                steps.splice(0..0, pads);
            }
            loads.push(steps);
        }
        for (at, steps) in loads.iter().enumerate() {
            let node = self.cluster.node(at)?;
            steps.iter().try_for_each(|step| node.say(&step.line()))?;
        }
        Ok(loads)
    }

    /// Waits until node `at` is writing a snapshot file, or its files differ from `previous`.
    /// Returns the maximum delay before the kill.
    fn await_snapshot(&self, at: usize, previous: &[PathBuf]) -> Result<Duration> {
        let deadline = Instant::now() + TIMEOUT;
        let data = self.cluster.data(at);
        while !is_writing_snapshot(&data)? && data_files(&data)? == previous {
            ensure!(
                Instant::now() < deadline,
                "{} did not write a snapshot file",
                NAMES[at]
            );
            sleep(Duration::from_micros(100));
        }
        Ok(MAX_SNAPSHOT_DELAY)
    }

    /// Sleeps for a random duration of up to `max`.
    fn pause(&mut self, max: Duration) {
        sleep(max.mul_f64(self.random.below(1000) as f64 / 1000.0));
    }

    /// Records the responses of node `at` to `steps`, and verifies any completed backup.
    fn record_responses(&mut self, at: usize, steps: &[Step], response: &[String]) -> Result<()> {
        for (step, response) in steps.iter().zip(response) {
            ensure!(
                !response.starts_with("error"),
                "{}> {}: {response}",
                NAMES[at],
                step.line()
            );
            if let (Step::Backup(folder), true) = (step, response.starts_with(BACKED_UP)) {
                let report = dd_extension::verify(folder).context("checking a completed backup")?;
                ensure!(report.is_whole(), "a backup is damaged: {report:?}");
                self.tally.backups += 1;
            }
        }
        self.tally.checked += self.workload.record_responses(at, steps, response);
        let folder = self.backups.path().join(NAMES[at]);
        if folder.exists() {
            remove_dir_all(folder)?;
        }
        Ok(())
    }

    /// Restarts `victims` in random order.
    ///
    /// A node responds to its first command before it has received much from its peers, so we check
    /// that response against what the node itself persisted.
    fn restart(&mut self, moment: KillPhase, victims: &[usize]) -> Result<()> {
        let mut order = victims.to_vec();
        self.random.shuffle(&mut order);
        for at in order {
            if moment == KillPhase::Start {
                self.cluster.begin(at)?;
                self.pause(MAX_STARTUP_DELAY);
                self.cluster.kill(at)?;
            }
            self.cluster.begin(at)?;
            let node = self.cluster.node(at)?;
            node.say(KEYS)?;
            node.await_serving()?;
            let keys = steps::read_keys(&node.answer()?)?;
            self.tally
                .faults
                .extend(self.workload.check_disk(at, &keys));
        }
        Ok(())
    }

    /// Waits for convergence, checks the state against the acknowledged writes, and persists it on
    /// every node.
    fn settle(&mut self) -> Result<()> {
        let all = self.cluster.all();
        if let Err(error) = self.cluster.await_equal(&all) {
            self.tally.diverged += 1;
            return Err(error);
        }
        let mut states = Vec::new();
        for at in all {
            let node = self.cluster.node(at)?;
            let keys = steps::read_keys(&format!("ok {}", node.ask(KEYS)?))?;
            let hits = steps::read_hits(&node.ask("get hits")?)?;
            node.ask("persist")?;
            states.push((keys, hits));
        }
        let (keys, hits) = &states[0];
        self.tally.faults.extend(self.workload.settle(keys, *hits));
        self.tally.diverged += states.iter().filter(|state| **state != states[0]).count();
        Ok(())
    }
}

/// Lists the data files in the directory `data`. Each file starts with a snapshot.
fn data_files(data: &Path) -> Result<Vec<PathBuf>> {
    let paths = read_dir(data)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|end| end == "dd"));
    paths.sort();
    Ok(paths)
}

fn is_writing_snapshot(data: &Path) -> Result<bool> {
    for entry in read_dir(data)? {
        let path = entry?.path();
        let is_members = path.file_stem().is_some_and(|name| name == "members");
        if path.extension().is_some_and(|end| end == PARTIAL) && !is_members {
            return Ok(true);
        }
    }
    Ok(false)
}
