//! Cached handles and counter handles.
//!
//! These tests run on one thread, so the store's task only runs when a test awaits. Until then, the
//! increments of a counter handle stay pending.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use dd_extension::types::{LwwRegister, OrSet, PnCounter, PnCounterView};
use dd_extension::{
    Cached, Consistency, CounterHandle, Key, Keys, MaxMemory, Store, StoreConfig, StoreError,
    UpdateError,
};
use dd_test_host::SimHost;
use dd_testkit::MemoryNetwork;
use tokio::time::{Instant, sleep};

use crate::disk::{free, start_with};
use crate::node::{Node, agree, id, mesh, soon, until};

const HITS: Key<PnCounter> = Key::new("hits");
const OTHERS: Keys<PnCounter> = Keys::with_prefix("other/");

fn read(store: &Store, key: &Key<PnCounter>) -> i128 {
    store.read(key, |counter| counter.value()).unwrap()
}

fn cached(store: &Store) -> Cached<i128> {
    store.cached(&HITS, |hits| hits.value()).unwrap()
}

/// Increments `counter` three times. At least two of the increments stay buffered in the handle.
fn add_three(counter: &CounterHandle) {
    (0..3).for_each(|_| counter.add(1).unwrap());
}

fn expire_in(store: &Store, seconds: u64) {
    let deadline = store.now() + Duration::from_secs(seconds);
    assert_eq!(store.expire_at(&HITS, Some(deadline)), Ok(true));
}

#[tokio::test(start_paused = true)]
async fn read_copies_values_of_every_size() {
    let a = Node::alone().await;
    let key = Key::<OrSet<u64>>::new("set");
    // The set grows from a few bytes until it is too large to be stored inline with its key.
    for n in 0..100 {
        a.store.update(&key, |set| set.insert(&n)).unwrap();
        let elements = a.store.read(&key, |set| {
            a.store.update(&key, |set| set.remove(&0)).unwrap();
            set.iter().collect::<Vec<_>>()
        });
        assert_eq!(elements, Ok((0..=n).collect()));
        a.store.update(&key, |set| set.insert(&0)).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn cached_handle_follows_local_and_remote_changes() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    let mut hits = cached(&a.store);
    assert_eq!(hits.get(), Ok(&0));
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let mut clone = hits.clone();
    assert_eq!((hits.get(), clone.get()), (Ok(&1), Ok(&1)));

    b.store.update(&HITS, |hits| hits.add(2)).unwrap();
    until(|| agree(&[&a, &b])).await;
    assert_eq!(hits.get(), Ok(&3));

    network.cut(&id("a"), &id("b"));
    b.store.delete(&HITS).unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(hits.get(), Ok(&3));
    network.heal(&id("a"), &id("b"));
    until(|| agree(&[&a, &b])).await;
    assert_eq!(hits.get(), Ok(&0));
}

#[tokio::test(start_paused = true)]
async fn cached_handle_decodes_only_after_its_value_has_changed() {
    static DECODED: AtomicU64 = AtomicU64::new(0);
    let a = Node::alone().await;
    let decode = |_: PnCounterView<'_>| DECODED.fetch_add(1, Relaxed);
    let mut decoded = a.store.cached(&HITS, decode).unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    assert_eq!(decoded.get(), Ok(&1));
    // Setting a TTL invalidates the handle's cache, although the value stays the same.
    expire_in(&a.store, 60);
    assert_eq!(decoded.get(), Ok(&1));
}

#[tokio::test(start_paused = true)]
async fn handles_honour_a_deadline_without_the_stores_task() {
    let clock = SimHost::new(1);
    let test = async {
        let a = Node::alone().await;
        let (counter, mut hits) = (a.store.counter(&HITS).unwrap(), cached(&a.store));
        add_three(&counter);
        expire_in(&a.store, 10);
        assert_eq!(hits.get(), Ok(&3));
        assert_eq!(hits.get(), Ok(&3));
        clock.step_clock(10);
        assert_eq!(hits.get(), Ok(&0));
        clock.step_clock(-10);
        assert_eq!(hits.get(), Ok(&3));

        // Increments made before the deadline expire with the key, even though the handle only
        // writes them to the store after the deadline.
        add_three(&counter);
        clock.step_clock(10);
        assert_eq!(hits.get(), Ok(&0));
        clock.step_clock(-10);

        // Increments made after the deadline survive. They must not be combined with the buffered
        // increments from before it.
        add_three(&counter);
        clock.step_clock(10);
        add_three(&counter);
        assert_eq!(hits.get(), Ok(&3));
        assert_eq!(a.store.deadline(&HITS), Ok(None));
    };
    clock.run(test).await;
}

#[tokio::test(start_paused = true)]
async fn cached_handle_follows_the_cluster_clock() {
    let (network, all) = (MemoryNetwork::new(), ["a", "b", "c"]);
    let (right, wrong) = (SimHost::new(1), SimHost::new(2));
    let a = right.run(Node::in_memory(&network, "a", &all)).await;
    let b = right.run(Node::in_memory(&network, "b", &all)).await;
    let c = wrong.run(Node::in_memory(&network, "c", &all)).await;
    sleep(Duration::from_secs(30)).await;
    let write = async {
        a.store.update(&HITS, |hits| hits.add(1)).unwrap();
        expire_in(&a.store, 600);
        until(|| agree(&[&a, &b, &c])).await;
    };
    right.run(write).await;
    let read = async {
        let mut hits = cached(&c.store);
        wrong.step_clock(3600);
        assert_eq!(hits.get(), Ok(&0));
        // Node c notices that its clock has jumped, and goes on using the time of the other two
        // nodes.
        until(|| read(&c.store, &HITS) == 1).await;
        assert_eq!(hits.get(), Ok(&1));
    };
    wrong.run(read).await;
}

#[tokio::test(start_paused = true)]
async fn cached_handle_sees_an_eviction() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(100_000).with_ceiling(u64::MAX));
    config.evict = &["hits"];
    let a = Node::alone_with(config).await;
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    expire_in(&a.store, 3600);
    let mut hits = cached(&a.store);
    assert_eq!(hits.get(), Ok(&1));
    let ballast = Key::<LwwRegister<String>>::new("ballast");
    let text = "x".repeat(95_000);
    a.store.update(&ballast, |value| value.set(&text)).unwrap();
    assert_eq!(hits.get(), Ok(&0));
}

