//! The standard and serde traits of the store's types.

use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use dd_extension::types::{Delta, LwwRegister, OrSet, Shape, Updated, record};
use dd_extension::{
    Cached, Change, Key, Keys, NodeId, OwnedKeys, SharedCached, Snapshot, StoreConfig,
    Subscription, SubscriptionAll, Token,
};
use dd_testkit::TestCluster;
use serde_json::{from_value, json};

record! {
    struct Service: "service", ServiceView, ServiceEdit {
        r#type: LwwRegister<String>,
        endpoints: OrSet<(NodeId, SocketAddr)>,
    }
}

const WEB: Key<Service> = Key::new("service/web");

// A derive would demand these traits of the type parameter too.
const _: () = {
    struct Bare;
    const fn is_clone<T: Clone>() {}
    const fn is_debug<T: Debug>() {}
    is_clone::<(
        Change<Bare>,
        Snapshot<Bare>,
        Delta<Bare>,
        SharedCached<Bare>,
    )>();
    is_clone::<(Key<Bare>, Keys<Bare>, OwnedKeys<Bare>)>();
    is_debug::<(Key<Bare>, Keys<Bare>, OwnedKeys<Bare>)>();
    is_debug::<(Updated<(), Bare>, Cached<Bare>, SharedCached<Bare>)>();
    is_debug::<(Subscription<Bare>, SubscriptionAll<Bare>)>();
};

async fn one_node() -> TestCluster<StoreConfig> {
    TestCluster::with_nodes(StoreConfig::default(), &["a"]).await
}

#[tokio::test(start_paused = true)]
async fn a_change_is_cloned_and_its_snapshot_serialized() {
    let cluster = one_node().await;
    let store = cluster.store("a");
    let empty = json!({ "type": null, "endpoints": [] });
    assert_eq!(json!(store.get(&WEB).unwrap()), empty);

    let endpoint: (NodeId, SocketAddr) = ("a".parse().unwrap(), "[::1]:80".parse().unwrap());
    store
        .update(&WEB, |service| {
            service.r#type().set("http");
            service.endpoints().insert(&endpoint);
        })
        .unwrap();
    let change = store.subscribe(&WEB).unwrap().next().await.unwrap();
    for change in [change.clone(), change] {
        assert!(change.is_initial());
        assert_eq!(json!(change.before()), empty);
        let expected = json!({ "type": "http", "endpoints": [["a", "[::1]:80"]] });
        assert_eq!(json!(change.snapshot()), expected);
    }
    let shown = store.in_words(WEB.as_str(), &Shape::of::<Service>());
    assert_eq!(
        shown.unwrap().unwrap(),
        "{endpoints={{a, [::1]:80}}, type=http}"
    );
}

#[tokio::test(start_paused = true)]
async fn operators_see_addresses_as_text() {
    type Addresses = OrSet<(IpAddr, Ipv4Addr, Ipv6Addr, (SocketAddrV4, SocketAddrV6))>;
    let cluster = one_node().await;
    let store = cluster.store("a");
    let (v4, v6) = (Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST);
    let sockets = (SocketAddrV4::new(v4, 1), SocketAddrV6::new(v6, 2, 0, 0));
    let element = (IpAddr::V6(v6), v4, v6, sockets);
    store
        .update(&Key::<Addresses>::new("k"), |set| set.insert(&element))
        .unwrap();
    let shown = store.in_words("k", &Shape::of::<Addresses>()).unwrap();
    assert_eq!(
        shown.unwrap(),
        "{{::1, 127.0.0.1, ::1, {127.0.0.1:1, [::1]:2}}}"
    );
}

#[tokio::test(start_paused = true)]
async fn names_keys_and_tokens_round_trip_as_json_and_as_payloads() {
    type Receipt = (NodeId, Key<Service>, Token);
    const LAST: Key<LwwRegister<Receipt>> = Key::new("last");
    let cluster = one_node().await;
    let store = cluster.store("a");
    store.update(&WEB, |web| web.r#type().set("http")).unwrap();
    let receipt: Receipt = ("a".parse().unwrap(), WEB, store.token().unwrap());

    let text = json!(["a", "service/web", receipt.2.to_string()]);
    assert_eq!(json!(receipt), text);
    assert_eq!(from_value::<Receipt>(text).unwrap(), receipt);
    store.update(&LAST, |last| last.set(&receipt)).unwrap();
    assert_eq!(store.value(&LAST), Ok(Some(receipt)));

    let error = from_value::<NodeId>(json!("Not a name")).unwrap_err();
    assert!(error.to_string().contains("not a valid node"), "{error}");
    let error = from_value::<Token>(json!("ff")).unwrap_err();
    assert!(error.to_string().contains("invalid token"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_set_of_strings_can_be_read_as_a_set_of_nodes() {
    const STRINGS: Key<OrSet<String>> = Key::new("nodes");
    const NODES: Key<OrSet<NodeId>> = Key::new("nodes");
    let cluster = one_node().await;
    let store = cluster.store("a");
    store
        .update(&STRINGS, |set| set.extend(["b", "a-1", "Not a name"]))
        .unwrap();
    let nodes = ["a", "b"].map(|name| name.parse::<NodeId>().unwrap());
    store.update(&NODES, |set| set.extend(nodes)).unwrap();
    assert_eq!(json!(store.get(&NODES).unwrap()), json!(["a", "a-1", "b"]));
    assert_eq!(store.read(&STRINGS, |set| set.len()), Ok(4));
}
