//! A Redis primary with its replicas, or a cluster of nodes, whose CPU time can be measured.

use std::collections::BTreeMap;
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{Cluster, Settings};
use dd_testkit::redis::{Redis, request};
use tempfile::TempDir;

use super::redis_client::{ask, connect, start_program};

/// Number of commands that [`Setup::send_all`] sends before it reads their replies.
const SEND_BATCH: usize = 100;
/// Maximum time for replicas to catch up after a run.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);
/// The servers count as idle once they use at most [`IDLE_CPU`] of CPU time in this interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CPU: Duration = Duration::from_millis(3);
/// Maximum number of intervals to wait for a setup to become idle.
const MAX_IDLE_INTERVALS: usize = 100;

/// The server processes of one system. Clients use the first. Dropping this kills them.
pub(super) struct Setup {
    addresses: Vec<String>,
    redis: Vec<Redis>,
    cluster: Option<Cluster>,
    _directory: Option<TempDir>,
}

/// The CPU time of each server thread in nanoseconds, keyed by the thread's directory in `/proc`.
pub(super) struct CpuTimes(BTreeMap<PathBuf, u64>);

impl CpuTimes {
    /// Reads the CPU times of the `processes`. They are empty on systems other than Linux.
    pub(super) fn of(processes: impl Iterator<Item = u32>) -> Self {
        let tasks = |id| read_dir(format!("/proc/{id}/task"));
        let threads = processes.flat_map(tasks).flatten().flatten();
        let time = |thread: PathBuf| {
            // Read `schedstat`, because `stat` rounds CPU times to 10 ms.
            let text = read_to_string(thread.join("schedstat")).ok()?;
            Some((thread, text.split(' ').next()?.parse().ok()?))
        };
        Self(threads.filter_map(|thread| time(thread.path())).collect())
    }

    /// Returns the user and system time since `before`, if the system reports it.
    pub(super) fn since(self, before: &Self) -> Option<Duration> {
        let used = |(thread, now): (PathBuf, u64)| {
            now.saturating_sub(before.0.get(&thread).copied().unwrap_or(0))
        };
        let nanos = self.0.into_iter().map(used).sum();
        (!before.0.is_empty()).then(|| Duration::from_nanos(nanos))
    }
}

impl Setup {
    /// Starts `count` servers of `program` with the options `extra`: a primary and its replicas.
    pub(super) fn redis(program: &Path, count: usize, extra: &[&str]) -> Result<Self> {
        let directory = tempfile::tempdir().context("creating a directory for Redis")?;
        let path = directory
            .path()
            .to_str()
            .context("the directory for Redis")?;
        let mut redis: Vec<Redis> = Vec::new();
        for index in 0..count {
            let file = format!("{index}.rdb");
            let mut options = vec!["--dir", path, "--dbfilename", &file];
            let log = format!("{index}.aof");
            options.extend(["--appendfilename", &log, "--repl-diskless-sync-delay", "0"]);
            options.extend(extra);
            let primary = redis
                .first()
                .map(|first| first.address().port().to_string());
            if let Some(port) = &primary {
                options.extend(["--replicaof", "127.0.0.1", port]);
            }
            redis.push(start_program(program, &options)?);
        }
        let addresses = redis.iter().map(|server| server.address().to_string());
        Self {
            addresses: addresses.collect(),
            redis,
            cluster: None,
            _directory: Some(directory),
        }
        .settled()
    }

    /// Starts `count` nodes of `program`. They connect directly, because a relay would take CPU
    /// time from them.
    pub(super) fn nodes(program: &Path, count: usize, settings: &Settings) -> Result<Self> {
        let mut cluster = Cluster::prepare(Settings {
            nodes: count,
            program: Some(program.to_owned()),
            redis: true,
            relays: false,
            ..settings.clone()
        })?;
        cluster.spawn_all()?;
        let addresses = cluster.nodes().map(|node| node.redis().map(str::to_owned));
        Self {
            addresses: addresses.collect::<Result<_>>()?,
            redis: Vec::new(),
            cluster: Some(cluster),
            _directory: None,
        }
        .settled()
    }

    /// Returns the address that clients use.
    pub(super) fn address(&self) -> &str {
        &self.addresses[0]
    }

    /// Sends `commands`, whose words are separated by spaces. Fails on an error reply.
    pub(super) fn send_all(&self, commands: impl Iterator<Item = String>) -> Result<()> {
        let (mut client, mut commands) = (connect(self.address())?, commands.peekable());
        let encode =
            |command: String| request(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        while commands.peek().is_some() {
            let batch: Vec<_> = commands.by_ref().take(SEND_BATCH).map(encode).collect();
            client.send(&batch.concat())?;
            for _ in &batch {
                let reply = client.reply()?;
                ensure!(!reply.starts_with('-'), "error reply: {reply}");
            }
        }
        Ok(())
    }

    /// Waits until every process has all writes and is idle.
    pub(super) fn settle(&self) -> Result<()> {
        let start = Instant::now();
        let mark = retry(start, || ask(self.address(), &["INCR", "mark"]))?;
        for address in &self.addresses[1..] {
            retry(start, || {
                let found = ask(address, &["GET", "mark"])?;
                ensure!(found == mark, "the server at {address} did not catch up");
                Ok(())
            })?;
        }
        for _ in 0..MAX_IDLE_INTERVALS {
            let before = self.cpu_times();
            sleep(IDLE_INTERVAL);
            if self.cpu_since(&before).is_none_or(|used| used <= IDLE_CPU) {
                break;
            }
        }
        Ok(())
    }

    /// Reads the CPU times of all processes.
    pub(super) fn cpu_times(&self) -> CpuTimes {
        CpuTimes::of(self.process_ids())
    }

    /// Returns the user and system time of all processes since `before`, if the system reports it.
    pub(super) fn cpu_since(&self, before: &CpuTimes) -> Option<Duration> {
        self.cpu_times().since(before)
    }

    /// Returns the resident memory of the first process in bytes, if the system reports it.
    pub(super) fn resident(&self) -> Option<f64> {
        let mebibytes = dd_processes::resident(self.process_ids().next()?).ok()?;
        Some(mebibytes * 1024.0 * 1024.0)
    }

    fn settled(self) -> Result<Self> {
        self.settle()?;
        Ok(self)
    }

    pub(super) fn process_ids(&self) -> impl Iterator<Item = u32> {
        let redis = self.redis.iter().map(|server| &server.process);
        let nodes = self
            .cluster
            .iter()
            .flat_map(Cluster::nodes)
            .map(|node| &node.process);
        redis.chain(nodes).map(|process| process.child.id())
    }
}

/// Repeats `attempt` until it succeeds, or until [`CATCH_UP_TIMEOUT`] after `start`.
fn retry<T>(start: Instant, attempt: impl Fn() -> Result<T>) -> Result<T> {
    loop {
        match attempt() {
            Err(_) if start.elapsed() < CATCH_UP_TIMEOUT => sleep(Duration::from_millis(20)),
            outcome => return outcome,
        }
    }
}