#[tokio::test(start_paused = true)]
async fn pending_increments_are_read_and_removed_like_updates() {
    let a = Node::alone().await;
    let (counter, mut hits) = (a.store.counter(&HITS).unwrap(), cached(&a.store));
    add_three(&counter);
    assert_eq!(read(&a.store, &HITS), 3);
    assert_eq!(hits.get(), Ok(&3));
    add_three(&counter);
    assert_eq!(hits.get(), Ok(&6));

    add_three(&counter);
    assert_eq!(a.store.delete(&HITS), Ok(true));
    add_three(&counter);
    assert_eq!(a.store.keys("", None, 9).unwrap(), ["hits"]);
    assert_eq!(hits.get(), Ok(&3));

    add_three(&counter);
    let reset = a.store.update(&HITS, |hits| (hits.value(), hits.reset()));
    assert_eq!(reset, Ok((6, true)));
    add_three(&counter);
    drop(counter);
    assert_eq!(hits.get(), Ok(&3));
}

#[tokio::test(start_paused = true)]
async fn increments_become_one_event_despite_reads_of_other_keys() {
    let a = Node::alone().await;
    let counter = a.store.counter(&HITS).unwrap();
    let events = || {
        let context = a.store.by_bytes().context();
        context.max(a.store.replica_id())
    };
    counter.add(1).unwrap();
    let before = events();
    for _ in 0..100 {
        counter.add(1).unwrap();
        assert_eq!(read(&a.store, &OTHERS.key(0)), 0);
    }
    assert_eq!(events(), before + 1);
    assert_eq!(read(&a.store, &HITS), 101);
}

#[tokio::test(start_paused = true)]
async fn increments_replicate_without_another_call() {
    let [a, b] = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    let counter = a.store.counter(&HITS).unwrap();
    let mut expected = 0;
    // Cover both states of the store's task: after a short pause it is still polling for
    // increments, and after a long one it is asleep.
    for pause in [1000, 0, 1, 2, 3, 1000] {
        sleep(Duration::from_millis(pause)).await;
        add_three(&counter);
        expected += 3;
        let start = Instant::now();
        until(|| read(&b.store, &HITS) == expected).await;
        assert!(start.elapsed() < Duration::from_millis(10), "virtual time");
    }
}

