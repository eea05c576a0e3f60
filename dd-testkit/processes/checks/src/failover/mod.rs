//! `cargo xtask failover`: fails the primary of three nodes repeatedly, while clients use the
//! primary port of each.
//!
//! Every node runs in its own network namespace, together with its clients. A partition takes that
//! host's link down, which cuts both the cluster traffic and the forwarded connections, and leaves
//! clients on both sides. The clients record what they see in a [`History`], which is checked at
//! the end.

mod checks;
mod cli;
mod commands;
mod frameworks;
mod history;
mod hosts;
mod probe;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::{Args, ValueEnum};
use dd_processes::cargo::root;
use dd_processes::cluster::{NODES, TIMEOUT, await_primary};

use checks::Verdict;
use frameworks::Framework;
use history::{History, Phase};
use hosts::{Fault, Hosts};

pub(crate) use frameworks::lint;

/// Duration of the first phase, in which nothing fails.
const CALM: Duration = Duration::from_secs(5);
/// How long the clients run after each failover, and again after the old primary has returned.
const SETTLE: Duration = Duration::from_secs(2);
/// How long a fault lasts if there is no primary to wait for. About as long as a failover.
const PLAIN_OUTAGE: Duration = Duration::from_secs(7);
/// Timeout for the remaining jobs. Celery looks for abandoned jobs only every 100 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(150);

/// Kill, pause, partition and stop the primary while clients use the primary ports
///
/// Checks that no INCR result repeats, that GETDEL returns each token at most once, that lists,
/// BullMQ, Celery and Sidekiq keep every acknowledged job, that locked PHP sessions lose no update
/// while nothing fails, and that a new primary serves in time. The history and the clients' logs
/// are written to target/failover.
///
/// Needs root on Linux, iproute2 and redis-cli. The frameworks need npm, Python, and Debian's
/// ruby-sidekiq, php-cli and php-redis.
#[derive(Debug, Args)]
pub(crate) struct Failover {
    /// Test this dd-node binary instead of building one
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
    /// Number of times that each fault is injected
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// Faults to inject [default: all]
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Delay between two requests of each client
    #[arg(long, value_name = "MS", default_value_t = 200)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    interval: u64,
    /// Connect with TLS, which needs openssl. The clients always send a password
    #[arg(long)]
    tls: bool,
    /// Run without the frameworks, and allow a minute per failover, as a busy machine may need
    #[arg(long)]
    smoke: bool,
    /// Use the --redis ports instead, on which the checks must fail
    #[arg(long)]
    plain: bool,
    /// Further options for every node
    #[arg(last = true)]
    options: Vec<String>,
}

impl Failover {
    pub(crate) fn run(&self) -> Result<()> {
        let logs = root().join("target/failover");
        fs::create_dir_all(&logs)?;
        let frameworks = match self.smoke {
            true => &[][..],
            false => frameworks::install()?,
        };
        let mut hosts = Hosts::start(self)?;
        let endpoints = hosts.endpoints();
        let interval = Duration::from_millis(self.interval);
        let history = History::new();
        let mut cli = cli::Cli::new(&endpoints[0]);
        let faults = self.rounds * Fault::value_variants().len() as u32;
        let tokens = commands::Tokens::create(&mut cli, faults, interval)?;

        let mut clients = Vec::new();
        for endpoint in &endpoints {
            for framework in frameworks {
                clients.push(framework.start(endpoint, &history, &logs)?);
            }
        }
        let outcome = scope(|scope| {
            let (history, tokens) = (&history, &tokens);
            let mut threads = Vec::new();
            for endpoint in &endpoints {
                threads
                    .push(scope.spawn(move || commands::run(endpoint, tokens, history, interval)));
            }
            for client in &mut clients {
                threads.push(scope.spawn(move || client.run(history, interval)));
            }
            let times = self.inject_all(&mut hosts, history, frameworks);
            history.enter(Phase::Stopped);
            for thread in threads {
                thread.join().map_err(|_| anyhow!("a client panicked"))??;
            }
            times
        });
        let verdict = outcome.and_then(|times| {
            let mut verdict = drain(&history, frameworks);
            if frameworks.contains(&Framework::Php) {
                checks::sessions(&history.of(Framework::Php.name()), &mut verdict);
            }
            commands::check(&mut cli, &history, &mut verdict)?;
            self.check_times(times, &mut verdict);
            Ok(verdict)
        });
        history.save(&logs.join("history.txt"))?;
        fs::write(logs.join("nodes.log"), hosts.log())?;
        println!("\nThe history and the logs are in {}.\n", logs.display());
        verdict?.finish()
    }

