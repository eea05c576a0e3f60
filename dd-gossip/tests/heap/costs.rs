//! The heap cost of a TTL, and of reading a record's field.

use std::time::Duration;

use crdt_core::{Causal, LwwRegister, PnCounter, ReplicaId, record};

use crate::estimate::Alone;
use crate::{ALLOCATOR, WALL, exclusive, live};

const KEYS: u64 = 10_000;

/// Writes sessions with a key and a value of 16 bytes each.
fn fill(node: &mut Alone, deadline: impl Fn(u64) -> Option<u64>) {
    for n in 0..KEYS {
        let key = format!("key:{:012}", n * 2_654_435_761 % 1_000_000_000_000);
        node.write(|tx| {
            let key = key.as_bytes();
            tx.edit::<LwwRegister<String>>(key).set("0123456789abcdef");
            tx.begin_life(key, deadline(n));
        });
    }
    node.settle();
}

#[test]
fn a_session_with_a_ttl_takes_at_most_150_bytes() {
    const LATER: u64 = 1_700_000_000_000;
    let _turn = exclusive();
    let (before, mut node) = (live(), Alone::new());
    // The second and third rounds change the order of the deadlines, so that the keys move within
    // the deadline index.
    for step in [1, 7_919, KEYS - 1] {
        fill(&mut node, |n| Some(LATER + n * step % KEYS));
        let bytes = (live() - before) / KEYS as usize;
        assert!(bytes <= 150, "{bytes} B with step {step}");
    }
}

#[test]
fn expired_keys_that_await_deletion_are_counted_and_grow_little() {
    const TTL: Duration = Duration::from_secs(11);
    let _turn = exclusive();
    let (before, mut node) = (live(), Alone::new());
    fill(&mut node, |_| Some(WALL + TTL.as_millis() as u64));
    let visible = live() - before;
    node.run(Duration::from_secs(2));
    assert_eq!(node.replica.ended_keys().count(), KEYS as usize);
    let hidden = live() - before;
    let growth = hidden.saturating_sub(visible) / KEYS as usize;
    assert!(growth <= 45, "{growth} B");
    let percent = node.replica.data_bytes() as usize * 100 / hidden;
    assert!((85..=115).contains(&percent), "{percent} %");
}

record! {
    struct Page: "page", PageView, PageEdit {
        visits_since_the_last_release: PnCounter,
    }
}

#[test]
fn reading_a_field_does_not_allocate() {
    const READS: usize = 1_000;
    let _turn = exclusive();
    let mut page = Causal::<Page>::new(ReplicaId::new(1, 1));
    let updated = page.update(|page| page.visits_since_the_last_release().add(1));
    assert!(updated.is_ok());
    let before = ALLOCATOR.stats().allocations;
    for _ in 0..READS {
        assert_eq!(page.view().visits_since_the_last_release().value(), 1);
    }
    // Tolerate a few allocations, because the test harness may allocate on another thread.
    let allocations = ALLOCATOR.stats().allocations - before;
    assert!(allocations < READS / 2, "{allocations}");
}
