//! Measures how long bulk work holds the replica lock, and how long request handlers wait for it.

mod holds;
mod probes;

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use clap::Args;
use dd_extension::types::LwwRegister;
use dd_extension::{Cluster, ClusterConfig, Keys, Store, StoreConfig};

use super::report::{About, Column, Output, Report, cells, number, text};
use super::threads::{self, Node, until};
use super::{block_on, disk, traffic};

const STORED: Keys<LwwRegister<String>> = Keys::with_prefix("cache/");
const EXPIRING: Keys<LwwRegister<String>> = Keys::with_prefix("login/");
const VALUE_SIZE: usize = 100;
const NODES: usize = 3;
/// Number of transactions that a member misses during its restart. Its peers keep track of 16 384.
const MISSED: usize = 16_000;
/// Number of writes between two waits for room.
const BATCH: usize = 200;
/// Duration of the measurement without an event.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// Time after an event for the work that follows it, such as a commit and tombstone collection.
const SETTLE_TIME: Duration = Duration::from_millis(1500);
/// Time between two status calls. Each takes a snapshot, which slows down the node's changes.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// The longest hold that bulk work should cause.
const TARGET: Duration = Duration::from_millis(3);

const COLUMNS: [Column; 9] = [
    text("event", 12),
    number("took", "s", 2),
    number("frames", "MB", 2),
    number("read, p99.9", "ms", 1),
    number("update, p99.9", "ms", 1),
    number("baseline, p99.9", "ms", 1),
    number("holds over 3 ms", "", 0),
    number("longest hold", "ms", 2),
    text("taken at", 24),
];

/// Measure how long a bulk write, mass expiry, a sync, a backup and a compaction block other calls
#[derive(Debug, Args)]
pub(crate) struct Stalls {
    /// Number of keys that the store holds throughout
    #[arg(long, default_value_t = 500_000)]
    keys: usize,
    /// Number of keys that one node writes in bulk, and that then expire together
    #[arg(long, default_value_t = 100_000)]
    bulk: usize,
    /// Seconds from the start of the bulk write until its keys expire
    #[arg(long, default_value_t = 10)]
    ttl: u64,
    /// Number of threads that only compute, to saturate the machine
    #[arg(long, default_value_t = 0)]
    busy: usize,
    /// Don't measure the holds, which takes two system calls for each
    #[arg(long)]
    no_holds: bool,
}

