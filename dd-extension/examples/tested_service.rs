//! Tests a service without sockets. Two nodes communicate over an in-memory network, which the test
//! partitions and then heals.
//!
//! ```text
//! cargo test -p dd-extension --example tested_service
//! ```

use std::error::Error;

use dd_extension::types::OrSet;
use dd_extension::{Cluster, DistributedData, Keys, NodeId, Store, StoreConfig, StoreError};
use dd_testkit::MemoryNetwork;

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
fn carts_of_both_sides_are_merged() -> Result<(), Box<dyn Error>> {
    main()
}

/// Runs with a paused clock, which skips ahead whenever all tasks are idle.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = MemoryNetwork::new();
    let [a, b]: [NodeId; 2] = ["a".parse()?, "b".parse()?];
    let mut nodes = Vec::new();
    for (own, other) in [(&a, &b), (&b, &a)] {
        let transport = Box::new(network.transport(own.clone()));
        let peers = vec![(other.clone(), other.to_string())];
        let cluster = Cluster::with_transport("shop".parse()?, own.clone(), peers, transport)?;
        // A real application has just one of these, in a `static`.
        let dd = DistributedData::new();
        let shop = Shop(dd.start(&cluster, StoreConfig::default()).await?);
        nodes.push((dd, shop));
    }
    // Start both nodes before waiting, because each needs the other to become ready.
    for (_, shop) in &nodes {
        shop.0.ready().await?;
    }
    let [(_, at_a), (_, at_b)] = &nodes[..] else {
        return Err("expected two nodes".into());
    };
    network.cut(&a, &b);
    at_a.order("ann", "apple")?;
    at_b.order("ann", "pear")?;
    assert_eq!((at_a.cart("ann")?.len(), at_b.cart("ann")?.len()), (1, 1));
    network.heal(&a, &b);
    let ann = CARTS.key("ann");
    for Shop(store) in [at_a, at_b] {
        store.wait_for(&ann, |cart| cart.len() == 2).await?;
    }
    println!(
        "after the partition heals, ann's cart is {:?} on both nodes",
        at_a.cart("ann")?
    );
    Ok(())
}
