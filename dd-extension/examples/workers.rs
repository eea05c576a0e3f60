//! A fleet of workers: a service registry, shards that follow it, a task that runs on one node, and
//! a scheduled job.
//!
//! This starts three of them. Stop one with `kill %1`, or crash it with `kill -9 %1`.
//!
//! ```sh
//! cargo build -p dd-extension --example workers
//! export CLUSTER_SECRET=$(openssl rand -hex 32)
//! target/debug/examples/workers a /tmp/workers 127.0.0.1:{7401,7402,7403} &
//! target/debug/examples/workers b /tmp/workers 127.0.0.1:{7402,7401,7403} &
//! target/debug/examples/workers c /tmp/workers 127.0.0.1:{7403,7401,7402} &
//! ```
//!
//! `cargo xtask workers` checks this program through a crash, a partition and a rolling restart.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dd_extension::certificates::SharedSecret;
use dd_extension::disk::Durability;
use dd_extension::types::LwwRegister;
use dd_extension::{
    Budgets, ClusterConfig, DistributedData, Error, ErrorKind, FencingToken, Keys, LeaderGuard,
    NodeId, OwnedKeys, Role, SpendError, Store, StoreConfig,
};
use futures::FutureExt;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

static DD: DistributedData = DistributedData::new();

#[tokio::main]
async fn main() -> Result<(), Error> {
    let shutdown = stop_signal()?;
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, directory, address, others @ ..] = &args[..] else {
        return Err(Error::other(
            "usage: workers NAME DIRECTORY ADDRESS OTHER_ADDRESS...",
        ));
    };
    let directory = Path::new(directory);
    let secret = std::env::var("CLUSTER_SECRET")
        .map_err(|_| Error::other("set CLUSTER_SECRET to the output of `openssl rand -hex 32`"))?;
    let secret = SharedSecret::new(&"workers".parse()?, &[secret])?;
    let mut config = ClusterConfig::new(address.parse()?)
        .secret(secret, name.parse()?)
        .nodes(1 + others.len())
        .data(directory.join(name));
    for other in others {
        config = config.seed(other);
    }
    // With this, fencing tokens and the job's budget survive a power loss on all nodes.
    let mut settings = StoreConfig::default();
    settings.durability = Durability::Acknowledged;
    let plan = directory.join("plan.txt");
    // The stop at the end removes the node from the registry, and hands its role over.
    DD.run_until(shutdown, config, settings, async |_, store, stopping| {
        store.ready().await?;
        println!("ready");
        tokio::select! {
            biased;
            () = stopping => Ok(()),
            result = run_worker(&store, address) => result,
            result = run_singleton(&store, &plan) => result,
            result = report_leaders(&store) => result,
            result = run_schedule(&store) => result,
        }
    })
    .await
}

/// Installs handlers for Ctrl-C and for the SIGTERM that stops a container, and returns a future
/// that waits for either.
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let (mut interrupt, mut terminate) = {
        use tokio::signal::unix::{SignalKind, signal};
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        )
    };
    #[cfg(windows)]
    let (mut interrupt, mut terminate) = {
        use tokio::signal::windows::{ctrl_c, ctrl_shutdown};
        (ctrl_c()?, ctrl_shutdown()?)
    };
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

const SERVICES: OwnedKeys<LwwRegister<String>> = Keys::owned("service/");
const SHARDS: u64 = 12;

/// Registers this node, and recomputes its shards whenever a worker comes or goes.
async fn run_worker(store: &Store, address: &str) -> Result<(), Error> {
    let key = store.own(&SERVICES, "worker")?;
    while let Err(error) = store.update(&key, |it| it.set(address)) {
        // Keep the process running, because its other work may be what frees the memory.
        if !matches!(error.kind(), ErrorKind::Full | ErrorKind::Unavailable) {
            return Err(error.into());
        }
        eprintln!("cannot register yet: {error}");
        sleep(Duration::from_secs(1)).await;
    }
    let mut changes = store.subscribe_all(&SERVICES.of_all("worker"))?;
    let mut workers = BTreeMap::new();
    while let Some(batch) = changes.next_batch().await {
        for (key, change) in batch {
            let Some((node, _)) = SERVICES.owner_of(&key) else {
                continue;
            };
            match change.after().get() {
                Ok(Some(address)) => workers.insert(node, address),
                Ok(None) => workers.remove(&node),
                Err(error) => {
                    eprintln!("ignoring the worker {node}: {error}");
                    workers.remove(&node)
                }
            };
        }
        let shards: Vec<_> = (0..SHARDS)
            .filter(|shard| owner(*shard, &workers) == Some(store.node()))
            .collect();
        let names: Vec<_> = workers.keys().map(NodeId::as_str).collect();
        println!("workers {names:?}, my shards {shards:?}");
    }
    Ok(())
}

