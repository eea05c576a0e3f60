//! Three stores on a custom transport, without QUIC or TLS. They replicate a counter through a
//! restart of all nodes, and then the conformance suite checks the transport.
//!
//! ```text
//! cargo run -p dd-extension --example over_tcp
//! ```
//!
//! `tcp.rs` has the transport, and `connection.rs` its framing. **It neither authenticates nor
//! encrypts,** so add TLS before you use it between machines.

mod connection;
mod tcp;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use dd_extension::transport::{Swim, SwimTiming, Transport};
use dd_extension::types::PnCounter;
use dd_extension::{Cluster, DistributedData, Error, Key, NodeId, StoreConfig};
use dd_testkit::transport_suite::{self, TransportFactory};
use tokio::time::timeout;

use crate::tcp::Tcp;

const VISITS: Key<PnCounter> = Key::new("visits");

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    // The second round is a restart of all nodes.
    for round in 1..=2 {
        // Normally each process binds one transport, and reads the seeds from its configuration.
        let mut transports = Vec::new();
        for name in ["a", "b", "c"] {
            transports.push(Tcp::bind(name.parse()?, "127.0.0.1:0")?);
        }
        let seeds: Vec<String> = transports
            .iter()
            .map(|(_, address)| address.clone())
            .collect();
        let mut nodes = Vec::new();
        for (transport, address) in transports {
            let dd = DistributedData::new();
            let cluster = join(transport, address, &seeds, directory.path())?;
            let store = dd.start(&cluster, StoreConfig::default()).await?;
            nodes.push((dd, store));
        }
        for (_, store) in &nodes {
            timeout(Duration::from_secs(60), store.ready())
                .await
                .map_err(Error::other)??;
            store.update(&VISITS, |visits| visits.add(1))?;
        }
        for (_, store) in &nodes {
            store
                .wait_for(&VISITS, |visits| visits.value() == 3 * round)
                .await?;
            println!("{} has {} visits", store.node(), 3 * round);
        }
        for (dd, _) in &nodes {
            dd.stop().await?;
        }
    }
    transport_suite::check_all(&mut OnLoopback)
        .await
        .map_err(Error::other)?;
    // This transport only sends while it is polled, so the peer needs no help to fall silent.
    transport_suite::silent_peer(&mut OnLoopback, |_| ())
        .await
        .map_err(Error::other)
}

/// Joins or forms a cluster of three. Every start of every node is the same.
fn join(mut tcp: Tcp, address: String, seeds: &[String], data: &Path) -> Result<Cluster, Error> {
    for seed in seeds {
        tcp.seed(seed).map_err(Error::other)?;
    }
    let node = tcp.node.clone();
    let generation = UNIX_EPOCH.elapsed().map_err(Error::other)?.as_millis() as u64;
    let random = RandomState::new().hash_one(&node);
    let swim = Swim::new(
        node.clone(),
        address,
        generation,
        false,
        SwimTiming::default(),
        random,
    );
    let swim = Box::new(swim.of_nodes(3));
    let cluster = Cluster::with_membership("shop".parse()?, node.clone(), Box::new(tcp), swim);
    Ok(cluster.data(data.join(node.as_str()))?)
}

struct OnLoopback;

impl TransportFactory for OnLoopback {
    type Transport = Tcp;

    fn make(&mut self, node: &NodeId) -> (Tcp, String) {
        Tcp::bind(node.clone(), "127.0.0.1:0").expect("a free port")
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

#[test]
fn example_runs() -> Result<(), Error> {
    main()
}