#[tokio::test(start_paused = true)]
async fn barriers_and_stop_cover_pending_increments_with_a_member_down() {
    let [a, b, c] = mesh(&MemoryNetwork::new(), ["a", "b", "c"]).await;
    sleep(Duration::from_secs(5)).await;
    c.dd.stop().await.unwrap();
    let (counter, mut hits) = (a.store.counter(&HITS).unwrap(), cached(&a.store));

    add_three(&counter);
    soon(a.store.confirmed(Consistency::majority()))
        .await
        .unwrap();
    assert_eq!(read(&b.store, &HITS), 3);

    add_three(&counter);
    let token = a.store.token().unwrap();
    soon(b.store.caught_up_to(&token)).await.unwrap();
    assert_eq!(read(&b.store, &HITS), 6);

    add_three(&counter);
    a.dd.stop().await.unwrap();
    until(|| read(&b.store, &HITS) == 9).await;
    assert_eq!(counter.add(1), Err(StoreError::Stopped));
    assert_eq!(hits.get(), Err(StoreError::Stopped));
}

#[tokio::test]
async fn persisted_covers_pending_increments() {
    let (folder, all) = (tempfile::tempdir().unwrap(), [free()]);
    let a = start_with("a", all[0], &all, folder.path(), StoreConfig::local()).await;
    add_three(&a.store.counter(&HITS).unwrap());
    // Block the runtime, so that only the disk thread can write the increments.
    futures::executor::block_on(a.store.persisted()).unwrap();
    assert_eq!(a.store.by_bytes().disk().unwrap().unwrap().behind, 0);
    a.dd.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_accepted_increment_of_racing_threads_survives_a_stop() {
    let [a, b] = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    sleep(Duration::from_secs(5)).await;
    let (counter, mut hits) = (a.store.counter(&HITS).unwrap(), cached(&a.store));
    let accepted = Arc::new(AtomicU64::new(0));
    let spawn = |_| {
        let (counter, accepted) = (counter.clone(), Arc::clone(&accepted));
        std::thread::spawn(move || {
            while counter.add(1).is_ok() {
                accepted.fetch_add(1, Release);
            }
        })
    };
    let threads: Vec<_> = (0..3).map(spawn).collect();
    let mut before = 0;
    while before < 100_000 {
        before = accepted.load(Acquire);
        assert!(*hits.get().unwrap() >= before.into());
    }
    a.dd.stop().await.unwrap();
    for thread in threads {
        thread.join().unwrap();
    }
    until(|| read(&b.store, &HITS) == accepted.load(Relaxed).into()).await;
}

#[tokio::test(start_paused = true)]
async fn sums_beyond_64_bits_and_many_handles_are_exact() {
    let a = Node::alone().await;
    let handles = [(); 2].map(|()| a.store.counter(&HITS).unwrap());
    let mut expected = 0;
    for n in [0, i64::MAX, i64::MAX, 1, i64::MIN, i64::MIN, -1, i64::MAX] {
        for handle in &handles {
            handle.add(n).unwrap();
            expected += i128::from(n);
        }
    }
    assert_eq!(read(&a.store, &HITS), expected);

    // Use one more counter than the 1024 that can have buffered increments at a time.
    let keys: Vec<_> = (0..1025).map(|n| OTHERS.key(n)).collect();
    let handles: Vec<_> = keys.iter().map(|key| a.store.counter(key)).collect();
    for _ in 0..3 {
        for handle in &handles {
            handle.as_ref().unwrap().add(1).unwrap();
        }
    }
    assert!(keys.iter().all(|key| read(&a.store, key) == 3));
}

#[tokio::test(start_paused = true)]
async fn handles_fail_like_ordinary_calls() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(100_000).with_ceiling(u64::MAX));
    let a = Node::alone_with(config).await;
    let (empty, invalid) = (Key::<PnCounter>::new(""), Some(UpdateError::Key(0).into()));
    assert_eq!(a.store.counter(&empty).err(), invalid);
    assert_eq!(a.store.cached(&empty, |_| ()).err(), invalid);

    let (counter, mut hits) = (a.store.counter(&HITS).unwrap(), cached(&a.store));
    add_three(&counter);
    let inside = a
        .store
        .update(&HITS, |_| (counter.add(1), hits.get().copied()));
    let error = StoreError::InsideClosure;
    assert_eq!(inside, Ok((Err(error.clone()), Err(error))));

    let ballast = Key::<LwwRegister<String>>::new("ballast");
    let text = "x".repeat(200_000);
    a.store.update(&ballast, |value| value.set(&text)).unwrap();
    assert_eq!(
        counter.add(1),
        Err(StoreError::OutOfMemory { node: id("a") })
    );
    assert_eq!(hits.get(), Ok(&3));
}