/// Picks the owner of `shard` by rendezvous hashing, which only moves the shards of a worker that
/// comes or goes. All nodes need the same hash, and that of `std` can change between releases.
fn owner(shard: u64, workers: &BTreeMap<NodeId, String>) -> Option<&NodeId> {
    let mix = |hash: u64, byte: u8| {
        (hash.rotate_left(29) ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    };
    workers.keys().max_by_key(|node| {
        node.as_str()
            .bytes()
            .chain(shard.to_le_bytes())
            .fold(0, mix)
    })
}

const PLANNER: Role = Role::new("planner");

/// Runs `keep_planning` whenever this node leads, until the store stops.
async fn run_singleton(store: &Store, plan: &Path) -> Result<(), Error> {
    let task = |leader| catch_panic(keep_planning(leader, plan));
    Ok(PLANNER.run(store, task).await?)
}

/// Turns a panic into an error, after which this node campaigns again.
async fn catch_panic(task: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let outcome = AssertUnwindSafe(task).catch_unwind().await;
    outcome.unwrap_or_else(|_| Err(Error::other("the task panicked")))
}

/// Writes a plan every second. If that fails or hangs, another node gets its turn.
async fn keep_planning(leader: Arc<LeaderGuard>, plan: &Path) -> Result<(), Error> {
    println!("leading with token {}", leader.token());
    loop {
        sleep(Duration::from_secs(1)).await;
        leader.confirm().await?;
        // The process can be paused right here, so the write has to carry the token.
        let (plan, token) = (plan.to_owned(), leader.token());
        let write = spawn_blocking(move || write_fenced(&plan, token, "the latest plan"));
        let write = timeout(Duration::from_secs(10), write).await;
        write.map_err(Error::other)?.map_err(Error::other)??;
    }
}

/// Stands in for your database, which must check the token and write in one atomic step.
fn write_fenced(path: &Path, token: FencingToken, text: &str) -> Result<(), Error> {
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.lock()?;
    if let Some(greatest) = io::read_to_string(&file)?.lines().next()
        && token < greatest.parse()?
    {
        return Err(Error::other("a later leader has written the plan"));
    }
    let contents = format!("{token}\n{text}\n");
    file.rewind()?;
    file.write_all(contents.as_bytes())?;
    Ok(file.set_len(contents.len() as u64)?)
}

/// Prints the planner's node whenever it changes.
async fn report_leaders(store: &Store) -> Result<(), Error> {
    let mut leaders = PLANNER.watch(store)?;
    loop {
        match leaders.next().await? {
            Some(node) => println!("the planner runs on {node}"),
            None => println!("the planner runs nowhere"),
        }
    }
}

const PERIOD: Duration = Duration::from_secs(10);
const JOBS: Budgets = Budgets::every(PERIOD, 1, "jobs/");

/// Sends a report from at most one node in each period. Run this on every node.
async fn run_schedule(store: &Store) -> Result<(), Error> {
    let jobs = store.budgets(&JOBS)?;
    let now = || store.now().duration_since(UNIX_EPOCH).unwrap_or_default();
    loop {
        let start = now().as_secs();
        match jobs.spend("report", 1).await {
            Ok(()) => println!(
                "sending the report, claimed at {start}..={}",
                now().as_secs()
            ),
            Err(SpendError::Spent { .. }) => {} // A node has taken this period's turn.
            Err(error) => eprintln!("cannot schedule the report: {error}"),
        }
        sleep(PERIOD / 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_remains_after_the_task_has_panicked_on_every_node() {
    let cluster = dd_testkit::TestCluster::start(StoreConfig::default()).await;
    let role = PLANNER.allow_token_reset();
    let starts = std::cell::Cell::new(0);
    let work = async || {
        starts.set(starts.get() + 1);
        assert!(starts.get() > 6, "a bad job");
        std::future::pending().await
    };
    let run = async |node| {
        role.run(&cluster.store(node), |_| catch_panic(work()))
            .await
    };
    let all = futures::future::join_all(["a", "b", "c"].map(run));
    assert!(timeout(Duration::from_secs(60), all).await.is_err());
    assert_eq!(starts.get(), 7);
}
