//! Owned (ephemeral) keys, which are deleted when their node goes away.

use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{
    Key, Keys, MAX_KEY, MemberState, OwnedKeys, StoreConfig, StoreError, UpdateError,
};
use dd_testkit::MemoryNetwork;
use tokio::time::Instant;

use crate::members::{state, swim, three};
use crate::node::{Node, agree, id, soon, until};
use crate::readers::reader;

const SESSIONS: OwnedKeys<OrSet<String>> = Keys::owned("session/");
const SERVICES: OwnedKeys<LwwRegister<String>> = Keys::owned("service/");
const LOADS: OwnedKeys<PnCounter> = Keys::owned("load/");

fn keys(node: &Node) -> Vec<String> {
    node.store.keys("", None, 100).unwrap()
}

fn enter(node: &Node, who: &str) {
    let key = node.store.own(&SESSIONS, "web").unwrap();
    node.store.update(&key, |s| s.insert(who)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn node_failure_deletes_only_its_owned_keys() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    for (node, who) in [(&a, "ann"), (&b, "bob"), (&c, "cid")] {
        enter(node, who);
    }
    let address = c.store.own(&SERVICES, "mail").unwrap();
    c.store
        .update(&address, |service| service.set("10.0.0.3:25"))
        .unwrap();
    let shared: Key<OrSet<String>> = Key::of("session/shared");
    c.store.update(&shared, |s| s.insert("cid")).unwrap();
    let all = [
        "service/c/mail",
        "session/a/web",
        "session/b/web",
        "session/c/web",
        "session/shared",
    ];
    until(|| keys(&a) == all && keys(&b) == all).await;
    let mut sessions = a.store.subscribe_all(SESSIONS.all()).unwrap();
    for _ in 0..4 {
        soon(sessions.next()).await.unwrap();
    }
    drop(c);
    let left = ["session/a/web", "session/b/web", "session/shared"];
    until(|| keys(&a) == left && keys(&b) == left).await;
    let (key, change) = soon(sessions.next()).await.unwrap();
    assert!(change.is_gone());
    assert_eq!(SESSIONS.owner_of(&key), Some((id("c"), "web")));
    // Only one of the two surviving nodes issued the delete.
    let minted = |node: &Node| {
        let context = node.store.status().unwrap().replica.context;
        (
            context.max(a.store.replica_id()),
            context.max(b.store.replica_id()),
        )
    };
    until(|| agree(&[&a, &b])).await;
    // Each node made two writes: it registered the key prefix, unaware of the other's registration,
    // and wrote its session. The other two events of node a come from the delete.
    assert_eq!(minted(&a), (2 + 2, 2));

    let first = a.store.keys_of(SESSIONS.all(), None, 1).unwrap();
    assert_eq!(first, [SESSIONS.of(&id("a"), "web")]);
    let rest = a.store.keys_of(SESSIONS.all(), first.first(), 10).unwrap();
    assert_eq!(rest.len(), 2);

    // c rejoins and writes again.
    let c = Node::start(swim(&network, "c", 2, Some("b")), StoreConfig::default()).await;
    until(|| state(&a, "c") == Some(MemberState::Up)).await;
    enter(&c, "cleo");
    let key = SESSIONS.of(&id("c"), "web");
    let has = |node: &Node, who: &str| node.store.read(&key, |s| s.contains(who)) == Ok(true);
    until(|| has(&a, "cleo")).await;
    assert!(!has(&a, "cid"));
}

#[tokio::test(start_paused = true)]
async fn stop_deletes_owned_keys_immediately() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    enter(&b, "bob");
    for room in 0..2000 {
        let key = c.store.own(&SESSIONS, room).unwrap();
        c.store.update(&key, |s| s.insert("cid")).unwrap();
    }
    until(|| a.store.all_keys("session/").count() == 2001).await;
    let began = Instant::now();
    c.dd.stop().await.unwrap();
    until(|| keys(&a) == ["session/b/web"] && keys(&b) == ["session/b/web"]).await;
    let orphaned = StoreConfig::default().timing.orphaned;
    assert!(
        began.elapsed() < orphaned,
        "the keys were deleted without waiting for the orphan timeout"
    );
}

