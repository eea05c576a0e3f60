//! Shopping carts that expire when they are abandoned, the ten most popular products, and a lookup
//! of carts by owner.
//!
//! Build the example, and choose a secret:
//!
//! ```sh
//! cargo build -p dd-extension --example carts
//! openssl rand -hex 32 > /tmp/carts-secret
//! ```
//!
//! Then run each of these in its own terminal. Their carts expire after 60 s without a change.
//!
//! ```sh
//! target/debug/examples/carts a /tmp/carts /tmp/carts-secret 60 127.0.0.1:{7411,7412,7413}
//! target/debug/examples/carts b /tmp/carts /tmp/carts-secret 60 127.0.0.1:{7412,7411,7413}
//! target/debug/examples/carts c /tmp/carts /tmp/carts-secret 60 127.0.0.1:{7413,7411,7412}
//! ```
//!
//! Type `new ann` into one, which prints the ID of a cart. Then try `add ID apple`, `show ID`,
//! `owner ann` and `top` on any node. Ctrl-C or Ctrl-D stops a node.
//!
//! `cargo xtask carts` checks this program through restarts that come more often than the TTL.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use dd_extension::certificates::SharedSecret;
use dd_extension::types::{LwwRegister, PnCounterMap, record};
use dd_extension::{
    Change, ClusterConfig, Consistency, DistributedData, Error, Key, Keys, Store, StoreConfig,
};
use tokio::signal::ctrl_c;
use tokio::sync::mpsc;

static DD: DistributedData = DistributedData::new();

#[tokio::main]
async fn main() -> Result<(), Error> {
    let shutdown = async { ctrl_c().await.expect("failed to listen for Ctrl-C") };
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, directory, secret_file, ttl, address, others @ ..] = &args[..] else {
        return Err(Error::other(
            "usage: carts NAME DIRECTORY SECRET_FILE TTL_SECONDS ADDRESS OTHER_ADDRESS...",
        ));
    };
    let ttl = ttl
        .parse()
        .map(Duration::from_secs)
        .map_err(|error| Error::other(format!("the TTL {ttl:?} is not in seconds: {error}")))?;
    let secret = std::fs::read_to_string(secret_file)
        .map_err(|error| Error::other(format!("cannot read {secret_file}: {error}")))?;
    let secret = SharedSecret::new(&"carts".parse()?, &[secret.trim()])?;
    let mut config = ClusterConfig::new(address.parse()?)
        .secret(secret, name.parse()?)
        .nodes(1 + others.len())
        .data(Path::new(directory).join(name));
    for other in others {
        config = config.seed(other);
    }
    let settings = StoreConfig::default();
    DD.run_until(shutdown, config, settings, async |_, store, stopping| {
        store.ready().await?;
        // An older release may have written carts without a TTL. After a failure, the next start
        // tries again.
        if let Err(error) = store.expire_all(&CARTS, ttl) {
            eprintln!("some carts have no TTL yet: {error}");
        }
        tokio::select! {
            () = stopping => Ok(()),
            result = serve(&store, ttl) => result,
        }
    })
    .await
}

record! {
    /// A shopping cart.
    struct Cart: "cart", CartView, CartEdit {
        owner: LwwRegister<String>,
        /// The quantity of each product.
        items: PnCounterMap<String>,
    }
}

const CARTS: Keys<Cart> = Keys::with_prefix("cart/");

/// Creates an empty cart, which expires if nobody changes it for `ttl`. `id` must be new.
fn create(store: &Store, id: &str, owner: &str, ttl: Duration) -> Result<(), Error> {
    Ok(store.update_with_ttl(&CARTS.key(id), ttl, |cart| cart.owner().set(owner))?)
}

/// Adds one `product` to a cart, and renews its TTL. Returns `false` if the cart has expired.
///
/// The user then needs a new cart. Unlike the expired key, that can also be written on a node that
/// is cut off.
fn add(store: &Store, id: &str, product: &str, ttl: Duration) -> Result<bool, Error> {
    let cart = CARTS.key(id);
    let deadline = store.now().checked_add(ttl);
    Ok(store.update_together(|tx| {
        let exists = !tx.view(&cart).owner().is_empty();
        if exists {
            tx.edit(&cart).items().entry(product).add(1);
            tx.expire_at(&cart, deadline);
            tx.edit(&POPULARITY).entry(product).add(1);
        }
        exists
    })?)
}

