//! The service that `cargo xtask check-packages` type-checks. It is not part of `xtask` itself.

use dd_extension::redis::{RedisConfig, RedisServer};
use dd_extension::status_page::StatusPage;
use dd_extension::types::{OrSet, PnCounter, record};
use dd_extension::{Cluster, ClusterConfig, DistributedData, Identity, Keys, StoreConfig};

record! {
    struct Cart: "cart", CartView, CartEdit {
        products: OrSet<String>,
        visits: PnCounter,
    }
}

const CARTS: Keys<Cart> = Keys::with_prefix("cart/");

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let identity = Identity::dev(&"shop".parse()?, &"a".parse()?, "a secret")?;
    let config = ClusterConfig::new(dd_testkit::free_address()?).identity(identity);
    let cluster = Cluster::bootstrap(config).await?;
    let dd = DistributedData::new();
    let store = dd.start(&cluster, StoreConfig::default()).await?;

    let any_port = "127.0.0.1:0".parse()?;
    let redis = RedisServer::serve(store.clone(), any_port, RedisConfig::default()).await?;
    let page = StatusPage::serve(store.clone(), any_port).await?;
    println!("redis {}, page {}", redis.local_addr(), page.local_addr());

    store.update(&CARTS.key("ann"), |cart| cart.products().insert("apple"))?;
    dd.stop().await?;
    Ok(())
}