impl Stalls {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!("Waits for the replica lock, beside {} keys", self.keys),
            counted: format!(
                "Three in-process nodes with data directories, and {} threads that only compute. \
                 The first node writes {} keys with one deadline. On the second, one thread \
                 reads and one updates every 2 ms, and it makes the backup and the compaction. \
                 The baseline is a thread that sleeps for 50 µs instead. In a sync, an \
                 empty node joins, and in a return, a member has missed many transactions. Holds \
                 are those of all running nodes, for reading or writing, in CPU time of the holder.",
                self.busy, self.bulk
            ),
            columns: &COLUMNS,
        });
        if !self.no_holds {
            holds::start()?;
        }
        let directory = tempfile::tempdir()?;
        let folder = |at: usize| directory.path().join(threads::name(at));
        let addresses = threads::addresses(NODES + 1)?;
        let start = |at: usize| {
            let config = ClusterConfig::new(addresses[at]).identity(threads::identity(at)?);
            let (config, settings) = (config.data(folder(at)), StoreConfig::default());
            match at {
                0 => Node::start_as(Cluster::bootstrap(config), settings),
                _ => Node::start_as(
                    Cluster::join(config.seed(addresses[0].to_string())),
                    settings,
                ),
            }
        };
        let mut nodes = threads::connected((0..NODES).map(start).collect::<Result<_>>()?)?;
        if !self.no_holds {
            holds::check_spans()?;
        }
        let (writer, serving) = (&nodes[0].store, &nodes[1].store);
        write(&nodes, &STORED, self.keys, None)?;
        sleep(SETTLE_TIME);

        let mut measure = |event: &str, run: &mut dyn FnMut() -> Result<()>| {
            self.measure(&mut report, &nodes, event, run)
        };
        measure("nothing", &mut || {
            sleep(IDLE_TIME);
            Ok(())
        })?;
        let keys = writer.status()?.replica.keys;
        let deadline = SystemTime::now() + Duration::from_secs(self.ttl);
        measure("bulk write", &mut || {
            write(&nodes, &EXPIRING, self.bulk, Some(deadline))
        })?;
        let left = deadline.duration_since(SystemTime::now());
        ensure!(left.is_ok(), "the bulk write took too long: raise --ttl");
        sleep(left?.saturating_sub(SETTLE_TIME));
        measure("expiry", &mut || {
            (nodes.iter()).try_for_each(|node| {
                until("the expired keys are freed", || {
                    sleep(STATUS_INTERVAL);
                    Ok(node.store.status()?.replica.keys <= keys)
                })
            })
        })?;
        let backup = directory.path().join("backup");
        measure("backup", &mut || {
            block_on(async { Ok(serving.backup(&backup).await.map(drop)?) })
        })?;
        measure("compaction", &mut || compact(serving, &folder(1)))?;
        let mut joined = None;
        measure("sync", &mut || load(joined.insert(start(NODES)?)))?;

        nodes.pop().map(Node::stop).transpose()?;
        nodes.extend(joined);
        let deadline = SystemTime::now() + Duration::from_secs(3600);
        write(&nodes, &EXPIRING, self.bulk.min(MISSED), Some(deadline))?;
        let mut returned = None;
        self.measure(&mut report, &nodes, "return", &mut || {
            load(returned.insert(start(NODES - 1)?))
        })?;
        nodes.into_iter().chain(returned).try_for_each(Node::stop)?;
        Ok(report)
    }

    fn measure(
        &self,
        report: &mut Report<'_>,
        nodes: &[Node],
        event: &str,
        run: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        let (before, mut took) = (traffic::sent(nodes)?, Duration::ZERO);
        holds::take();
        let latencies = probes::beside(&nodes[1].store, self.busy, || {
            let began = Instant::now();
            run()?;
            took = began.elapsed();
            sleep(SETTLE_TIME);
            Ok(())
        })?;
        let holds = holds::take();
        let longest = holds.first();
        let place = longest.map(|hold| {
            let file = hold.file.rsplit("src/").next().unwrap_or_default();
            format!("{file}:{}", hold.line)
        });
        report.row(cells![
            event,
            took.as_secs_f64(),
            traffic::sent(nodes)?.since(before).frames as f64 / 1e6,
            latencies.read.micros(99.9) / 1e3,
            latencies.update.micros(99.9) / 1e3,
            latencies.baseline.micros(99.9) / 1e3,
            (!self.no_holds).then(|| holds.partition_point(|hold| hold.time > TARGET)),
            longest.map(|hold| hold.time.as_secs_f64() * 1e3),
            place,
        ])
    }
}

/// Writes `count` of `keys` on the first node, in random order, and waits until all have them.
fn write(
    nodes: &[Node],
    keys: &Keys<LwwRegister<String>>,
    count: usize,
    deadline: Option<SystemTime>,
) -> Result<()> {
    let (store, value) = (&nodes[0].store, "v".repeat(VALUE_SIZE));
    block_on(async {
        for at in 0..count {
            if at % BATCH == 0 {
                store.wait_for_room().await?;
            }
            let key = keys.key(super::chitchat::spread(at));
            match deadline {
                None => store.update(&key, |register| register.set(&value))?,
                Some(_) => store.update_together(|keys| {
                    keys.edit(&key).set(&value);
                    keys.expire_at(&key, deadline);
                })?,
            }
        }
        let token = store.token()?;
        for node in nodes {
            node.store.caught_up_to(&token).await?;
        }
        Ok(())
    })
}

/// Waits until the starting `node` is ready.
fn load(node: &Node) -> Result<()> {
    // It serves no requests yet, and commits a reconciliation in one step.
    node.runtime.spawn(async { holds::ignore_this_thread() });
    block_on(async { Ok(node.store.ready().await?) })
}

fn compact(store: &Store, folder: &Path) -> Result<()> {
    let before = disk::newest(folder)?;
    store.compact()?;
    until("the file is compacted", || {
        Ok(disk::newest(folder)? > before)
    })
}
