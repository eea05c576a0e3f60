//! `cargo xtask failover`: repeatedly fails the primary of three nodes, a follower or one link,
//! while clients use the primary port of each.
//!
//! Every node runs in its own network namespace, together with its clients. A partition takes that
//! host's link down, which cuts both the cluster traffic and the forwarded connections, and leaves
//! clients on both sides. The clients record what they see in a [`History`], which is checked at
//! the end.

mod checks;
mod cli;
mod commands;
mod frameworks;
mod handover;
mod history;
mod hosts;
mod probe;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use dd_processes::cargo::root;
use dd_processes::cluster::{NODES, TIMEOUT, await_primary};

use checks::Verdict;
use frameworks::Framework;
use handover::Witnesses;
use history::{History, Phase};
use hosts::{Fault, Hosts, next_node};

pub(crate) use frameworks::{Languages, lint};

/// Duration of the first phase, in which nothing fails.
const CALM: Duration = Duration::from_secs(5);
/// How long the clients run after each failover, and again after the old primary has returned.
const SETTLE: Duration = Duration::from_secs(2);
/// How long a fault lasts if there is no primary to wait for. About as long as a failover.
const PLAIN_OUTAGE: Duration = Duration::from_secs(7);
/// How long a follower is away. This exceeds the time after which a broken link moves the primary.
const FOLLOWER_OUTAGE: Duration = Duration::from_secs(15);
/// Delay between the writes that measure an interruption.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The default faults of a smoke run. The others take much longer.
const SMOKE_FAULTS: [Fault; 4] = [Fault::Kill, Fault::Pause, Fault::Partition, Fault::Stop];
/// Timeout for the remaining jobs. Celery looks for abandoned jobs only every 100 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(150);

/// Kill, pause, partition and stop nodes, and break single links, while clients use the primary ports
///
/// Checks that no INCR result repeats, that GETDEL returns each token at most once, that lists,
/// BullMQ, Celery and Sidekiq keep every acknowledged job, that locked PHP sessions lose no update
/// while nothing fails, that a new primary serves in time, that a follower's fault causes no
/// failover, and that a planned stop fails no reconnect and times out no worker that has jobs. The
/// history and the clients' logs are written to target/failover.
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
    /// Faults to inject [default: all, or with --smoke those of the primary]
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
        let faults = self.rounds * self.faults().len() as u32;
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

    fn faults(&self) -> &[Fault] {
        match &self.faults[..] {
            [] if self.smoke => &SMOKE_FAULTS,
            [] => Fault::value_variants(),
            some => some,
        }
    }

    /// Runs all phases, and returns for how long each fault interrupted the service.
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
        let faults = self.faults();
        let mut times: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (round, &fault) in (1..=self.rounds).flat_map(|n| faults.iter().map(move |f| (n, f))) {
            print!("Round {round}: ");
            let victim = if self.plain {
                println!("{fault:?} {}.", NODES[0]);
                hosts.inject(fault, 0)?;
                sleep(PLAIN_OUTAGE);
                0
            } else {
                let (victim, time) = match fault.is_of_follower() {
                    true => fail_follower(hosts, fault, history)?,
                    false => fail_over(hosts, fault, history)?,
                };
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
                _ if fault.is_of_follower() => Duration::from_secs(1),
                Fault::Link => Duration::from_secs(25),
                _ => Duration::from_secs(10),
            };
            verdict.note(format!(
                "{fault:?}: {} interruptions, median {median:.2?}, maximum {max:.2?}",
                times.len()
            ));
            times.retain(|time| *time > limit);
            verdict.forbid(&format!("{fault:?}: interruptions over {limit:?}"), &times);
        }
    }
}

/// Injects `fault` into the primary, and waits until a write through each working node has succeeded
/// on a new one. Returns the old primary and the time that this took. A stopping primary keeps
/// serving for a while, so for a stop this is the duration of the slowest write.
fn fail_over(hosts: &mut Hosts, fault: Fault, history: &History) -> Result<(usize, Duration)> {
    let mut probes = hosts.probes()?;
    let mut nodes: Vec<_> = (0..NODES.len()).collect();
    let (old, _) = await_primary(&nodes, |at| probes[at].replication())?;
    nodes.retain(|at| *at != old);

    let witnesses = (fault == Fault::Stop).then(|| Witnesses::connect(&hosts.endpoints(), old));
    let witnesses = witnesses.transpose()?;

    history.record("cluster", old, &format!("{fault:?}"));
    let began = Instant::now();
    hosts.inject(fault, old)?;
    let mut slowest = Duration::ZERO;
    let (new, term) = await_primary(&nodes, |at| {
        if fault == Fault::Stop {
            slowest = slowest.max(probes[at].write()?);
            sleep(PROBE_INTERVAL);
        }
        probes[at].replication()
    })?;
    nodes.extend((fault == Fault::Link).then_some(old));
    for at in nodes {
        slowest = slowest.max(probes[at].write()?);
    }
    let time = match fault {
        Fault::Stop => slowest,
        _ => began.elapsed(),
    };
    witnesses.map_or(Ok(()), Witnesses::check)?;
    history.record("cluster", new, &format!("primary {term}"));
    println!(
        "{fault:?} {}. {} serves term {term} after {time:.2?}.",
        NODES[old], NODES[new]
    );
    Ok((old, time))
}

/// Injects `fault` into a follower, keeps writing through the other nodes, and checks that the
/// primary stays. Returns the follower and the duration of the slowest write.
fn fail_follower(hosts: &mut Hosts, fault: Fault, history: &History) -> Result<(usize, Duration)> {
    let mut probes = hosts.probes()?;
    let mut nodes: Vec<_> = (0..NODES.len()).collect();
    let before = await_primary(&nodes, |at| probes[at].replication())?;
    let victim = next_node(before.0);
    nodes.retain(|at| *at != victim);

    history.record("cluster", victim, &format!("{fault:?}"));
    let (began, mut slowest) = (Instant::now(), Duration::ZERO);
    hosts.inject(fault, victim)?;
    while began.elapsed() < FOLLOWER_OUTAGE {
        for at in &nodes {
            slowest = slowest.max(probes[*at].write()?);
            sleep(PROBE_INTERVAL);
        }
    }
    let after = await_primary(&nodes, |at| probes[at].replication())?;
    let name = NODES[victim];
    ensure!(
        after == before,
        "{fault:?} {name} changed the primary and its term from {before:?} to {after:?}"
    );
    println!("{fault:?} {name}. The slowest write took {slowest:.2?}.");
    Ok((victim, slowest))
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
