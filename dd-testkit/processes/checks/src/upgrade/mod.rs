//! `cargo xtask upgrade`: a rolling upgrade from an earlier commit and a rollback, under load.
//!
//! Each of the six steps restarts one node with the other version, while a client on every node
//! keeps writing. After the step, the nodes must converge and every node must hold exactly what the
//! clients wrote. The clients then move on to the next node, so that each version overwrites and
//! deletes what the other one wrote.

mod idle_timeout;
mod load;
mod package;
mod primary;
mod release;
mod sessions;
mod workload;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use dd_processes::LAST_RELEASE;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{Cluster, NODES, PollTimeout, Settings, fetch_json, info};

use crate::documents;
use crate::service::{self, Programs};
use load::{Load, Ready, Tally, send};
use package::OptionsFile;
use workload::{CACHE_PREFIX, Kind, SHARED_COUNTER, SHORT_TTL_MS, Workload, Write};

const MB: u64 = 1_000_000;
/// How long the clients write before a node stops, and again after it is ready.
const LOAD_TIME: Duration = Duration::from_secs(1);
/// Time for the last tokens to expire, with a margin for differences between the nodes' clocks.
const EXPIRY_TIME: Duration = Duration::from_millis(SHORT_TTL_MS + 500);
/// Time in which the incarnations of members that have left must be sealed.
const SEALING_TIMEOUT: Duration = Duration::from_secs(300);
/// Number of keys that are written between two checks of how full the store is.
const FILL_BATCH: usize = 50;

