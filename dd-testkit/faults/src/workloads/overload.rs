//! Backpressure keeps the lag low, never stops a writer, and never delays a read.
//!
//! During the faults, clients only check how long their commands wait. The promises about lag hold
//! on an otherwise healthy cluster, so [`overload_a_slow_link`] checks them after the faults.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dd_store::types::{Context, LwwRegister};
use dd_store::{Key, MAX_WRITE_WAIT, ProblemKind, Store};
use dd_testkit::Rng;
use tokio::time::sleep;

use super::Workload;
use crate::client::{Client, Interrupted, Step};
use crate::history::History;
use crate::world::World;

/// Bandwidth of the slow link, in bytes per second. It carries about 800 writes per second.
const SLOW_LINK: u64 = 100_000;
const FAST_LINK: u64 = 20_000_000;
/// Number of writes in a pipeline, and the pause after it: 2500 writes per second.
const BATCH_SIZE: u64 = 50;
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
const OVERLOAD_TIME: Duration = Duration::from_secs(6);
/// Number of writes that must cross the slow link in that time. Their values alone take 45 % of its
/// capacity, and keys, TTLs and evictions come on top.
const MIN_ARRIVED_WRITES: u64 = 2700;
/// The replication lag at which nodes report a problem. The writes that backpressure admits at the
/// start already take over a second to send.
const MAX_LAG: Duration = Duration::from_secs(3);
/// Time in which the slow link must carry the backlog of a writer that ignored backpressure.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(10);
/// Time in which a node must notice that a peer makes no progress.
const STALL_DETECTION_TIME: Duration = Duration::from_secs(1);
/// How long after a pause a node checks for closed connections before it runs commands.
const STALL_RECOVERY_TIME: Duration = Duration::from_secs(2);

pub(super) struct Overload;

impl Workload for Overload {
    type Session = ();

    const CHECKS: &[&str] = &[
        "a writer was stopped",
        "a read was delayed",
        "the overload did not finish",
        "a peer lags",
        "the link was underused",
        "a write failed",
        "lag was misreported",
        "a silent peer slowed a writer",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let key = client.rng.below(100) as u64;
        write_and_read(client, key, 2).await.map(drop)
    }
}

/// Sets `count` keys from number `first` on, and then reads on the same connection. Returns how
/// long the writes waited.
async fn write_and_read(client: &mut Client, first: u64, count: u64) -> Step<Duration> {
    let value = format!("{:0100}", client.rng.next_u64());
    let sets = (first..first + count).map(|key| format!("SET load:{key} {value}\n"));
    let start = client.world().now();
    client.call(&sets.collect::<String>()).await?;
    let written = client.world().now();
    client.call("GET load:0\nMULTI\nGET load:1\nEXEC").await?;
    let (write_time, read_time) = (written - start, client.world().now() - written);

    let excuse = client.world().disturbance(client.node, start);
    let is_bounded = write_time <= MAX_WRITE_WAIT;
    client.expect_unless(excuse, is_bounded, "a writer was stopped", write_time);
    // After a pause, a node gives connections a moment to report that they were closed.
    let world = client.world();
    let was_paused = world.disturbance(client.node, start.saturating_sub(STALL_RECOVERY_TIME));
    let is_prompt = read_time <= Duration::from_millis(was_paused.is_some().into());
    client.expect_unless(excuse, is_prompt, "a read was delayed", read_time);
    Ok(write_time)
}

/// Overloads node 0 of a converged cluster, and then disables node 1 for good.
pub(crate) async fn overload_a_slow_link(world: &Rc<World>, rng: Rng) {
    let history = Rc::new(History {
        name: "overload",
        world: Rc::clone(world),
        writes: RefCell::default(),
    });
    let mut client = Client::new(history, 0, rng);
    let outcome = async {
        world.network.set_bandwidth(SLOW_LINK);
        lag_stays_bounded(&mut client).await?;
        lag_is_reported(&client).await?;
        world.network.set_bandwidth(FAST_LINK);
        silent_peer_slows_nobody(&mut client).await
    };
    let outcome = outcome.await;
    client.expect(outcome.is_ok(), "the overload did not finish", outcome);
}

fn store(world: &World, node: usize) -> Step<Store> {
    let process = world.process(node).ok_or(Interrupted::Disconnected)?;
    process.store().cloned().ok_or(Interrupted::Disconnected)
}

