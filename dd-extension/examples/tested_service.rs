//! Tests a service without sockets. Three nodes communicate over an in-memory network, which the
//! test partitions and then heals.
//!
//! ```text
//! cargo test -p dd-extension --example tested_service
//! ```

use dd_extension::types::OrSet;
use dd_extension::{Error, Keys, Store, StoreConfig, StoreError};
use dd_testkit::TestCluster;

const CARTS: Keys<OrSet<String>> = Keys::with_prefix("cart/");

/// The application logic. It depends only on the store, not on the transport.
struct Shop(Store);

impl Shop {
    fn order(&self, user: &str, product: &str) -> Result<bool, StoreError> {
        self.0.update(&CARTS.key(user), |cart| cart.insert(product))
    }

    fn cart(&self, user: &str) -> Result<Vec<String>, StoreError> {
        self.0.read(&CARTS.key(user), |cart| cart.iter().collect())
    }
}

#[test]
fn carts_of_both_sides_are_merged() -> Result<(), Error> {
    main()
}

/// Runs with a paused clock, which skips ahead whenever all tasks are idle.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let [at_a, at_c] = ["a", "c"].map(|node| Shop(cluster.store(node)));
    cluster.isolate("c");
    at_a.order("ann", "apple")?;
    at_c.order("ann", "pear")?;
    cluster.converged().await;
    assert_eq!(at_a.cart("ann")?, ["apple"]);

    cluster.heal();
    cluster.converged().await;
    assert_eq!(at_a.cart("ann")?, ["apple", "pear"]);
    println!("after the partition heals: {:?}", at_c.cart("ann")?);
    Ok(())
}