#[tokio::test(start_paused = true)]
async fn owned_keys_with_one_suffix_are_read_watched_and_deleted_across_nodes() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    let enter = |node: &Node, room: &str, who: &str| {
        let key = node.store.own(&SESSIONS, room).unwrap();
        node.store.update(&key, |s| s.insert(who)).unwrap();
    };
    let lobby = SESSIONS.of_all("lobby");
    let present = |node: &Node| {
        let nodes = node.store.read_all(&lobby).unwrap();
        let users = nodes.flat_map(|(_, users)| users.view().iter().collect::<Vec<_>>());
        users.collect::<Vec<String>>()
    };
    let mut changes = a.store.subscribe_all(&lobby).unwrap();
    for (node, who) in [(&a, "ann"), (&b, "bob"), (&c, "cid")] {
        for room in ["bar", "lobby", "zoo"] {
            enter(node, room, who);
        }
    }
    until(|| present(&a) == ["ann", "bob", "cid"] && present(&c) == present(&a)).await;
    for who in ["a", "b", "c"] {
        let (key, change) = soon(changes.next()).await.unwrap();
        assert_eq!(
            (key, change.added().count()),
            (SESSIONS.of(&id(who), "lobby"), 1)
        );
    }
    let keys_of = a.store.keys_of(&lobby, None, 2).unwrap();
    assert_eq!(keys_of.len(), 2);
    assert_eq!(lobby.rest_of(&keys_of[1]), Some("b"));
    assert_eq!(a.store.keys_of(&lobby, keys_of.last(), 9).unwrap().len(), 1);

    enter(&b, "bar", "bea");
    assert_eq!(a.store.delete_all(&lobby), Ok(3));
    assert_eq!(present(&a), [""; 0]);
    // The keys stay deleted. An owner only rewrites keys that were deleted because its peers
    // presumed it dead.
    until(|| agree(&[&a, &b, &c]) && present(&b).is_empty()).await;
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    assert!(present(&a).is_empty() && present(&c).is_empty());
    assert_eq!(keys(&a).len(), 6);
    for _ in 0..3 {
        assert!(soon(changes.next()).await.unwrap().1.is_gone());
    }
    enter(&b, "lobby", "bea");
    until(|| present(&a) == ["bea"]).await;
}

#[tokio::test(start_paused = true)]
async fn leave_deletes_owned_keys() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    enter(&c, "cid");
    until(|| keys(&a) == ["session/c/web"]).await;
    c.cluster.leave().await;
    c.dd.stop().await.unwrap();
    until(|| keys(&a).is_empty() && keys(&b).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn owned_keys_return_after_a_partition_heals() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    for (node, who) in [(&a, "ann"), (&b, "bob"), (&c, "cid")] {
        enter(node, who);
    }
    let load = c.store.own(&LOADS, "cpu").unwrap();
    c.store.update(&load, |load| load.add(70)).unwrap();
    c.store.update(&load, |load| load.add(-20)).unwrap();
    until(|| keys(&a).len() == 4 && keys(&c).len() == 4).await;
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    until(|| keys(&a).len() == 2 && keys(&c).len() == 2).await;
    assert_eq!(
        keys(&c),
        ["load/c/cpu", "session/c/web"],
        "c considers both other nodes gone"
    );
    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    until(|| [&a, &b, &c].iter().all(|node| keys(node).len() == 4)).await;
    until(|| agree(&[&a, &b, &c])).await;
    assert_eq!(a.store.read(&load, |load| load.value()), Ok(50));
    let session = SESSIONS.of(&id("a"), "web");
    let present: Vec<String> = c.store.read(&session, |s| s.iter().collect()).unwrap();
    assert_eq!(present, ["ann"]);
}

