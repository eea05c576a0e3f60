//! Runs three stores in one process, connected over QUIC on the loopback interface. Demonstrates
//! updates, reads, subscriptions, deletes and shutdown, and prints and checks each result.
//!
//! ```text
//! cargo run -p dd-extension --example full_store
//! ```
//!
//! A real application has a single store, in a `static`. To run three separate processes, use the
//! `dd-node` binary: `cargo run -p dd-extension --features node --bin dd-node -- --help`.

use std::error::Error;
use std::time::Duration;

use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{Cluster, ClusterConfig, DistributedData, Identity, Key, Keys};
use dd_extension::{StoreConfig, StoreError, TryUpdateError};

// Keys are typed: "hits" holds a counter, and each "cart/..." key holds a set of strings.
const HITS: Key<PnCounter> = Key::new("hits");
const CARTS: Keys<OrSet<String>> = Keys::with_prefix("cart/");

// An application declares one `static DD: DistributedData = DistributedData::new();` and calls
// `DD.get()` wherever it needs the store.
static A: DistributedData = DistributedData::new();
static B: DistributedData = DistributedData::new();
static C: DistributedData = DistributedData::new();

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // Fail instead of hanging on a machine that has no loopback interface.
    tokio::time::timeout(Duration::from_secs(60), run()).await?
}

#[test]
fn it_runs() -> Result<(), Box<dyn Error>> {
    main()
}

async fn run() -> Result<(), Box<dyn Error>> {
    // The first node bootstraps the cluster. The others need one member's address to discover the
    // rest. A new node becomes a member in `start`, which loads the data.
    let first = join("a", None).await?;
    let a = A.start(&first, StoreConfig::local()).await?;
    let second = join("b", Some(&first)).await?;
    let b = B.start(&second, StoreConfig::local()).await?;
    let third = join("c", Some(&second)).await?;
    let c = C.start(&third, StoreConfig::local()).await?;
    // `get` returns the running store, as would a second call to `start`.
    assert_eq!(A.get()?.replica_id(), a.replica_id());
    println!("nodes a, b and c have started and caught up");

    // Once a node has loaded the data, an update applies locally, without waiting for the network.
    // It returns the closure's result.
    let hits = a.update(&HITS, |hits| {
        hits.add(3);
        hits.value()
    })?;
    println!("a increments the counter to {hits}");
    let cart = CARTS.key("ann");
    let fresh = a.update(&cart, |cart| cart.insert("apple"))?;
    println!("a inserts an apple into {cart} (new element: {fresh})");
    // Reads are local too, and decode only the parts of the value that they access.
    assert!(a.read(&cart, |cart| cart.contains("apple"))?);

    // A subscription yields the current state first, then every change from any node. The cart may
    // have replicated already, or may arrive later.
    let mut carts = b.subscribe_all(&CARTS)?;
    let (key, change) = carts.next().await.ok_or("b stopped unexpectedly")?;
    let added: Vec<String> = change.added().collect();
    println!("b sees a change to {key}: added {added:?}");
    assert_eq!((key, added), (cart.clone(), vec!["apple".to_owned()]));

    // Two nodes write concurrently. Neither waits, and both increments count.
    b.update(&HITS, |hits| hits.add(10))?;
    c.update(&HITS, |hits| hits.add(100))?;
    for (name, store) in [("a", &a), ("b", &b), ("c", &c)] {
        // Writes from other nodes replicate asynchronously, so wait for them.
        let hits = store.wait_for(&HITS, |hits| hits.value() == 113).await?;
        println!("{name} reads the counter as {}", hits.view().value());
    }

    // If the closure returns an error, its earlier writes are rolled back.
    let spent = c.try_update(&HITS, |hits| {
        hits.add(-1000);
        if hits.value() < 0 {
            Err("the counter would go negative")
        } else {
            Ok(())
        }
    });
    assert_eq!(
        spent,
        Err(TryUpdateError::Closure("the counter would go negative"))
    );
    println!("c tries to subtract 1000, and the update is rolled back");
    assert_eq!(c.read(&HITS, |hits| hits.value())?, 113);

    // Subscribers see deletes too. A deleted key can be reused.
    c.delete(&cart)?;
    let (key, change) = carts.next().await.ok_or("b stopped unexpectedly")?;
    let removed: Vec<String> = change.removed().collect();
    println!("b sees a change to {key}: removed {removed:?}");
    assert!(change.is_gone());
    assert_eq!(b.keys("", None, 10)?, ["hits"]);

    // Stopping a store first hands its latest writes to its peers.
    c.update(&cart, |cart| cart.insert("pear"))?;
    C.stop().await?;
    println!("c inserts a pear and stops");
    let (_, change) = carts.next().await.ok_or("b stopped unexpectedly")?;
    assert!(change.after().contains("pear"));
    println!("b sees the pear");
    // Calls to a stopped store return an error that explains how to proceed.
    if let Err(error) = c.update(&HITS, |hits| hits.add(1)) {
        println!("writing to c now fails: {error}");
        assert_eq!(error, StoreError::Stopped);
    }

    B.stop().await?;
    A.stop().await?;
    assert!(carts.next().await.is_none()); // Stopping the store ends its subscriptions.
    println!("all nodes have stopped");
    Ok(())
}

/// Starts a local node that joins the `example` cluster through `seed`, or bootstraps the cluster
/// if there is no seed.
async fn join(name: &str, seed: Option<&Cluster>) -> Result<Cluster, Box<dyn Error>> {
    // For local development only: anyone who knows the secret can impersonate any node. Use
    // certificates in production. See `Authority` and `Identity::from_files`.
    let identity = Identity::dev(&"example".parse()?, &name.parse()?, "a secret")?;
    let config = ClusterConfig::new("127.0.0.1:0".parse()?).identity(identity);
    Ok(match seed.and_then(Cluster::local_addr) {
        None => Cluster::bootstrap(config).await?,
        Some(seed) => Cluster::join(config.seed(seed.to_string())).await?,
    })
}
