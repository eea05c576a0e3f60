//! The rules in `docs/design/documents.md`.

use std::time::Duration;

use crdt_core::limits::MAX_TOMBSTONES;
use crdt_core::{Context, OrSet, PnCounterMap};
use dd_store::MaxMemory;
use tokio::time::sleep;

use super::*;

/// Returns the numbers of waiting and unreadable records.
fn unmerged<T: Crdt>(node: &Documents<T>) -> (usize, usize) {
    let unmerged = node.unmerged(NAME).unwrap();
    (unmerged.waiting, unmerged.unreadable)
}

/// Writes a whole value with the entry 0, and a record for each of the entries 1 to 3. Returns a
/// device that has all but the last, and the names of the three records.
fn three_records(store: &Store) -> (Causal<Notes>, Vec<raw::Name>) {
    let (node, mut phone) = (open(store), device(1));
    (0..3).for_each(|key| put(&node, key, "a note"));
    sync(&mut phone, &node).unwrap();
    put(&node, 3, "a note");
    (phone, raw::names(store, raw::CHANGES))
}

#[tokio::test(start_paused = true)]
async fn a_record_waits_for_the_one_that_it_builds_on() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (_, names) = three_records(&store);
    let late = raw::take(&store, names[0]);
    let node = open(&store);
    assert_eq!((keys(&node), unmerged(&node)), (vec![0], (2, 0)));
    let report = "the document \"doc/notes\" has 2 waiting and 0 unreadable records";
    assert_eq!(problems(&store), [report]);

    raw::insert(&store, names[0], &late);
    sleep(JANITOR_DELAY).await;
    assert_eq!(problems(&store), [""; 0]);
    assert_eq!((keys(&node), unmerged(&node)), (vec![0, 1, 2, 3], (0, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_compaction_keeps_waiting_and_unreadable_records() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (_, names) = three_records(&store);
    let intact = raw::all(&store).remove(1).1;
    raw::damage(&store, names[0]);
    let future = raw::Name((3, 1, 1));
    raw::insert(&store, future, &raw::seal(future, &[1]));
    let node = open(&store);
    for _ in 0..3 {
        compact(&node, &store, 0);
        assert_eq!((keys(&node), unmerged(&node)), (vec![0], (2, 2)));
    }
    raw::insert(&store, names[0], &intact);
    assert_eq!((keys(&node), unmerged(&node)), (vec![0, 1, 2, 3], (0, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_record_is_removed_once_a_whole_value_has_its_events() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (mut phone, names) = three_records(&store);
    let [first, third] = [names[0], names[2]].map(|name| raw::take(&store, name));
    let node = open(&store);
    assert_eq!(unmerged(&node), (1, 0));
    sync(&mut phone, &node).unwrap();
    assert_eq!(unmerged(&node), (0, 0));
    for _ in 0..2 {
        compact(&node, &store, 0);
        assert_eq!(raw::len(&store), 1);
    }

    // The others were only late, and the third builds on the removed one.
    raw::insert(&store, names[2], &third);
    assert_eq!((keys(&node), unmerged(&node)), (vec![0, 1, 2], (1, 0)));
    raw::insert(&store, names[0], &first);
    assert_eq!((keys(&node), unmerged(&node)), (vec![0, 1, 2, 3], (0, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_node_starts_again_when_the_key_is_deleted() {
    let cluster = three_nodes().await;
    let [a, b, _] = open_all::<Notes>(&cluster);
    let mut phone = device(1);
    put(&a, 1, "bread");
    sync(&mut phone, &a).unwrap();
    cluster.store("a").delete(&raw::key()).unwrap();
    assert!(keys(&a).is_empty());

    put(&a, 2, "milk");
    sync(&mut phone, &a).unwrap();
    cluster.converged().await;
    assert_eq!(keys(&b), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn warm_and_cold_nodes_agree_after_a_duplicate_id() {
    type Edit = fn(&mut Causal<Notes>);
    let edits: [Edit; 4] = [
        |twin| write(twin, 5000, "one"),
        |twin| write(twin, 5000, "other"),
        |twin| _ = twin.update(|notes| notes.remove(&1)).unwrap(),
        |twin| (0..2).for_each(|_| write(twin, 5001, "overwritten")),
    ];
    let pairs = (0..4).flat_map(|one| (0..one).map(move |other| [edits[one], edits[other]]));
    for (case, pair) in pairs.enumerate() {
        let mut cluster = three_nodes().await;
        let nodes = open_all::<Notes>(&cluster);
        let mut original = device(1);
        // The ballast keeps the nodes from compacting.
        write(&mut original, 0, &"x".repeat(400_000));
        (1..1000).for_each(|key| write(&mut original, key, "a note"));
        sync(&mut original, &nodes[0]).unwrap();
        let before = original.context().clone();
        for keys in [2..600, 600..1000, 2000..2600] {
            keys.clone().for_each(|key| write(&mut original, key, ""));
            sync(&mut original, &nodes[0]).unwrap();
            let remove = |notes: &mut <Notes as Crdt>::Edit<'_>| {
                keys.for_each(|key| _ = notes.remove(&key));
            };
            original.update(remove).unwrap();
            sync(&mut original, &nodes[0]).unwrap();
        }
        cluster.converged().await;
        assert!(nodes.iter().all(|node| has_collected(node, &before)));

        cluster.isolate("c");
        for (edit, node) in pair.into_iter().zip([&nodes[0], &nodes[2]]) {
            let mut twin = Causal::resume(&original.save(), original.replica()).unwrap();
            edit(&mut twin);
            sync(&mut twin, node).unwrap();
        }
        // In every other case, the conflict is older than the checkpoints.
        (0..case as u32 % 2 * 70).for_each(|key| {
            put(&nodes[0], 6000 + key, "");
            put(&nodes[2], 7000 + key, "");
        });
        cluster.heal();
        cluster.converged().await;
        assert_eq!(raw::names(&cluster.store("b"), raw::WHOLE).len(), 1);
        let cold = entries(&open(&cluster.store("b")).get(NAME).unwrap());
        for node in &nodes {
            assert!(entries(&node.get(NAME).unwrap()) == cold, "case {case}");
        }
    }
}

/// Returns `true` if `node` has collected a tombstone that `context` is missing.
fn has_collected(node: &Documents<Notes>, context: &Context) -> bool {
    let saved = Causal::<Notes>::load(&node.save(NAME).unwrap(), ReplicaId::new(99, 1));
    saved.unwrap().delta_since(context).is_err()
}

#[tokio::test(start_paused = true)]
async fn a_device_keeps_receiving_when_each_request_goes_to_another_node() {
    let cluster = three_nodes().await;
    let nodes = open_all::<Notes>(&cluster);
    let mut phone = device(1);
    for (round, node) in nodes.iter().cycle().take(9).enumerate() {
        // A response of this size is not repeated on a timer.
        put(&nodes[0], round as u32, &"x".repeat(10_000));
        cluster.converged().await;
        // A node only guesses the phone's context from the changes that it has followed.
        assert!(nodes.iter().all(|node| keys(node).len() == round + 1));
        request(&mut phone, node).unwrap();
        assert_eq!(phone.view().len(), round + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_device_stores_its_edits_when_it_alternates_between_the_sides_of_a_partition() {
    let mut cluster = three_nodes().await;
    let [a, _, c] = open_all::<Notes>(&cluster);
    let (mut phone, mut turns) = (device(1), [&a, &c].into_iter().cycle());
    cluster.isolate("c");
    for key in 0..10 {
        put(turns.next().unwrap(), 100 + key, "on one side");
        write(&mut phone, key, "from the phone");
        let is_in_sync = turns.by_ref().take(MAX_REQUESTS).any(|node| {
            request(&mut phone, node).unwrap();
            !phone.needs_sync("server")
        });
        assert!(is_in_sync && [&a, &c].iter().any(|it| keys(it).contains(&key)));
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_that_the_store_refused_is_not_confirmed_later() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(1 << 20).without_ceiling());
    let cluster = one_node(config).await;
    let store = cluster.store("a");
    let (node, mut phone) = (open::<Notes>(&store), device(1));
    put(&node, 1, "bread");
    sync(&mut phone, &node).unwrap();
    let ballast = "x".repeat(1 << 20);
    node.update("ballast", |it| it.insert(&0, &ballast))
        .unwrap();

    write(&mut phone, 2, "milk");
    for _ in 0..3 {
        assert!(request(&mut phone, &node).is_err());
        assert!(node.update(NAME, |notes| notes.insert(&3, "tea")).is_err());
        assert_eq!(keys(&node), [1]);
    }
    node.delete("ballast").unwrap();
    sleep(Duration::from_secs(1)).await;
    put(&node, 4, "rice");
    sync(&mut phone, &node).unwrap();
    assert_eq!(keys(&open(&store)), [1, 2, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_catches_up_never_has_a_compaction_in_part() {
    let mut cluster = TestCluster::realistic(StoreConfig::default())
        .latency(Duration::from_millis(20))
        .start()
        .await;
    cluster.converged().await;
    let [a, _, c] = open_all::<Notes>(&cluster);
    put(&a, 1, "bread");
    cluster.converged().await;
    cluster.isolate("c");
    sleep(Duration::from_secs(30)).await;
    // Other keys come first in the sync, so that it is too long to be applied in one step.
    let large = "x".repeat(3 << 20);
    a.update("earlier", |it| it.insert(&0, &large)).unwrap();
    put(&a, 2, &large);
    assert_eq!(raw::len(&cluster.store("a")), 1);
    // This sync happens to send the whole value first, but only a transaction guarantees that.
    let status = cluster.store("a").status().unwrap();
    assert_eq!(status.replica.transactions, 1);

    cluster.heal();
    let mut was_syncing = false;
    while keys(&c) != [1, 2] {
        assert_eq!(keys(&c), [1]);
        was_syncing |= cluster.store("c").by_bytes().syncing().0;
        sleep(Duration::from_millis(5)).await;
    }
    assert!(was_syncing);
}

#[tokio::test(start_paused = true)]
async fn a_whole_value_that_only_changes_the_digest_reaches_all_nodes() {
    type Counts = PnCounterMap<u32>;
    let cluster = three_nodes().await;
    let [a, b, _] = open_all::<Counts>(&cluster);
    let count = |node: &Documents<Counts>| {
        let counts = node.get(NAME).unwrap();
        counts.view().get(&0).map(|counter| counter.value())
    };
    let (mut adder, mut phone) = (device::<Counts>(1), device(2));
    let fill = |counts: &mut <Counts as Crdt>::Edit<'_>| {
        (0..500).for_each(|key| counts.entry(&key).add(5));
    };
    adder.update(fill).unwrap();
    sync(&mut adder, &a).unwrap();
    sync(&mut phone, &a).unwrap();

    // The node learns of the reset from a copy that has forgotten its tombstone.
    phone.update(|counts| counts.entry(&0).reset()).unwrap();
    let mut careless = phone.fork(ReplicaId::new(3, 1)).unwrap();
    careless.forget([]);
    let increment = adder.update(|counts| counts.entry(&0).add(1)).unwrap();
    phone.apply(&increment.delta).unwrap();
    sync(&mut adder, &a).unwrap();
    a.merge(NAME, &careless.save()).wait().unwrap();
    cluster.converged().await;
    assert_eq!([&a, &b].map(count), [Some(6); 2]);

    sync(&mut phone, &a).unwrap();
    cluster.converged().await;
    let cold = open(&cluster.store("c"));
    assert_eq!([&a, &b, &cold].map(count), [Some(1); 3]);
}

#[tokio::test(start_paused = true)]
async fn removals_that_were_collected_before_they_were_stored_make_a_whole_value() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<OrSet<u32>>(&store);
    let count = 3 * MAX_TOMBSTONES as u32;
    let fill = |set: &mut <OrSet<u32> as Crdt>::Edit<'_>| (0..count).all(|n| set.insert(&n));
    assert_eq!(node.update(NAME, fill), Ok(true));
    let drain = |set: &mut <OrSet<u32> as Crdt>::Edit<'_>| (1..count).all(|n| set.remove(&n));
    assert_eq!(node.update(NAME, drain), Ok(true));
    let cold = open::<OrSet<u32>>(&store).get(NAME).unwrap();
    assert!(cold.view().iter().eq([0]));
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_that_is_too_large_for_a_delta_is_stored_as_a_whole_value() {
        const COUNT: u32 = (1 << 20) + 1;
        // The ballast makes room for the delta.
        let ballast = "x".repeat(45 << 20);
        let mut config = StoreConfig::default();
        config.limits.payload = 256 << 20;
        let cluster = one_node(config).await;
        let store = cluster.store("a");
        let node = open::<Large>(&store).with_max_size(1 << 30);
        node.update(NAME, |it| it.ballast().set(&ballast)).unwrap();
        let fill = |it: &mut LargeEdit<'_>| (0..COUNT).all(|n| it.numbers().insert(&n));
        assert_eq!(node.update(NAME, fill), Ok(true));
        assert_eq!(raw::names(&store, raw::CHANGES), []);
        let loaded = open::<Large>(&store).get(NAME).unwrap();
        assert_eq!(loaded.view().numbers().len(), COUNT as usize);
    }

    crdt_core::record! {
        struct Large: "large", LargeView, LargeEdit {
            ballast: crdt_core::LwwRegister<String>,
            numbers: OrSet<u32>,
        }
    }
}
