//! All nodes push jobs to the queues of all members, and two workers per member wait for them in
//! blocking pops. The workers are served promptly and in arrival order, and get each job once.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dd_store::MAX_WRITE_WAIT;
use dd_testkit::Rng;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::deliveries::Deliveries;
use super::payload::{item_of, payload};
use super::{Workload, duplicates};
use crate::checks::Excuse;
use crate::client::{Client, Step};
use crate::history::{Write, items};
use crate::resp::Value;

const WORKERS: usize = 2;
/// The timeout of a blocking pop.
const BLOCK_TIME: Duration = Duration::from_secs(2);
/// How long after that timeout a worker gives up on its reply.
const PATIENCE: Duration = Duration::from_secs(3);
/// Time in which a node serves a blocked client once it has a job.
const SERVE_TIME: Duration = Duration::from_millis(2);
/// Interval at which a node admits the writers that backpressure holds.
const PULSE_INTERVAL: Duration = Duration::from_millis(100);
/// A node may conclude this long after a fault has ended that it has lost the majority.
const DETECTION_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct BlockingPops {
    pushes: Deliveries,
    workers: Rc<Workers>,
}

#[derive(Default)]
struct Workers {
    /// The node of each blocked worker, and when it sent its command.
    blocked: RefCell<BTreeSet<(usize, Duration)>>,
    /// The jobs that workers have received.
    taken: RefCell<BTreeSet<u64>>,
}

/// Returns the job in the reply to a blocking pop, which is its last string.
fn job(reply: &Value) -> Option<u64> {
    match reply {
        Value::Text(job) => Some(item_of(job)),
        Value::Array(parts) => job(parts.last()?),
        _ => None,
    }
}

fn jobs(takes: &[Write]) -> impl Iterator<Item = u64> {
    takes.iter().filter_map(|take| job(take.reply.as_ref()?))
}

/// Returns the member whose queue gets the job `item`.
fn worker_node(client: &Client, item: u64) -> usize {
    item as usize % client.world().size
}

/// Returns why the client's node may have disconnected the clients that blocked at `since`.
fn may_disconnect(client: &Client, since: Duration) -> Option<Excuse> {
    let (world, since) = (client.world(), since.saturating_sub(DETECTION_TIME));
    let is_reachable = |other| world.interruption(client.node, other, since).is_none();
    let is_cut_off = !world.is_majority(client.node, is_reachable);
    world
        .disturbance(client.node, since)
        .or(is_cut_off.then_some("the node is cut off from the majority"))
        .or(world.network.loss(since))
}

impl Workers {
    fn blocked_on(&self, node: usize) -> Vec<Duration> {
        let blocked = self.blocked.borrow();
        let of_node = blocked.iter().filter(|(of, _)| *of == node);
        of_node.map(|(_, since)| *since).collect()
    }

    /// Runs one blocking pop on a connection of its own.
    async fn pop(self: Rc<Self>, mut client: Client) {
        let Ok((process, mut connection)) = client.connect() else {
            return;
        };
        if process.is_draining.get() {
            return;
        }
        let (node, seconds) = (client.node, BLOCK_TIME.as_secs());
        let command = match client.rng.below(4) {
            0 => format!("BLPOP jobs:{node} {seconds}"),
            1 => format!("BRPOP no-jobs jobs:{node} {seconds}"),
            2 => format!("BLMPOP {seconds} 1 jobs:{node} LEFT"),
            _ => format!("BLMOVE jobs:{node} started:{node} LEFT RIGHT {seconds}"),
        };
        let world = client.world();
        let start = world.now();
        self.blocked.borrow_mut().insert((node, start));
        let outcome = timeout(BLOCK_TIME + PATIENCE, connection.pipeline(&command)).await;
        self.blocked.borrow_mut().remove(&(node, start));
        let reply = outcome.ok().and_then(|replies| replies.ok()?.pop());
        world.trace((node, &reply));

        let is_served = !matches!(reply, None | Some(Value::Error(_)));
        let excuse = may_disconnect(&client, start);
        let example = (&command, start, &reply);
        client.expect_unless(excuse, is_served, "a blocked client got no reply", example);
        match &reply {
            Some(Value::Error(_)) => return,
            Some(Value::Null) => {
                let has_waited = world.now() >= start + BLOCK_TIME;
                return client.expect(has_waited, "a pop timed out early", start);
            }
            _ => {}
        }
        let taken = reply.as_ref().and_then(job);
        self.taken.borrow_mut().extend(taken);
        client.history.writes.borrow_mut().push(Write {
            node,
            kind: "take",
            item: 0,
            during: start..=world.now(),
            reply,
            is_replicated: false,
            is_saved: false,
        });
        if taken.is_some() {
            sleep(SERVE_TIME).await;
            let first = self.blocked_on(node).into_iter().min().unwrap_or(start);
            let excuse = world.disturbance(node, first.min(start));
            let failure = "a later client was served first";
            client.expect_unless(excuse, first >= start, failure, (first, start));
        }
    }
}