/// Upgrade three nodes from an earlier commit one at a time under load, and roll them back
///
/// Checks that no confirmed write is lost, no deleted key returns, counters and TTLs are right,
/// ready nodes answer every command, the primary ports serve, and the nodes converge. Also checks
/// that web sessions and documents survive, and that `expire-all` replaces an idle timeout.
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// The Git revision to upgrade from. Its dd-node is built once, and kept in target/upgrade
    #[arg(default_value = LAST_RELEASE)]
    commit: String,
    /// Upgrade from this dd-node binary instead
    #[arg(long, value_name = "PATH", conflicts_with = "commit")]
    old: Option<PathBuf>,
    /// The `web_service` example that belongs to `--old`, for the setup `sessions`
    #[arg(long, value_name = "PATH", requires = "old")]
    old_web_service: Option<PathBuf>,
    /// How the nodes are configured. Each setup gets a cluster of its own
    #[arg(
        long = "setup",
        value_name = "SETUP",
        value_enum,
        value_delimiter = ','
    )]
    #[arg(default_values = ["sessions", "documents", "disks", "memory", "package"])]
    setups: Vec<Setup>,
    /// First upgrade that commit's `service` example with its manifests, and roll it back. Needs
    /// root, and 0.1.8 or later
    #[arg(long, conflicts_with = "old")]
    service: bool,
    /// Build the nodes like the tests, instead of for release
    #[arg(long)]
    debug: bool,
    /// How many nodes have joined and left before the upgrade. Over 16 change the form of commits.
    /// Only for the setup `disks`
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    former_members: u64,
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
enum Setup {
    /// The nodes are the `web_service` example, whose users log in and out. Needs 0.1.8 or later
    Sessions,
    /// Devices sync their documents through nodes of both versions. Needs 0.1.8 or later
    Documents,
    /// Each node has a data directory
    Disks,
    /// No node has a data directory
    Memory,
    /// With data directories, and the configuration file that the earlier commit documents
    Package,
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
        if self.service {
            let old = release::service(&self.commit, profile)?;
            let new = Programs {
                service: build("service", profile)?,
                node: build("dd-node", profile)?,
            };
            service::upgrade::up_and_down(&self.commit, &old, &new)?;
        }
        for &setup in &self.setups {
            println!("Setup: {setup:?}");
            let outcome = match setup {
                Setup::Sessions => self.run_web_service(profile),
                Setup::Documents => self.run_documents(profile),
                Setup::Disks | Setup::Memory | Setup::Package => self.run_nodes(setup, profile),
            };
            outcome.with_context(|| format!("the setup {setup:?}"))?;
        }
        Ok(())
    }

    fn run_web_service(&self, profile: Profile) -> Result<()> {
        let old = match (&self.old, &self.old_web_service) {
            (None, _) => release::web_service(&self.commit, profile)?,
            (Some(_), Some(old)) => old.clone(),
            (Some(_), None) => bail!("pass --old-web-service too, or choose others with --setup"),
        };
        sessions::up_and_down(&old, &build("web_service", profile)?)
    }

    fn run_documents(&self, profile: Profile) -> Result<()> {
        ensure!(
            self.old.is_none(),
            "this needs a revision: choose others with --setup"
        );
        documents::upgrade::run(&release::process_checks(&self.commit, profile)?)
    }

    fn run_nodes(&self, setup: Setup, profile: Profile) -> Result<()> {
        let old = &match &self.old {
            Some(old) => old.clone(),
            None => release::dd_node(&self.commit, profile)?,
        };
        let new = &build("dd-node", profile)?;
        let file = (setup == Setup::Package).then(|| OptionsFile::of_release(&self.commit));
        let mut file = file.transpose()?;
        let mut options = self.options();
        options.extend(file.as_ref().map(OptionsFile::argument));
        let mut cluster = Cluster::prepare(Settings {
            program: Some(old.to_owned()),
            options,
            secret: Some("upgrade"),
            disks: setup != Setup::Memory,
            redis: true,
            status_pages: true,
            primary: primary::is_supported_by(old)?,
            relays: false,
            fast_probes: false,
            ..Settings::default()
        })?;
        self.up_and_down(&mut cluster, old, new, file.as_mut())
            .inspect_err(|_| cluster.settings.transcript.print())
    }

    fn up_and_down(
        &self,
        cluster: &mut Cluster,
        old: &Path,
        new: &Path,
        file: Option<&mut OptionsFile>,
    ) -> Result<()> {
        cluster.spawn_all()?;
        for at in cluster.all() {
            cluster.ready_client(at)?;
        }
        // Former members only change the files, and one cluster is enough to show that.
        if self.former_members > 0 && cluster.settings.disks && file.is_none() {
            self.age(cluster).context("adding former members")?;
        }
        let has_idle_timeout = idle_timeout::set(cluster).context("setting an idle timeout")?;
        let mut workloads = Vec::from_iter((0..NODES.len()).map(|n| Workload::new(n, self.seed)));
        self.fill(cluster, &mut workloads)
            .context("filling the store")?;
        if let Some(file) = file {
            file.adapt_to(new)?;
        }
        let mut last_id = 0;
        for (verb, program) in [("upgrade", new), ("roll back", old)] {
            cluster.settings.program = Some(program.to_owned());
            for (at, name) in NODES.iter().enumerate() {
                let step = self.step(cluster, &mut workloads, at);
                let summary = step.with_context(|| format!("{verb} {name}"))?;
                println!("{verb} {name}: {summary}");
                if cluster.settings.primary {
                    let checked = primary::check(cluster, &mut last_id);
                    let primary = checked.with_context(|| format!("after {verb} {name}"))?;
                    println!("    all primary ports lead to {primary}");
                }
                // This direction gives every client a turn on a node that restarts.
                workloads.rotate_left(1);
            }
            if has_idle_timeout {
                let checked = match verb {
                    "upgrade" => idle_timeout::replace(cluster),
                    _ => idle_timeout::check_keys(cluster, true),
                };
                checked.with_context(|| format!("the idle timeout, after the last {verb}"))?;
            }
        }
        (0..NODES.len()).try_for_each(|at| cluster.terminate(at))?;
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

    fn age(&self, cluster: &mut Cluster) -> Result<()> {
        (0..self.former_members)
            .try_for_each(|n| cluster.add_former_member(&format!("pod-{n}")))?;
        let timeout = PollTimeout::after(SEALING_TIMEOUT);
        for node in cluster.nodes() {
            loop {
                let status = fetch_json(node.page()?, "/status.json")?;
                let sealed = status["sealed"].as_u64();
                let sealed = sealed.context("the status does not count seals")?;
                if sealed >= self.former_members {
                    break;
                }
                timeout.wait(format_args!("only {sealed} were sealed"))?;
            }
        }
        Ok(())
    }

    fn fill(&self, cluster: &mut Cluster, workloads: &mut [Workload]) -> Result<()> {
        let mut fill_to = |percent: u64, next: fn(&mut Workload) -> Write| -> Result<()> {
            let mut client = cluster.node(0)?.client()?;
            // An evicting node may never be seen above the threshold, so also stop once it evicts.
            while info(&mut client, "memory", "used_memory")? < self.max_memory * MB * percent / 100
                && info(&mut client, "stats", "evicted_keys")? == 0
            {
                for n in 0..FILL_BATCH {
                    let workload = &mut workloads[n % NODES.len()];
                    let write = next(workload);
                    send(&mut client, &write.commands)?;
                    workload.confirm(write);
                }
            }
            Ok(())
        };
        match self.store {
            Store::Small => {}
            Store::HalfFull => fill_to(50, Workload::new_session)?,
            Store::FullCache => {
                fill_to(25, Workload::new_session)?;
                fill_to(90, Workload::new_cache_entry)?;
            }
        }
        cluster.await_converged(&cluster.all())
    }

    /// Restarts node `at` under load, and checks the result. Returns a summary.
    fn step(&self, cluster: &mut Cluster, workloads: &mut [Workload], at: usize) -> Result<String> {
        let load = Load {
            interval: Duration::from_secs(1) / self.rate,
            fills_cache: self.store == Store::FullCache,
            is_done: AtomicBool::new(false),
        };
        let ready = cluster
            .nodes()
            .map(|node| Ok(Ready::new(node.redis()?.to_owned())));
        let ready = ready.collect::<Result<Vec<_>>>()?;
        let (restart, tallies) = scope(|scope| {
            let clients = workloads.iter_mut().zip(&ready);
            let clients = clients.map(|(workload, node)| scope.spawn(|| load.run(workload, node)));
            let clients: Vec<_> = clients.collect();
            let restart = self.restart(cluster, at, &ready[at]);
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
        self.tamper(cluster, &workloads[0])?;
        sleep(EXPIRY_TIME);
        cluster.await_connected()?;
        cluster.await_converged(&cluster.all())?;
        for (at, name) in NODES.iter().enumerate() {
            self.check(cluster, at, workloads)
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
            workloads
                .iter()
                .map(|workload| workload.ledger.keys().count())
                .sum::<usize>(),
            info(&mut cluster.node(at)?.client()?, "memory", "used_memory")? / MB,
        ))
    }

    /// Restarts node `at`, and returns how long it took from its start until it was ready.
    fn restart(&self, cluster: &mut Cluster, at: usize, ready: &Ready) -> Result<Duration> {
        sleep(LOAD_TIME);
        ready.set(None);
        cluster.terminate(at)?;
        sleep(Duration::from_secs(self.down));
        match self.broken {
            Some(Promise::Availability) => {
                let mut peer = cluster.node((at + 1) % NODES.len())?.client()?;
                send(&mut peer, &[format!("SETRANGE filler {} x", 2 * MB)])?;
                cluster.settings.options = vec![format!("--max-memory={MB}")];
            }
            Some(Promise::Convergence) => cluster.settings.secret = Some("wrong"),
            _ => {}
        }
        let began = Instant::now();
        cluster.spawn(at)?;
        cluster.ready_client(at)?;
        ready.set(Some(cluster.node(at)?.redis()?.to_owned()));
        let took = began.elapsed();
        if cluster.settings.disks {
            ensure_nothing_is_aside(&cluster.data(at))?;
        }
        sleep(LOAD_TIME);
        Ok(took)
    }

    /// Checks that node `at` holds exactly what the clients wrote.
    fn check(&self, cluster: &mut Cluster, at: usize, workloads: &[Workload]) -> Result<()> {
        let mut client = cluster.node(at)?.client()?;
        workloads
            .iter()
            .try_for_each(|workload| workload.check_all(&mut client))?;
        let expected: u64 = workloads.iter().map(Workload::counted).sum();
        let found = client.ask(&format!("GET {SHARED_COUNTER}"))?;
        ensure!(
            found == format!("\"{expected}\""),
            "a counter is wrong: {SHARED_COUNTER} is {found}, not {expected}"
        );
        if self.store == Store::FullCache {
            // Eviction starts at 90 %, so a store that is much emptier has dropped too much.
            let percent =
                info(&mut client, "memory", "used_memory")? * 100 / (self.max_memory * MB);
            ensure!(
                percent >= 70,
                "the cache is lost: the store is only {percent} % full"
            );
        }
        Ok(())
    }

    /// Changes a key behind the clients' backs, if `--break` asks for it.
    fn tamper(&self, cluster: &mut Cluster, workload: &Workload) -> Result<()> {
        let session = |is_deleted: bool| {
            let ledger = &workload.ledger;
            ledger
                .keys()
                .filter(|key| key.kind == Kind::Session)
                .find(|key| ledger.confirmed(*key).is_empty() == is_deleted)
                .context("no suitable key: raise --rate")
        };
        let command = match self.broken {
            Some(Promise::Writes) => format!("DEL {}", session(false)?),
            Some(Promise::Deletes) => format!("SET {} value", session(true)?),
            Some(Promise::Counters) => format!("INCR {SHARED_COUNTER}"),
            Some(Promise::Ttls) => format!("PERSIST {}", session(false)?),
            Some(Promise::Availability | Promise::Convergence) | None => return Ok(()),
        };
        send(&mut cluster.node(0)?.client()?, &[command]).map(drop)
    }
}

/// Fails if a node could not read its file in `data`. It would fetch its data from the others, which
/// hides that from the clients.
fn ensure_nothing_is_aside(data: &Path) -> Result<()> {
    for file in data.read_dir()? {
        let name = file?.file_name();
        ensure!(
            !name.to_string_lossy().starts_with("aside-"),
            "the node could not read its data file, and kept it as {name:?}"
        );
    }
    Ok(())
}