    /// Runs all phases, and returns the failover times of each fault.
    fn inject_all(
        &self,
        hosts: &mut Hosts,
        history: &History,
        frameworks: &[Framework],
    ) -> Result<BTreeMap<Fault, Vec<Duration>>> {
        history.await_progress(frameworks)?;
        sleep(CALM);
        history.enter(Phase::Faults);
        // Let the requests of the calm phase finish.
        history.await_progress(frameworks)?;
        let faults = match &self.faults[..] {
            [] => Fault::value_variants(),
            some => some,
        };
        let mut times: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (round, &fault) in (1..=self.rounds).flat_map(|n| faults.iter().map(move |f| (n, f))) {
            print!("Round {round}: ");
            let victim = if self.plain {
                println!("{fault:?} {}.", NODES[0]);
                hosts.inject(fault, 0)?;
                sleep(PLAIN_OUTAGE);
                0
            } else {
                let (victim, time) = fail_over(hosts, fault, history)?;
                times.entry(fault).or_default().push(time);
                victim
            };
            sleep(SETTLE);
            history.record("cluster", victim, "repair");
            hosts.repair(fault, victim)?;
            hosts.await_healthy()?;
            sleep(SETTLE);
        }
        history.await_progress(frameworks)?;
        Ok(times)
    }

    fn check_times(&self, times: BTreeMap<Fault, Vec<Duration>>, verdict: &mut Verdict) {
        for (fault, mut times) in times {
            times.sort_unstable();
            let (median, max) = (times[times.len() / 2], times[times.len() - 1]);
            let limit = match fault {
                _ if self.smoke => TIMEOUT,
                Fault::Stop => Duration::from_secs(1),
                _ => Duration::from_secs(10),
            };
            verdict.note(format!(
                "{fault:?}: {} failovers, median {median:.2?}, maximum {max:.2?}",
                times.len()
            ));
            times.retain(|time| *time > limit);
            verdict.forbid(&format!("{fault:?}: failovers over {limit:?}"), &times);
        }
    }
}

/// Injects `fault` into the primary, and waits until a write through each other node has succeeded
/// on a new one. Returns the old primary and the time that this took.
fn fail_over(hosts: &mut Hosts, fault: Fault, history: &History) -> Result<(usize, Duration)> {
    let mut probes = hosts.probes()?;
    let mut nodes: Vec<_> = (0..NODES.len()).collect();
    let (old, _) = await_primary(&nodes, |at| probes[at].replication())?;
    nodes.retain(|at| *at != old);

    history.record("cluster", old, &format!("{fault:?}"));
    let began = Instant::now();
    hosts.inject(fault, old)?;
    let (new, term) = await_primary(&nodes, |at| probes[at].replication())?;
    nodes
        .iter()
        .try_for_each(|at| probes[*at].write("served"))?;
    let time = began.elapsed();
    history.record("cluster", new, &format!("primary {term}"));
    println!(
        "{fault:?} {}. {} serves term {term} after {time:.2?}.",
        NODES[old], NODES[new]
    );
    Ok((old, time))
}

/// Waits for the workers to run the remaining jobs, and returns the verdict on the queues.
fn drain(history: &History, frameworks: &[Framework]) -> Verdict {
    let began = Instant::now();
    loop {
        let mut verdict = Verdict::default();
        for queue in frameworks.iter().filter(|f| **f != Framework::Php) {
            checks::jobs(queue.name(), &history.of(queue.name()), &mut verdict);
        }
        if verdict.passed() || began.elapsed() > DRAIN_TIMEOUT {
            return verdict;
        }
        sleep(Duration::from_secs(1));
    }
}
