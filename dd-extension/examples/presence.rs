//! Tracks who is in a room, on three nodes in one process.
//!
//! ```text
//! cargo run -p dd-extension --example presence
//! ```

use dd_extension::PresenceChange::{Joined, Left};
use dd_extension::{Error, Presence, StoreConfig};
use dd_testkit::TestCluster;

const ONLINE: Presence = Presence::with_prefix("present/");

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let [a, b, c] = ["a", "b", "c"].map(|node| cluster.store(node));
    let mut lobby = ONLINE.subscribe(&a, "lobby")?;

    // Ann opens two tabs on different nodes, but subscribers see only one `Joined` event.
    let first_tab = ONLINE.track(&b, "lobby", "ann")?;
    let _second_tab = ONLINE.track(&c, "lobby", "ann")?;
    assert_eq!(lobby.next().await, Some(Joined("ann".into())));
    cluster.converged().await;
    println!("connections by user: {:?}", ONLINE.list(&a, "lobby")?);

    // Ann only leaves once both tabs are gone. Close the first, and crash the node of the second.
    drop(first_tab);
    cluster.crash("c");
    assert_eq!(lobby.next().await, Some(Left("ann".into())));
    println!("connections by user: {:?}", ONLINE.list(&a, "lobby")?);
    Ok(())
}

#[test]
fn it_runs() -> Result<(), Error> {
    main()
}