const POPULARITY: Key<PnCounterMap<String>> = Key::new("popularity");

/// Returns the ten products that were added most often. This visits all products.
fn top_ten(store: &Store) -> Result<Vec<(String, i128)>, Error> {
    let mut top = BTreeSet::new();
    for (product, count) in store.get(&POPULARITY)?.view() {
        top.insert((Reverse(count.value()), product));
        if top.len() > 10 {
            top.pop_last();
        }
    }
    let top = top.into_iter().map(|(count, product)| (product, count.0));
    Ok(top.collect())
}

/// The keys of each owner's carts.
///
/// Every node derives this from its own replica. An index in the store would merge and expire apart
/// from the carts, and so come to disagree with them.
#[derive(Default)]
struct ByOwner(BTreeMap<String, BTreeSet<String>>);

impl ByOwner {
    /// Applies a batch from a subscription to all carts. An expired cart is a change too.
    fn apply(&mut self, batch: Vec<(Key<Cart>, Change<Cart>)>) {
        for (key, change) in batch {
            if let Ok(Some(owner)) = change.before().owner().get()
                && let Some(carts) = self.0.get_mut(&owner)
            {
                carts.remove(key.as_str());
                if carts.is_empty() {
                    self.0.remove(&owner);
                }
            }
            match change.after().owner().get() {
                Ok(Some(owner)) => {
                    self.0.entry(owner).or_default().insert(key.to_string());
                }
                Ok(None) => {}
                Err(error) => eprintln!("cannot read the owner of {key}: {error}"),
            }
        }
    }

    fn carts_of(&self, owner: &str) -> Vec<&str> {
        let carts = self.0.get(owner).into_iter().flatten();
        carts.map(String::as_str).collect()
    }
}

/// Removes the TTLs of `keys`. Call this before a rollback to a release that does not renew them.
async fn remove_ttls<T>(store: &Store, keys: &Keys<T>) -> Result<(), Error> {
    store.refreshed(Consistency::All).await?;
    for key in store.all_keys_of(keys) {
        store.wait_for_room().await?;
        store.expire_at(&key?, None)?;
        tokio::task::coop::consume_budget().await;
    }
    store.confirmed_seen(Consistency::All).await?;
    Ok(())
}

/// Answers each line of the standard input with one line, until the input ends.
async fn serve(store: &Store, ttl: Duration) -> Result<(), Error> {
    let mut changes = store.subscribe_all(&CARTS)?;
    let mut by_owner = ByOwner::default();
    // The first batch has all existing carts.
    by_owner.apply(changes.next_batch().await.unwrap_or_default());

    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        io::stdin()
            .lines()
            .try_for_each(|it| sender.blocking_send(it))
    });
    println!("ready");
    loop {
        tokio::select! {
            batch = changes.next_batch() => match batch {
                Some(batch) => by_owner.apply(batch),
                None => return Err(Error::other("the store has stopped")),
            },
            line = lines.recv() => {
                let Some(line) = line else { return Ok(()) };
                match answer(store, &by_owner, &line?, ttl).await {
                    Ok(reply) => println!("{reply}"),
                    Err(error) => println!("error: {error}"),
                }
            }
        }
    }
}

