//! Presence tracking and a service registry, built on owned keys, which disappear with the node
//! that wrote them.
//!
//! Runs three nodes in one process over QUIC on the loopback interface, and crashes one of them. A
//! user with two open tabs appears once, and leaves when the last tab closes.
//!
//! ```text
//! cargo run -p dd-extension --example presence
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dd_extension::types::{LwwRegister, OrSet};
use dd_extension::{Cluster, ClusterConfig, DistributedData, Identity, Key, Keys, OwnedKeys};
use dd_extension::{Store, StoreConfig, StoreError, SwimTiming};

/// A user name and the ID of one of that user's connections to a node.
type Connection = (String, u64);

/// A node's connections, keyed by room.
const PRESENT: OwnedKeys<OrSet<Connection>> = Keys::owned("present/");
/// The addresses of a node's services, keyed by service name.
const SERVICES: OwnedKeys<LwwRegister<String>> = Keys::owned("service/");

/// A guard that keeps a user in a room until it is dropped. Hold it in the connection's task, so
/// that the user also leaves if the task panics or is aborted.
struct Visit {
    store: Store,
    room: Key<OrSet<Connection>>,
    connection: Connection,
}

impl Visit {
    fn begin(store: &Store, room: &str, user: &str) -> Result<Self, StoreError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let connection = (user.to_owned(), NEXT.fetch_add(1, Ordering::Relaxed));
        let room = store.own(&PRESENT, room)?;
        store.update(&room, |present| present.insert(&connection))?;
        Ok(Self {
            store: store.clone(),
            room,
            connection,
        })
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let Self {
            store,
            room,
            connection,
        } = self;
        // Ignore the error: a stopped store has already deleted the whole key.
        let _stopped = store.update(room, |present| present.remove(connection));
    }
}

static A: DistributedData = DistributedData::new();
static B: DistributedData = DistributedData::new();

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
    let first = join("a", None).await?;
    let a = A.start(&first, StoreConfig::local()).await?;
    let second = join("b", Some(&first)).await?;
    let b = B.start(&second, StoreConfig::local()).await?;
    // This store is a local variable, so that we can drop it to simulate a crash.
    let (third, short_lived) = (join("c", Some(&first)).await?, DistributedData::new());
    let c = short_lived.start(&third, StoreConfig::local()).await?;
    for store in [&a, &b, &c] {
        store.ready().await?;
    }

    let mut visits = Vec::new();
    for (store, users) in [
        (&a, ["ann", "abe"]),
        (&b, ["bob", "ann"]),
        (&c, ["cid", "cleo"]),
    ] {
        for user in users {
            visits.push(Visit::begin(store, "lobby", user)?);
        }
        let mail = store.own(&SERVICES, "mail")?;
        let address = format!("{}.example.org:25", store.node());
        store.update(&mail, |service| service.set(&address))?;
    }
    let mut lobby = BTreeSet::new();
    follow(&a, "lobby", &mut lobby, 5).await?;
    println!(
        "mail service addresses: {:?}",
        service_addresses(&a, "mail")?
    );

    println!("ann closes one of two tabs, and abe closes the only tab");
    visits.drain(..2);
    follow(&a, "lobby", &mut lobby, 4).await?;
    assert!(lobby.contains("ann"));

    println!("node c crashes");
    drop((c, short_lived, third));
    follow(&a, "lobby", &mut lobby, 2).await?;
    let mail = service_addresses(&a, "mail")?;
    println!("mail service addresses: {mail:?}");
    assert_eq!(mail, ["a.example.org:25", "b.example.org:25"]);

    // A clean shutdown needs no failure detection, because `b` deletes its owned keys itself.
    println!("node b shuts down");
    B.stop().await?;
    follow(&a, "lobby", &mut lobby, 0).await?;
    A.stop().await?;
    Ok(())
}

/// Returns the users in `room` across all nodes.
fn in_room(store: &Store, room: &str) -> Result<BTreeSet<String>, StoreError> {
    let mut users = BTreeSet::new();
    for (_, present) in store.read_all(&PRESENT.of_all(room))? {
        users.extend(present.view().iter().map(|(user, _)| user));
    }
    Ok(users)
}

/// Prints users as they join and leave, until `room` has exactly `count` users.
async fn follow(
    store: &Store,
    room: &str,
    users: &mut BTreeSet<String>,
    count: usize,
) -> Result<(), Box<dyn Error>> {
    let mut changes = store.subscribe_all(&PRESENT.of_all(room))?;
    loop {
        let now = in_room(store, room)?;
        for user in now.difference(users) {
            println!("{user} joins");
        }
        for user in users.difference(&now) {
            println!("{user} leaves");
        }
        *users = now;
        if users.len() == count {
            return Ok(());
        }
        changes.next().await.ok_or("the store was stopped")?;
    }
}

/// Returns the addresses of the service `name` across all nodes.
fn service_addresses(store: &Store, name: &str) -> Result<Vec<String>, Box<dyn Error>> {
    let nodes = store.read_all(&SERVICES.of_all(name))?;
    let addresses = nodes.filter_map(|(_, service)| service.view().get().transpose());
    Ok(addresses.collect::<Result<_, _>>()?)
}

/// Starts a local node with fast failure detection. Joins through `seed`, or bootstraps the cluster
/// if there is no seed.
async fn join(name: &str, seed: Option<&Cluster>) -> Result<Cluster, Box<dyn Error>> {
    let identity = Identity::dev(&"example".parse()?, &name.parse()?, "a secret")?;
    let timing = SwimTiming {
        probe: Duration::from_millis(200),
        answer: Duration::from_millis(60),
        suspect: Duration::from_secs(1),
        ..SwimTiming::default()
    };
    let config = ClusterConfig::new("127.0.0.1:0".parse()?)
        .identity(identity)
        .membership(timing);
    Ok(match seed.and_then(Cluster::local_addr) {
        None => Cluster::bootstrap(config).await?,
        Some(seed) => Cluster::join(config.seed(seed.to_string())).await?,
    })
}