#[tokio::test(start_paused = true)]
async fn restarted_node_starts_without_its_previous_owned_keys() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    enter(&c, "cid");
    until(|| keys(&b) == ["session/c/web"]).await;
    // Restart c before the others detect the failure.
    drop(c);
    let c = Node::start(swim(&network, "c", 2, Some("a")), StoreConfig::default()).await;
    until(|| keys(&a).is_empty() && keys(&b).is_empty() && keys(&c).is_empty()).await;
    enter(&c, "cleo");
    let key = SESSIONS.of(&id("c"), "web");
    until(|| a.store.read(&key, |s| s.contains("cleo")) == Ok(true)).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_owner_writes() {
    let network = MemoryNetwork::new();
    let [a, b, _c] = three(&network).await;
    enter(&b, "bob");
    let key = SESSIONS.of(&id("b"), "web");
    until(|| a.store.read(&key, |s| s.contains("bob")) == Ok(true)).await;
    a.store.update(&key, |s| s.insert("mallory")).unwrap();
    a.store.update(&key, |s| s.remove("bob")).unwrap();
    let present = |node: &Node| node.store.read(&key, |s| s.iter().collect::<Vec<_>>());
    until(|| present(&a) == Ok(vec!["bob".to_owned()]) && agree(&[&a, &b])).await;
    assert_eq!(present(&b), Ok(vec!["bob".to_owned()]));
    // The owner itself can delete the key.
    b.store.delete(&key).unwrap();
    until(|| keys(&a).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn owned_prefixes_are_limited_and_internal_keys_cannot_be_owned() {
    let node = Node::alone().await;
    let empty: OwnedKeys<PnCounter> = Keys::owned("");
    let refused = node.store.own(&empty, "x").unwrap_err();
    assert!(
        matches!(refused, StoreError::Update(UpdateError::Family(0))),
        "{refused}"
    );
    // An invalid key does not register its prefix either.
    let refused = node.store.own(&LOADS, "x".repeat(MAX_KEY)).unwrap_err();
    let len = "load/a/".len() + MAX_KEY;
    assert_eq!(refused, StoreError::Update(UpdateError::Key(len)));
    assert_eq!(node.store.status().unwrap().replica.context.len(), 0);
    for n in 0..dd_gossip::MAX_FAMILIES {
        let prefix: &'static str = format!("family-{n}/").leak();
        let family: OwnedKeys<PnCounter> = Keys::owned(prefix);
        node.store.own(&family, "x").unwrap();
    }
    let one_more: OwnedKeys<PnCounter> = Keys::owned("one-more/");
    let refused = node.store.own(&one_more, "x").unwrap_err();
    assert_eq!(
        refused,
        StoreError::Update(UpdateError::TooManyFamilies(256))
    );
    assert!(
        refused
            .to_string()
            .starts_with("too many prefixes for owned keys: 256")
    );
    let known: OwnedKeys<PnCounter> = Keys::owned("family-7/");
    assert_eq!(
        node.store.own(&known, "x").unwrap().as_str(),
        "family-7/a/x"
    );
    assert_eq!(keys(&node), Vec::<String>::new());
    let own: Key<PnCounter> = Key::new("\0owned");
    let refused = node.store.update(&own, |n| n.add(1)).unwrap_err();
    assert!(
        matches!(refused, StoreError::Update(UpdateError::Reserved)),
        "{refused}"
    );
    let refused = node.store.delete(&own).unwrap_err();
    assert!(
        matches!(refused, StoreError::Update(UpdateError::Reserved)),
        "{refused}"
    );
}

#[tokio::test(start_paused = true)]
async fn cut_off_node_hides_owned_keys_from_every_kind_of_read() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    enter(&a, "ann");
    enter(&b, "bob");
    enter(&c, "cid");
    until(|| keys(&c).len() == 3).await;
    let [ann, bob] = ["a", "b"].map(|node| SESSIONS.of(&id(node), "web"));
    let mut cached = c.store.cached(&ann, |users| users.len()).unwrap();
    let mut reads = || {
        [
            *cached.get().unwrap(),
            c.store.read(&ann, |users| users.len()).unwrap(),
            c.store.update_together(|tx| tx.view(&ann).len()).unwrap(),
            c.store
                .read_all(SESSIONS.all())
                .unwrap()
                .filter(|(key, _)| *key == ann)
                .count(),
        ]
    };
    assert_eq!(reads(), [1; 4]);
    network.cut(&id("a"), &id("c"));
    network.cut(&id("b"), &id("c"));
    until(|| keys(&c) == ["session/c/web"]).await;
    assert_eq!(reads(), [0; 4]);
    // A deliberate delete takes effect, as for an expired key.
    assert_eq!(c.store.delete(&bob), Ok(false));
    network.heal(&id("a"), &id("c"));
    network.heal(&id("b"), &id("c"));
    until(|| agree(&[&a, &b, &c]) && keys(&c).len() == 2).await;
    assert_eq!(reads(), [1; 4]);
    assert_eq!(keys(&b), ["session/a/web", "session/c/web"]);
}

#[tokio::test(start_paused = true)]
async fn read_replicas_hide_the_same_owned_keys_as_their_source() {
    let network = MemoryNetwork::new();
    let [a, _b, c] = three(&network).await;
    enter(&a, "ann");
    let r = reader(&network, "r", "c").await;
    soon(r.store.ready()).await.unwrap();
    until(|| keys(&r).len() == 1).await;
    let cut_off_source = || ["a", "b"].map(|other| network.cut(&id(other), &id("c")));
    cut_off_source();
    until(|| keys(&r).is_empty()).await;
    let s = reader(&network, "s", "r").await;
    soon(s.store.ready()).await.unwrap();
    assert!(keys(&s).is_empty() && agree(&[&c, &s]));
    network.heal(&id("a"), &id("c"));
    until(|| keys(&s).len() == 1).await;

    // The next source has never hidden anything.
    cut_off_source();
    until(|| keys(&s).is_empty()).await;
    drop(c);
    until(|| keys(&s).len() == 1).await;
}