async fn answer(
    store: &Store,
    by_owner: &ByOwner,
    line: &str,
    ttl: Duration,
) -> Result<String, Error> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["new", owner] => {
            // A web service would pick a random ID, which nobody can guess.
            let now = store.now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let id = format!("{}-{:x}", store.node(), now.as_nanos());
            create(store, &id, owner, ttl).map(|()| id)
        }
        ["add", cart, product] => match add(store, cart, product, ttl)? {
            true => Ok("ok".to_owned()),
            false => Err(Error::other("there is no such cart: type `new OWNER`")),
        },
        ["show", cart] => Ok(store.read(&CARTS.key(cart), |cart| {
            let items = cart.items().iter().map(|(product, n)| (product, n.value()));
            format!("{:?}", items.collect::<Vec<_>>())
        })?),
        ["owner", owner] => Ok(format!("{:?}", by_owner.carts_of(owner))),
        ["top"] => Ok(format!("{:?}", top_ten(store)?)),
        ["remove-ttls"] => remove_ttls(store, &CARTS).await.map(|()| "ok".to_owned()),
        _ => Err(Error::other(
            "type `new OWNER`, `add CART PRODUCT`, `show CART`, `owner OWNER`, `top` or `remove-ttls`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use dd_extension::SubscriptionAll;
    use dd_testkit::TestCluster;
    use tempfile::TempDir;
    use tokio::time::{sleep, timeout};

    use super::*;

    const NODES: [&str; 3] = ["a", "b", "c"];
    const MINUTE: Duration = Duration::from_secs(60);
    const TTL: Duration = Duration::from_secs(5 * 60);

    async fn start(folder: &TempDir) -> TestCluster<StoreConfig> {
        let builder = TestCluster::realistic(StoreConfig::default());
        let cluster = builder.data(folder).start().await;
        cluster.converged().await;
        cluster
    }

    /// Restarts the nodes one at a time. With `migrates`, each then runs the migration.
    async fn deploy(cluster: &mut TestCluster<StoreConfig>, migrates: bool) {
        for node in NODES {
            cluster.stop(node).await;
            cluster.restart(node).await;
            let store = cluster.store(node);
            store.ready().await.unwrap();
            if migrates {
                store.expire_all(&CARTS, TTL).unwrap();
            }
        }
    }

    /// Adds an apple as a release without TTLs does.
    fn add_without_ttl(store: &Store, cart: &str) {
        let add = |cart: &mut CartEdit<'_>| {
            cart.owner().set("ann");
            cart.items().entry("apple").add(1);
        };
        store.update(&CARTS.key(cart), add).unwrap();
    }

    fn add_apple(store: &Store, cart: &str) {
        assert!(add(store, cart, "apple", TTL).unwrap(), "{cart}");
    }

    fn apples(store: &Store, cart: &str) -> i128 {
        let apples = |cart: CartView<'_>| cart.items().get("apple").map_or(0, |n| n.value());
        store.read(&CARTS.key(cart), apples).unwrap()
    }

    struct Follower(SubscriptionAll<Cart>, ByOwner);

    impl Follower {
        fn new(store: &Store) -> Self {
            Self(store.subscribe_all(&CARTS).unwrap(), ByOwner::default())
        }

        /// Catches up, and returns the carts of Ann and Bob.
        async fn carts(&mut self) -> [Vec<&str>; 2] {
            while let Ok(batch) = timeout(Duration::from_secs(1), self.0.next_batch()).await {
                self.1.apply(batch.unwrap());
            }
            ["ann", "bob"].map(|owner| self.1.carts_of(owner))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn carts_and_their_indexes_agree_after_a_partition() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = start(&folder).await;
        let stores = NODES.map(|node| cluster.store(node));
        let [a, _, c] = &stores;
        let mut followers = stores.each_ref().map(Follower::new);
        create(a, "1", "ann", TTL).unwrap();
        create(a, "2", "bob", TTL).unwrap();
        for n in 0..10 {
            add_apple(a, "1");
            add(a, "2", &format!("product {n}"), TTL).unwrap();
        }
        cluster.converged().await;

        cluster.isolate("c");
        add_apple(a, "1");
        assert_eq!(followers[0].carts().await, [["cart/1"], ["cart/2"]]);
        sleep(MINUTE).await;
        add_apple(c, "1");
        c.update(&CARTS.key(1), |it| it.owner().set("bob")).unwrap();
        create(c, "3", "ann", TTL).unwrap();
        add(c, "3", "product 9", TTL).unwrap();
        cluster.heal();
        cluster.converged().await;
        for (store, follower) in stores.iter().zip(&mut followers) {
            assert_eq!(apples(store, "1"), 12);
            let top = top_ten(store).unwrap();
            assert_eq!(top[..2], [("apple".into(), 12), ("product 9".into(), 2)]);
            assert_eq!(top[9..], [("product 7".into(), 1)]);
            let expected = [vec!["cart/3"], vec!["cart/1", "cart/2"]];
            assert_eq!(follower.carts().await, expected);
        }

        sleep(TTL).await;
        for follower in &mut followers {
            follower.carts().await;
            assert!(follower.1.0.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_missed_a_renewal_does_not_empty_the_cart() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = start(&folder).await;
        let [a, c] = ["a", "c"].map(|node| cluster.store(node));
        let sides = [(&a, "1", "2"), (&c, "2", "1")];
        for (store, cart, _) in sides {
            create(store, cart, "ann", TTL).unwrap();
            add_apple(store, cart);
        }
        cluster.converged().await;
        cluster.isolate("c");
        sleep(TTL - MINUTE).await;
        for (store, renewed, _) in sides {
            add_apple(store, renewed);
        }
        sleep(2 * MINUTE).await;
        for (store, _, missed) in sides {
            assert!(!add(store, missed, "apple", TTL).unwrap());
        }
        cluster.heal();
        cluster.converged().await;
        for store in [&a, &c] {
            assert_eq!(["1", "2"].map(|cart| apples(store, cart)), [2, 2]);
            assert_eq!(Follower::new(store).carts().await[0], ["cart/1", "cart/2"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rollback_keeps_a_cart_that_was_about_to_expire() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = start(&folder).await;
        create(&cluster.store("a"), "1", "ann", TTL).unwrap();
        sleep(TTL - MINUTE).await;
        remove_ttls(&cluster.store("b"), &CARTS).await.unwrap();
        deploy(&mut cluster, false).await;
        add_without_ttl(&cluster.store("c"), "1");
        sleep(2 * MINUTE).await;
        deploy(&mut cluster, true).await;
        assert_eq!(apples(&cluster.store("a"), "1"), 1);
        sleep(TTL).await;
        assert_eq!(apples(&cluster.store("a"), "1"), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_cart_expires_through_frequent_deploys() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = start(&folder).await;
        create(&cluster.store("a"), "abandoned", "ann", TTL).unwrap();
        add_apple(&cluster.store("a"), "abandoned");
        create(&cluster.store("b"), "active", "bob", TTL).unwrap();
        for round in 1..=3 {
            assert_eq!(apples(&cluster.store("a"), "abandoned"), 1, "{round}");
            add_apple(&cluster.store("b"), "active");
            deploy(&mut cluster, true).await;
            sleep(2 * MINUTE).await;
        }
        for store in NODES.map(|node| cluster.store(node)) {
            assert_eq!(apples(&store, "active"), 3);
            let expected = [vec![], vec!["cart/active"]];
            assert_eq!(Follower::new(&store).carts().await, expected);
            // The cart has been deleted, and not only hidden.
            assert_eq!(store.status().unwrap().replica.keys, 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_migration_expires_the_carts_of_a_release_without_ttls() {
        const OLD_CARTS: usize = 1200;
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = start(&folder).await;
        let count = |store: Store| store.all_keys_of(&CARTS).count();
        let a = cluster.store("a");
        (0..OLD_CARTS).for_each(|n| add_without_ttl(&a, &n.to_string()));
        for _ in 0..2 {
            sleep(3 * MINUTE).await;
            deploy(&mut cluster, false).await;
        }
        assert_eq!(count(cluster.store("a")), OLD_CARTS);

        // One node misses the migration, and still runs the old release.
        cluster.isolate("c");
        add_without_ttl(&cluster.store("c"), "late");
        let a = cluster.store("a");
        assert_eq!(a.expire_all(&CARTS, TTL), Ok(OLD_CARTS));
        sleep(MINUTE).await;
        cluster.heal();
        cluster.converged().await;
        add_apple(&a, "0");
        deploy(&mut cluster, true).await;
        assert_eq!(count(cluster.store("c")), OLD_CARTS + 1);

        // After a rollback, the old release keeps the TTLs, and writes a cart without one.
        deploy(&mut cluster, false).await;
        add_without_ttl(&cluster.store("b"), "rolled-back");
        sleep(2 * MINUTE).await;
        add_apple(&cluster.store("a"), "0");
        deploy(&mut cluster, true).await;
        sleep(3 * MINUTE).await;
        let c = cluster.store("c");
        let left: Result<Vec<_>, _> = c.all_keys("cart/").collect();
        assert_eq!(left.unwrap(), ["cart/0", "cart/rolled-back"]);
        assert_eq!(apples(&c, "0"), 3);

        deploy(&mut cluster, true).await;
        sleep(3 * MINUTE).await;
        assert_eq!(count(cluster.store("c")), 0);
    }
}
