//! `cargo xtask upgrade`: a rolling upgrade from an earlier commit and a rollback, under load.
//!
//! Each of the six steps restarts one node with the other version, while a client on every node
//! keeps writing. After the step, the nodes must converge and every node must hold exactly what the
//! clients wrote. The clients then move on to the next node, so that each version overwrites and
//! deletes what the other one wrote.

mod ledger;
mod load;
mod nodes;
mod release;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use xtask::cargo::{Profile, build};
use xtask::cluster::{NODES, Transcript};

use ledger::{CACHE_PREFIX, Kind, Ledger, SHARED_COUNTER, SHORT_TTL_MS, Write};
use load::{Load, Ready, Tally, send};
use nodes::Nodes;

/// Version 0.1.0, the latest that clusters are known to run.
const LAST_RELEASE: &str = "8c66413a";
const MB: u64 = 1_000_000;
/// How long the clients write before a node stops, and again after it is ready.
const LOAD_TIME: Duration = Duration::from_secs(1);
/// Time for the last tokens to expire, with a margin for differences between the nodes' clocks.
const EXPIRY_TIME: Duration = Duration::from_millis(SHORT_TTL_MS + 500);
/// Number of keys that are written between two checks of how full the store is.
const FILL_BATCH: usize = 50;
/// Number of lines of the nodes' output that are printed after a failure.
const PRINTED_LINES: usize = 40;