fn context(world: &World, node: usize) -> Step<Context> {
    let token = store(world, node)?.token();
    Ok(token.map_err(|_| Interrupted::Disconnected)?.into())
}

/// Returns how many of the keys that `lag_stays_bounded` sets are on `node`.
fn arrived_writes(world: &World, node: usize) -> Step<u64> {
    let view = store(world, node)?.by_bytes().view();
    Ok(view.values(0).stored_keys(b"load:").count() as u64)
}

async fn lag_stays_bounded(client: &mut Client) -> Step {
    let world = Rc::clone(&client.history.world);
    world.log("n0 writes faster than its links");
    let end = world.now() + OVERLOAD_TIME;
    // The time and the writer's context after each batch.
    let mut batches: Vec<(Duration, Context)> = Vec::new();
    while world.now() < end {
        write_and_read(client, batches.len() as u64 * BATCH_SIZE, BATCH_SIZE).await?;
        batches.push((world.now(), context(&world, 0)?));
        let mut due = batches.iter().rev();
        if let Some((at, written)) = due.find(|(at, _)| *at + MAX_LAG <= world.now()) {
            for peer in 1..world.size {
                let has_arrived = written.is_subset(&context(&world, peer)?);
                client.expect(has_arrived, "a peer lags", (peer, at));
            }
        }
        sleep(BATCH_INTERVAL).await;
    }
    // Writes can also arrive in syncs, and bytes that are sent twice must not count.
    for peer in 1..world.size {
        let arrived = arrived_writes(&world, peer)?;
        client.expect(
            arrived >= MIN_ARRIVED_WRITES,
            "the link was underused",
            (peer, arrived),
        );
    }
    Ok(())
}

/// Writes six seconds' worth of data without waiting for room, as a Rust application may.
async fn lag_is_reported(client: &Client) -> Step {
    let world = client.world();
    world.log("n0 ignores backpressure");
    let value = "x".repeat(SLOW_LINK as usize / 10);
    let write = async |store: &Store| {
        (0..60).try_for_each(|key| {
            let key = Key::<LwwRegister<String>>::of(format!("load:large:{key}"));
            store.update(&key, |register| register.set(value.as_str()))
        })
    };
    let written = client.with_store(write).await?;
    client.expect(written.is_ok(), "a write failed", written);
    let written = context(world, 0)?;
    for is_lagging in [true, false] {
        if is_lagging {
            sleep(Duration::from_secs(5)).await;
        } else {
            let end = world.now() + MAX_DRAIN_TIME;
            for peer in 1..world.size {
                while world.now() < end && !written.is_subset(&context(world, peer)?) {
                    sleep(BATCH_INTERVAL).await;
                }
            }
            world.log("the peers have caught up");
            sleep(MAX_LAG).await;
        }
        for node in [0, 1] {
            let process = world.process(node).ok_or(Interrupted::Disconnected)?;
            let store = store(world, node)?;
            let problems = process.run(async { store.problems() }).await;
            let problems = problems.map_err(|_| Interrupted::Disconnected)?;
            let is_reported = problems.iter().any(|problem| {
                problem.kind == ProblemKind::Lagging
                    && problem.node.as_ref() == Some(&world.machines[1].name)
            });
            let example = (node, is_lagging, &problems);
            client.expect(is_reported == is_lagging, "lag was misreported", example);
        }
    }
    Ok(())
}

async fn silent_peer_slows_nobody(client: &mut Client) -> Step {
    let world = Rc::clone(&client.history.world);
    let (writer, peer) = (&world.machines[0].name, &world.machines[1].name);
    match client.rng.below(3) {
        0 => {
            world.log("n1 is killed");
            world.kill(1);
        }
        1 => {
            world.log("n1 is paused");
            world.pause(1);
        }
        _ => {
            world.log("n1 is partitioned from n0");
            world.network.block(writer, peer);
            world.network.block(peer, writer);
        }
    }
    write_and_read(client, 0, 1).await?;
    sleep(STALL_DETECTION_TIME).await;
    // Write more events than may be waiting to be sent to a responsive peer.
    for _ in 0..dd_gossip::MAX_PUSH_EVENTS * 3 / 5 / BATCH_SIZE {
        let waited = write_and_read(client, 0, BATCH_SIZE).await?;
        client.expect(waited.is_zero(), "a silent peer slowed a writer", waited);
        sleep(BATCH_INTERVAL).await;
    }
    Ok(())
}
