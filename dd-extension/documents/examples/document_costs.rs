//! Measures what an edit of a document costs on three nodes, for the docs. Arguments select the
//! workloads whose names contain them.
//!
//! ```text
//! cargo run --profile checked -p dd-documents --example document_costs
//! ```

use std::alloc::System;
use std::error::Error;
use std::time::{Duration, Instant};

use crdt_core::{Causal, EwFlag, LwwRegister, OrMap, ReplicaId, Timestamp, record};
use dd_documents::Documents;
use dd_store::{Store, StoreConfig};
use dd_testkit::{Rng, TestCluster};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::time::sleep;

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

record! {
    struct Task: "task", TaskView, TaskEdit {
        title: LwwRegister<String>,
        due: LwwRegister<u32>,
        done: EwFlag,
        changed: LwwRegister<u64>,
    }
}

type Tasks = OrMap<u64, Task>;

const NODES: [&str; 3] = ["a", "b", "c"];
const DEVICES: usize = 5;
const NAME: &str = "tasks";
const CACHE_SIZE: usize = 1 << 30;
/// The time that a request of a device takes.
const ROUND_TRIP: Duration = Duration::from_millis(50);
const UNSTEADY_EDITS: usize = 10;

/// A document, and how it is edited.
#[derive(Clone, Copy)]
struct Workload {
    tasks: u64,
    edits: usize,
    /// The number of replica IDs that have written before.
    ids: u64,
    stamp: Stamp,
    /// Whether each device always uses the same node.
    is_sticky: bool,
    /// Whether devices restart and nodes lose their caches, every `UNSTEADY_EDITS`.
    is_unsteady: bool,
    /// Whether a device syncs before each edit, so that no two edits are concurrent.
    polls_first: bool,
}

/// Where each edit records its time, including those of the earlier IDs.
#[derive(Clone, Copy)]
enum Stamp {
    Nowhere,
    /// In one field of the document, which all IDs have therefore written.
    Shared,
    /// In the edited task. Readers take the latest time of any task.
    PerTask,
}

impl Workload {
    /// Makes the edit number `n`.
    fn edit(self, device: &mut Causal<Tasks>, n: u64) -> Result {
        let task = n % self.tasks;
        set_title(device, task, n)?;
        let stamped = match self.stamp {
            Stamp::Nowhere => return Ok(()),
            Stamp::Shared => 0,
            Stamp::PerTask => task,
        };
        device.update_at(NOW, |tasks| tasks.entry(&stamped).changed().set(&n))?;
        Ok(())
    }
}

/// Sizes are in bytes.
#[derive(Debug, Default)]
struct Costs {
    saved: usize,
    between_nodes_per_edit: u64,
    with_device_per_edit: usize,
    requests_per_edit: f64,
    /// The largest ratio of the growth of the store to the saved size.
    stored_ratio: f64,
    /// The time and the allocations of all requests for one edit.
    median_time: Duration,
    median_allocations: usize,
    slowest_request: Duration,
    cold_request: Duration,
    cached: usize,
}

struct Bench {
    cluster: TestCluster<StoreConfig>,
    nodes: [Documents<Tasks>; 3],
    rng: Rng,
    device_bytes: usize,
    /// The duration of each request, and its number of allocations.
    requests: Vec<(Duration, usize)>,
}

