//! The service that `cargo xtask check-packages` runs. It is not part of `xtask` itself.

use dd_extension::certificates::{Authority, Enrolment, EnrolmentOptions, TokenOptions};
use dd_extension::redis::{RedisConfig, RedisServer};
use dd_extension::status_page::StatusPage;
use dd_extension::types::{OrSet, PnCounter, record};
use dd_extension::{
    Cluster, ClusterConfig, Consistency, DistributedData, Identity, Keys, StoreConfig,
};

record! {
    struct Cart: "cart", CartView, CartEdit {
        products: OrSet<String>,
        visits: PnCounter,
    }
}

const CARTS: Keys<Cart> = Keys::with_prefix("cart/");

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let any_port = "127.0.0.1:0".parse()?;
    let authority = Authority::new(&"shop".parse()?)?;
    let tokens = [
        authority.token(TokenOptions::new("a".parse()?))?,
        authority.token(TokenOptions::new("b".parse()?))?,
    ];
    let service = Enrolment::serve(authority, any_port, EnrolmentOptions::default())?;
    let service_address = service.local_addr().to_string();
    let first = Identity::enrol(&service_address, &tokens[0], None).await?;
    let second = Identity::enrol(&service_address, &tokens[1], None).await?;

    let seed = dd_testkit::free_address()?;
    let cluster = Cluster::bootstrap(ClusterConfig::new(seed).identity(first)).await?;
    let dd = DistributedData::new();
    let store = dd.start(&cluster, StoreConfig::default()).await?;
    let redis = RedisServer::serve(store.clone(), any_port, RedisConfig::default()).await?;
    let page = StatusPage::serve(store.clone(), any_port).await?;
    println!("redis {}, page {}", redis.local_addr(), page.local_addr());

    let config = ClusterConfig::new(dd_testkit::free_address()?).identity(second);
    let peer_cluster = Cluster::join(config.seed(seed.to_string())).await?;
    let peer_dd = DistributedData::new();
    let peer = peer_dd.start(&peer_cluster, StoreConfig::default()).await?;
    peer.ready().await?;

    let cart = CARTS.key("ann");
    store.update(&cart, |cart| cart.products().insert("apple"))?;
    peer.refreshed(Consistency::All).await?;
    assert!(peer.read(&cart, |cart| cart.products().contains("apple"))?);
    println!("{} has the cart that {} wrote", peer.node(), store.node());
    peer_dd.stop().await?;
    dd.stop().await?;
    Ok(())
}