/// Upgrade three nodes from an earlier commit one at a time under load, and roll them back
///
/// Checks that no confirmed write is lost, no deleted key returns, counters and TTLs are right,
/// ready nodes answer every command, and the nodes converge.
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// The Git revision to upgrade from. Its dd-node is built once, and kept in target/upgrade
    #[arg(default_value = LAST_RELEASE)]
    commit: String,
    /// Upgrade from this dd-node binary instead
    #[arg(long, value_name = "PATH", conflicts_with = "commit")]
    old: Option<PathBuf>,
    /// Build the nodes like the tests, instead of for release
    #[arg(long)]
    debug: bool,
    /// What the store holds when the upgrade begins
    #[arg(long, value_enum, default_value_t = Store::Small)]
    store: Store,
    /// The memory limit of a half-full store or a full cache, in MB
    #[arg(long, value_name = "MB", default_value_t = 64)]
    max_memory: u64,
    /// How long each node stays down, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    down: u64,
    /// Writes per second on each node
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Seed for the writes. Timing varies, so a seed does not reproduce a run exactly
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Break a promise on purpose in the first step, to verify that the check fails
    #[arg(long = "break", value_name = "PROMISE", value_enum)]
    broken: Option<Promise>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Store {
    /// About a thousand keys, far from any memory limit
    Small,
    /// Sessions that take half of the memory limit
    HalfFull,
    /// Sessions that take a quarter of the limit, beside a cache that is being evicted
    FullCache,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Promise {
    /// Delete a key that a client wrote
    Writes,
    /// Write a key that a client deleted
    Deletes,
    /// Add to the shared counter
    Counters,
    /// Remove the TTL of a session
    Ttls,
    /// Give the restarted node too little memory for the data
    Availability,
    /// Keep the restarted node from connecting to the others
    Convergence,
}

impl Upgrade {
    pub(crate) fn run(&self) -> Result<()> {
        let profile = if self.debug {
            Profile::Tests
        } else {
            Profile::Release
        };
        let old = match &self.old {
            Some(old) => old.clone(),
            None => release::dd_node(&self.commit, profile)?,
        };
        let new = build("dd-node", profile)?;
        let transcript = Transcript::default();
        self.up_and_down(&old, &new, transcript.clone())
            .inspect_err(|_| {
                let lines = transcript.lines();
                for line in &lines[lines.len().saturating_sub(PRINTED_LINES)..] {
                    eprintln!("| {line}");
                }
            })
    }

    fn up_and_down(&self, old: &Path, new: &Path, transcript: Transcript) -> Result<()> {
        let mut nodes = Nodes::start(old, self.options(), transcript)?;
        let mut ledgers = Vec::from_iter((0..NODES.len()).map(|n| Ledger::new(n, self.seed)));
        self.fill(&mut nodes, &mut ledgers)
            .context("filling the store")?;
        for (verb, program) in [("upgrade", new), ("roll back", old)] {
            for (at, name) in NODES.iter().enumerate() {
                let step = self.step(&mut nodes, &mut ledgers, at, program);
                let summary = step.with_context(|| format!("{verb} {name}"))?;
                println!("{verb} {name}: {summary}");
                // This direction gives every client a turn on a node that restarts.
                ledgers.rotate_left(1);
            }
        }
        (0..NODES.len()).try_for_each(|at| nodes.stop(at))?;
        println!("The upgrade and the rollback passed.");
        Ok(())
    }

    fn options(&self) -> Vec<String> {
        let limit = format!("--max-memory={}", self.max_memory * MB);
        match self.store {
            Store::Small => Vec::new(),
            Store::HalfFull => vec![limit],
            Store::FullCache => vec![limit, format!("--evict={CACHE_PREFIX}")],
        }
    }

    fn fill(&self, nodes: &mut Nodes, ledgers: &mut [Ledger]) -> Result<()> {
        let mut fill_to = |percent: u64, next: fn(&mut Ledger) -> Write| -> Result<()> {
            let mut client = nodes.client(0)?;
            // An evicting node may never be seen above the threshold, so also stop once it evicts.
            while nodes.info(0, "used_memory")? < self.max_memory * MB * percent / 100
                && nodes.info(0, "evicted_keys")? == 0
            {
                for n in 0..FILL_BATCH {
                    let ledger = &mut ledgers[n % NODES.len()];
                    let write = next(ledger);
                    send(&mut client, &write.commands)?;
                    ledger.confirm(write);
                }
            }
            Ok(())
        };
        match self.store {
            Store::Small => {}
            Store::HalfFull => fill_to(50, Ledger::new_session)?,
            Store::FullCache => {
                fill_to(25, Ledger::new_session)?;
                fill_to(90, Ledger::new_cache_entry)?;
            }
        }
        nodes.await_converged()
    }

    /// Restarts node `at` with `program` under load, and checks the result. Returns a summary.
    fn step(
        &self,
        nodes: &mut Nodes,
        ledgers: &mut [Ledger],
        at: usize,
        program: &Path,
    ) -> Result<String> {
        let load = Load {
            interval: Duration::from_secs(1) / self.rate,
            fills_cache: self.store == Store::FullCache,
            is_done: AtomicBool::new(false),
        };
        let ready = (0..NODES.len()).map(|at| nodes.address(at).map(Ready::new));
        let ready = ready.collect::<Result<Vec<_>>>()?;
        let (restart, tallies) = scope(|scope| {
            let clients = ledgers.iter_mut().zip(&ready);
            let clients = clients.map(|(ledger, node)| scope.spawn(|| load.run(ledger, node)));
            let clients: Vec<_> = clients.collect();
            let restart = self.restart(nodes, at, program, &ready[at]);
            load.is_done.store(true, Ordering::SeqCst);
            let tallies = clients.into_iter().zip(NODES).map(|(client, name)| {
                let tally = client.join().map_err(|_| anyhow!("panicked"));
                tally
                    .flatten()
                    .with_context(|| format!("the client of {name}"))
            });
            (restart, tallies.collect::<Vec<_>>())
        });
        let tallies = tallies.into_iter().collect::<Result<Vec<Tally>>>()?;
        let restart = restart?;
        ensure!(
            tallies.iter().all(|tally| tally.writes > 0),
            "a client wrote nothing"
        );
        self.tamper(nodes, &ledgers[0])?;
        sleep(EXPIRY_TIME);
        nodes.await_converged()?;
        for (at, name) in NODES.iter().enumerate() {
            self.check(nodes, at, ledgers)
                .with_context(|| format!("on {name}"))?;
        }
        Ok(format!(
            "ready in {restart:.1?}, {} writes, the slowest in {:.0?}, {} keys checked, {} MB stored",
            tallies.iter().map(|tally| tally.writes).sum::<u64>(),
            tallies
                .iter()
                .map(|tally| tally.slowest)
                .max()
                .unwrap_or_default(),
            ledgers
                .iter()
                .map(|ledger| ledger.keys.len())
                .sum::<usize>(),
            nodes.info(at, "used_memory")? / MB,
        ))
    }

    /// Restarts node `at`, and returns how long it took from its start until it was ready.
    fn restart(
        &self,
        nodes: &mut Nodes,
        at: usize,
        program: &Path,
        ready: &Ready,
    ) -> Result<Duration> {
        sleep(LOAD_TIME);
        ready.set(None);
        nodes.stop(at)?;
        sleep(Duration::from_secs(self.down));
        match self.broken {
            Some(Promise::Availability) => {
                let mut peer = nodes.client((at + 1) % NODES.len())?;
                send(&mut peer, &[format!("SETRANGE filler {} x", 2 * MB)])?;
                nodes.options = vec![format!("--max-memory={MB}")];
            }
            Some(Promise::Convergence) => nodes.secret = "wrong",
            _ => {}
        }
        let began = Instant::now();
        nodes.begin(at, program)?;
        ready.set(Some(nodes.await_ready(at)?));
        let took = began.elapsed();
        sleep(LOAD_TIME);
        Ok(took)
    }

    /// Checks that node `at` holds exactly what the clients wrote.
    fn check(&self, nodes: &mut Nodes, at: usize, ledgers: &[Ledger]) -> Result<()> {
        let mut client = nodes.client(at)?;
        ledgers
            .iter()
            .try_for_each(|ledger| ledger.check_all(&mut client))?;
        let expected: u64 = ledgers.iter().map(Ledger::counted).sum();
        let found = client.ask(&format!("GET {SHARED_COUNTER}"))?;
        ensure!(
            found == format!("\"{expected}\""),
            "a counter is wrong: {SHARED_COUNTER} is {found}, not {expected}"
        );
        if self.store == Store::FullCache {
            // Eviction starts at 90 %, so a store that is much emptier has dropped too much.
            let percent = nodes.info(at, "used_memory")? * 100 / (self.max_memory * MB);
            ensure!(
                percent >= 70,
                "the cache is lost: the store is only {percent} % full"
            );
        }
        Ok(())
    }

    /// Changes a key behind the clients' backs, if `--break` asks for it.
    fn tamper(&self, nodes: &mut Nodes, ledger: &Ledger) -> Result<()> {
        let session = |is_deleted: bool| {
            let mut keys = ledger.keys.iter();
            let found = keys
                .find(|(key, items)| key.kind == Kind::Session && items.is_empty() == is_deleted);
            found
                .map(|(key, _)| key)
                .context("no suitable key: raise --rate")
        };
        let command = match self.broken {
            Some(Promise::Writes) => format!("DEL {}", session(false)?),
            Some(Promise::Deletes) => format!("SET {} value", session(true)?),
            Some(Promise::Counters) => format!("INCR {SHARED_COUNTER}"),
            Some(Promise::Ttls) => format!("PERSIST {}", session(false)?),
            Some(Promise::Availability | Promise::Convergence) | None => return Ok(()),
        };
        send(&mut nodes.client(0)?, &[command]).map(drop)
    }
}