fn heap_in_use() -> usize {
    let stats = HEAP.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

fn open(store: &Store, cache_size: usize) -> Documents<Tasks> {
    Documents::new(store, "list/", cache_size)
}

fn set_title(device: &mut Causal<Tasks>, task: u64, n: u64) -> Result {
    let title = format!("Task number {n:020}");
    device.update_at(NOW, |tasks| tasks.entry(&task).title().set(&title))?;
    Ok(())
}

fn document(workload: Workload, rng: &mut Rng) -> Result<Causal<Tasks>> {
    let mut tasks = Causal::<Tasks>::new(ReplicaId::new(rng.next_u64(), 0));
    for task in 0..workload.tasks {
        set_title(&mut tasks, task, rng.next_u64())?;
        tasks.update_at(NOW, |tasks| {
            tasks.entry(&task).due().set(&20_000);
            tasks.entry(&task).done().enable();
        })?;
    }
    for id in 0..workload.ids {
        tasks = tasks.fork(ReplicaId::new(rng.next_u64(), 0))?;
        workload.edit(&mut tasks, id)?;
    }
    Ok(tasks)
}

impl Bench {
    /// Syncs the device number `at`, through its own node or a random one for each request.
    async fn sync(&mut self, at: usize, device: &mut Causal<Tasks>, is_sticky: bool) -> Result {
        loop {
            let node = if is_sticky { at } else { self.rng.below(3) };
            let (name, request) = (at.to_string(), device.sync_message("server"));
            let (allocations, start) = (Region::new(HEAP), Instant::now());
            let response = self.nodes[node % 3].sync(NAME, &name, &request).await?;
            let cost = (start.elapsed(), allocations.change().allocations);
            self.requests.push(cost);
            self.device_bytes += request.len() + response.len();
            sleep(ROUND_TRIP).await;
            device.receive("server", &response)?;
            if !device.needs_sync("server") {
                return Ok(());
            }
        }
    }

    fn bytes_between_nodes(&self) -> Result<u64> {
        let mut bytes = 0;
        for node in NODES {
            let sent = self.cluster.store(node).status()?.replica.counts.sent;
            bytes += sent.kinds().iter().map(|(_, it)| it.bytes).sum::<u64>();
        }
        Ok(bytes)
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn measure(workload: Workload) -> Result<Costs> {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let store = cluster.store("a");
    let stored = || store.by_bytes().memory_in_use().unwrap_or_default();
    let empty_store = stored();
    let mut bench = Bench {
        nodes: NODES.map(|node| open(&cluster.store(node), CACHE_SIZE)),
        cluster,
        rng: Rng::new(1),
        device_bytes: 0,
        requests: Vec::new(),
    };
    let original = document(workload, &mut bench.rng)?;
    bench.nodes[0].merge(NAME, &original.save()).await?;
    bench.cluster.converged().await;
    let mut devices = Vec::new();
    for at in 0..DEVICES {
        let mut device = original.fork(ReplicaId::new(bench.rng.next_u64(), 0))?;
        for _ in 0..20 {
            bench.sync(at, &mut device, workload.is_sticky).await?;
        }
        devices.push(device);
    }

    let (mut costs, sent_before) = (Costs::default(), bench.bytes_between_nodes()?);
    (bench.device_bytes, bench.requests) = (0, Vec::new());
    let (mut times, mut allocations) = (Vec::<Duration>::new(), Vec::<usize>::new());
    for edit in 0..workload.edits {
        let (at, random) = (bench.rng.below(DEVICES), bench.rng.next_u64());
        if workload.is_unsteady && edit % UNSTEADY_EDITS == 0 {
            devices[at] = Causal::load(&devices[at].save(), ReplicaId::new(random, 0))?;
            let node = bench.rng.below(NODES.len());
            bench.nodes[node] = open(&bench.cluster.store(NODES[node]), CACHE_SIZE);
        }
        if workload.polls_first {
            bench.sync(at, &mut devices[at], workload.is_sticky).await?;
        }
        workload.edit(&mut devices[at], random)?;
        let first = bench.requests.len();
        bench.sync(at, &mut devices[at], workload.is_sticky).await?;
        times.push(bench.requests[first..].iter().map(|it| it.0).sum());
        allocations.push(bench.requests[first..].iter().map(|it| it.1).sum());
        if edit % (workload.edits / 100) == 0 {
            costs.saved = bench.nodes[0].save(NAME)?.len();
            let ratio = (stored() - empty_store) as f64 / costs.saved as f64;
            costs.stored_ratio = costs.stored_ratio.max(ratio);
        }
    }
    let between_nodes = bench.bytes_between_nodes()? - sent_before;
    costs.between_nodes_per_edit = between_nodes / workload.edits as u64;
    costs.with_device_per_edit = bench.device_bytes / workload.edits;
    costs.requests_per_edit = bench.requests.len() as f64 / workload.edits as f64;
    times.sort();
    allocations.sort_unstable();
    costs.median_time = times[times.len() / 2];
    costs.median_allocations = allocations[allocations.len() / 2];
    let slowest = bench.requests.iter().map(|it| it.0).max();
    costs.slowest_request = slowest.unwrap_or_default();

    let (cold, heap, start) = (open(&store, CACHE_SIZE), heap_in_use(), Instant::now());
    cold.get(NAME)?;
    costs.cold_request = start.elapsed();
    costs.cached = heap_in_use() - heap;
    Ok(costs)
}

fn plain(tasks: u64, edits: usize) -> Workload {
    Workload {
        tasks,
        edits,
        ids: 0,
        stamp: Stamp::Nowhere,
        is_sticky: false,
        is_unsteady: false,
        polls_first: false,
    }
}

fn aged(ids: u64) -> Workload {
    Workload {
        ids,
        ..plain(1000, 2000)
    }
}

fn main() -> Result {
    let unsteady = |ids| Workload {
        is_unsteady: true,
        ..aged(ids)
    };
    let sticky = Workload {
        is_sticky: true,
        ..aged(1000)
    };
    let stamped = |stamp, edits| Workload {
        stamp,
        edits,
        ..aged(1000)
    };
    let names = Vec::from_iter(std::env::args().skip(1));
    for (name, workload) in [
        ("1000 tasks", plain(1000, 4000)),
        ("10 000 tasks", plain(10_000, 20_000)),
        ("1000 IDs", aged(1000)),
        ("1000 IDs, one node per device", sticky),
        ("1000 IDs, with restarts and evictions", unsteady(1000)),
        ("4000 IDs", aged(4000)),
        ("4000 IDs, with restarts and evictions", unsteady(4000)),
        ("1000 IDs, with a shared stamp", stamped(Stamp::Shared, 200)),
        (
            "1000 IDs, with a shared stamp and a poll before each edit",
            Workload {
                polls_first: true,
                ..stamped(Stamp::Shared, 2000)
            },
        ),
        (
            "1000 IDs, with a stamp per task",
            stamped(Stamp::PerTask, 2000),
        ),
    ] {
        if names.is_empty() || names.iter().any(|it| name.contains(it)) {
            println!("{name}: {:.2?}", measure(workload)?);
        }
    }
    Ok(())
}

/// This is one test, because the allocator counts all threads.
#[test]
fn costs_stay_within_their_bounds() -> Result {
    let (small, large) = (measure(plain(300, 600))?, measure(plain(3000, 1500))?);

    for costs in [&small, &large] {
        assert!(costs.between_nodes_per_edit < 2000, "{costs:?}");
        assert!(costs.with_device_per_edit < 1000, "{costs:?}");
    }
    assert!(large.stored_ratio < 2.0, "{large:?}");
    let (small, large) = (small.median_allocations, large.median_allocations);
    assert!(large < small * 3 / 2, "{small} and {large} allocations");
    check_cache_limit()
}

/// Checks that a full cache takes between a fifth of its limit and all of it.
#[cfg(test)]
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check_cache_limit() -> Result {
    const LIMIT: usize = 2 << 20;
    // Each case has the numbers of documents, tasks, IDs, devices and edits.
    for (count, tasks, ids, devices, edits) in [
        (1000, 1, 0, 1, 1),
        (40, 20, 0, 60, 0),
        (20, 10, 300, 1, 70),
        (12, 1000, 0, 1, 70),
    ] {
        let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
        let (node, mut rng) = (open(&cluster.store("a"), LIMIT), Rng::new(1));
        let workload = Workload {
            ids,
            ..plain(tasks, edits)
        };
        let mut original = document(workload, &mut rng)?;
        let (saved, request) = (original.save(), original.sync_message("server"));
        for name in (0..count).map(|name| name.to_string()) {
            node.merge(&name, &saved).await?;
            for _ in 0..edits {
                let task = rng.next_u64() % tasks;
                node.update(&name, |tasks| tasks.entry(&task).due().set(&1))?;
            }
            for device in 0..devices {
                node.sync(&name, &device.to_string(), &request).await?;
            }
        }
        let full = heap_in_use();
        drop(node);
        sleep(ROUND_TRIP).await;
        let used = full - heap_in_use();
        assert!((LIMIT / 5..LIMIT).contains(&used), "{used} for {count}");
    }
    Ok(())
}
