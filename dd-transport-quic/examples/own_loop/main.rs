//! A cluster from `dd-gossip` and `dd-transport-quic` alone, driven by its own event loop.
//!
//! `node.rs` has the loop, and `files.rs` and `members.rs` the data directory. Here, three nodes
//! confirm a write, let a key expire, and restart from their disks. Run it with
//! `cargo run -p dd-transport-quic --example own_loop`.

mod files;
mod members;
mod node;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::path::Path;
use std::task::Poll;
use std::time::Duration;

use crdt_core::PnCounter;
use dd_gossip::Consistency;
use dd_transport_quic::{Identity, QuicConfig, QuicTransport};
use tokio::time::timeout;

use crate::node::{Node, wall};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const NAMES: [&str; 3] = ["a", "b", "c"];
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut nodes = start_all(directory.path())?;
    catch_up(&mut nodes).await?;
    nodes[0].update::<PnCounter>("visits", |visits| visits.add(1))?;
    confirm(&mut nodes).await?;
    println!("a majority has the visit");

    nodes[0].update::<PnCounter>("offer", |offer| offer.add(10))?;
    let (now, deadline) = (nodes[0].now(), Some(wall() + 500));
    nodes[0]
        .replica
        .expire_at(now, wall(), b"offer", deadline)?;
    run_until(&mut nodes, |nodes| count(&nodes[0], "offer") == Some(0)).await?;
    println!("the offer has expired");

    for node in nodes {
        node.stop().await?;
    }
    let mut nodes = start_all(directory.path())?;
    catch_up(&mut nodes).await?;
    refresh(&mut nodes).await?;
    let visits = count(&nodes[0], "visits").ok_or("the node is still loading")?;
    println!("visits after the restart: {visits}");
    Ok(())
}

/// Starts three nodes. Normally each process runs one, and reads its seeds from its configuration.
fn start_all(directory: &Path) -> Result<Vec<Node>> {
    let mut transports = Vec::new();
    for name in NAMES {
        // Between machines, use a `SharedSecret` or a certificate.
        let identity = Identity::dev(&"shop".parse()?, &name.parse()?, "a secret")?;
        let config = QuicConfig::new("127.0.0.1:0".parse()?);
        transports.push(QuicTransport::bind(identity, config)?);
    }
    let addresses = transports.iter().map(|it| it.local_addr().to_string());
    let seeds: Vec<String> = addresses.collect();
    let mut nodes = Vec::new();
    for (transport, address) in transports.into_iter().zip(seeds.clone()) {
        let directory = directory.join(transport.node().as_str());
        nodes.push(Node::start(
            transport,
            address,
            &seeds,
            NAMES.len(),
            &directory,
        )?);
    }
    Ok(nodes)
}

/// Runs the `nodes` until `is_done` returns true.
async fn run_until(nodes: &mut [Node], is_done: impl Fn(&[Node]) -> bool) -> Result<()> {
    let run = poll_fn(|cx| {
        nodes.iter_mut().try_for_each(|node| node.poll(cx))?;
        match is_done(nodes) {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    });
    timeout(TIMEOUT, run).await?
}

/// Waits until all `nodes` have found their cluster and loaded its data.
async fn catch_up(nodes: &mut [Node]) -> Result<()> {
    run_until(nodes, |it| {
        it.iter().all(|node| node.replica.is_caught_up())
    })
    .await
}

/// Waits until a majority has the writes of the first node.
async fn confirm(nodes: &mut [Node]) -> Result<()> {
    let confirm = nodes[0].replica.begin_confirm_at(Consistency::majority())?;
    let is_done =
        |nodes: &[Node]| is_majority(&nodes[0], nodes[0].replica.confirmed_by(confirm).len());
    let result = run_until(nodes, is_done).await;
    nodes[0].replica.end_confirm(confirm);
    result
}

/// Waits until the first node has every write that a majority has confirmed.
async fn refresh(nodes: &mut [Node]) -> Result<()> {
    let refresh = nodes[0].replica.begin_refresh()?;
    let is_done =
        |nodes: &[Node]| is_majority(&nodes[0], nodes[0].replica.refreshed_by(refresh).len());
    let result = run_until(nodes, is_done).await;
    nodes[0].replica.end_refresh(refresh);
    result
}

fn is_majority(node: &Node, count: usize) -> bool {
    count >= node.replica.needed(Consistency::majority())
}

fn count(node: &Node, key: &str) -> Option<i128> {
    Some(node.read::<PnCounter>(key)?.value())
}