impl BlockingPops {
    /// Checks that no worker stays blocked while its queue has a job.
    async fn check_workers(&self, client: &mut Client) -> Step {
        let node = client.node;
        let blocked = self.workers.blocked_on(node);
        let Some(&first) = blocked.first() else {
            return Ok(());
        };
        let length = client.call(&format!("LLEN jobs:{node}")).await?.item();
        let is_served = || length == 0 || self.workers.blocked_on(node) != blocked;
        sleep(SERVE_TIME).await;
        // A pop is a write, so backpressure may hold it before it has looked at the queue.
        let world = client.world();
        let has_backpressure = || {
            let process = world.process(node);
            process.is_some_and(|it| it.store().is_some_and(|store| !store.by_bytes().has_room()))
        };
        let end = world.now() + MAX_WRITE_WAIT + PULSE_INTERVAL;
        while !is_served() && has_backpressure() && world.now() < end {
            sleep(SERVE_TIME).await;
        }
        let is_served = is_served();
        let excuse = client.world().disturbance(node, first);
        client.expect_unless(excuse, is_served, "a blocked client was not served", first);
        Ok(())
    }

    /// Checks that the jobs for the client's node have arrived.
    async fn check_arrivals(&self, client: &mut Client) -> Step {
        let node = client.node;
        for push in self.pushes.take_due(client) {
            if worker_node(client, push.item) != node {
                continue;
            }
            let is_taken = || self.workers.taken.borrow().contains(&push.item);
            let mut is_queued = false;
            if !is_taken() {
                let find = format!("LPOS jobs:{node} {}", payload(push.item));
                is_queued = client.call(&find).await? != Value::Null;
                sleep(SERVE_TIME).await;
            }
            let (excuse, has_arrived) = (push.excuse(client, node), is_queued || is_taken());
            client.expect_unless(excuse, has_arrived, "a job did not arrive", push);
        }
        Ok(())
    }
}

impl Workload for BlockingPops {
    type Session = ();

    const CHECKS: &[&str] = &[
        "a blocked client got no reply",
        "a blocked client was not served",
        "a job did not arrive",
        "a later client was served first",
        "a pop timed out early",
        "lost",
        "taken twice",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        // Push less often than the workers pop, so that they are usually blocked.
        if client.rng.chance(50) {
            let (item, start) = (client.new_item(), client.world().now());
            let queue = worker_node(client, item);
            let push = format!("RPUSH jobs:{queue} {}", payload(item));
            client.write("add", item, &push).await?;
            self.pushes.record(client, item, start);
        }
        if client.node >= client.world().size {
            return Ok(());
        }
        self.check_workers(client).await?;
        self.check_arrivals(client).await?;
        for _ in self.workers.blocked_on(client.node).len()..WORKERS {
            let rng = Rng::new(client.rng.next_u64());
            let worker = Client::new(Rc::clone(&client.history), client.node, rng);
            spawn_local(Rc::clone(&self.workers).pop(worker));
            sleep(SERVE_TIME).await;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let mut left = Vec::new();
        for node in 0..client.world().size {
            let queue = client.call(&format!("LRANGE jobs:{node} 0 -1")).await?;
            left.extend(queue.array().iter().filter_map(job));
        }
        let history = client.history.clone();
        let mut missing = &items(history.durable("add")) - &self.workers.taken.borrow();
        missing.retain(|item| !left.contains(item));
        // A pop whose reply was lost may have taken a job from its queue.
        for take in history.attempted("take") {
            let is_from_queue = |item: &u64| worker_node(client, *item) == take.node;
            let item = missing.iter().copied().find(is_from_queue);
            if let Some(item) = item.filter(|_| take.reply.is_none()) {
                missing.remove(&item);
            }
        }
        client.expect_none("lost", missing);
        let takes = history.always_visible("take");
        client.expect_none("taken twice", duplicates(jobs(&takes).chain(left)));
        Ok(())
    }
}
