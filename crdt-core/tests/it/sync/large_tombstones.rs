//! Tombstones are also collected by their size, without making each edit send the whole value.

use crdt_core::kernel::MAX_DECODED_TOMBSTONES;
use crdt_core::{Causal, FileWrite, LwwRegister, OrMap, OrSet, PnCounterMap};

use super::{CLIENT, SERVER, Titles, restart, sync, synced, synced_titles};
use crate::support::file::store;
use crate::support::random::Random;
use crate::support::{empty, replica, store_of, update};

/// The smallest body limit of `Documents`.
const BODY_LIMIT: usize = 1 << 20;
const LONG: usize = 60_000;

fn tag(number: usize) -> String {
    format!("{number:04}{}", "x".repeat(LONG))
}

#[test]
fn removed_names_fit_into_a_request() {
    for is_one_by_one in [false, true] {
        let (mut client, mut server) = synced::<OrSet<String>>(|set| _ = set.insert("old"));
        update(&mut client, |set| (set.remove("old"), set.insert("new")));
        for batch in Vec::from_iter(0..40).chunks(if is_one_by_one { 1 } else { 40 }) {
            for number in batch {
                update(&mut client, |set| set.insert(&tag(*number)));
            }
            for number in batch {
                update(&mut client, |set| set.remove(&tag(*number)));
            }
        }
        assert!(sync(&mut client, &mut server) < BODY_LIMIT / 2);
        assert!(server.view().iter().eq(["new"]));
    }
}

/// Merging collects nothing, so it builds what version 0.1.7 would have saved.
#[test]
fn a_file_with_too_many_removed_names_syncs_without_an_edit() {
    let (mut client, mut server) = synced::<OrSet<String>>(|set| _ = set.insert("old"));
    update(&mut client, |set| set.insert("new"));
    for number in 0..40 {
        let mut other = empty::<OrSet<String>>(10 + number as u64);
        update(&mut other, |set| set.insert(&tag(number)));
        update(&mut other, |set| set.remove(&tag(number)));
        client.merge(&other).expect("the ids differ");
    }
    assert!(client.save().len() > 2 * BODY_LIMIT);
    restart(&mut client, replica(3));
    assert!(sync(&mut client, &mut server) < BODY_LIMIT / 2);
    assert!(server.view().iter().eq(["new", "old"]));
}

#[test]
fn a_peer_that_keeps_up_with_long_names_gets_no_whole_value() {
    let fill = |set: &mut <OrSet<String> as crdt_core::Crdt>::Edit<'_>| {
        (100..104).for_each(|number| _ = set.insert(&tag(number)));
    };
    let (mut client, mut server) = synced::<OrSet<String>>(fill);
    for number in 0..40 {
        update(&mut client, |set| set.insert(&tag(number)));
        update(&mut client, |set| set.remove(&tag(number)));
        let bytes = sync(&mut client, &mut server);
        assert!(bytes < 2 * LONG, "{bytes} in edit {number}");
        assert!(server.save().len() < 4 * LONG + BODY_LIMIT / 2);
    }
}

#[test]
fn exempt_tombstones_do_not_count() {
    let fill = |map: &mut <PnCounterMap<String> as crdt_core::Crdt>::Edit<'_>| {
        (0..20).for_each(|number| map.entry(&tag(number)).add(1));
    };
    let (mut client, mut server) = synced::<PnCounterMap<String>>(fill);
    // A replica may collect the removals of its own increments.
    restart(&mut server, replica(3));
    for number in 0..20 {
        update(&mut client, |map| map.remove(&tag(number)));
    }
    sync(&mut client, &mut server);
    for start in 10..20 {
        restart(&mut client, replica(start));
        update(&mut client, |map| map.entry("own").add(1));
        update(&mut client, |map| map.remove("own"));
        assert!(sync(&mut client, &mut server) < 1000);
    }
    assert!(store_of(&server).tombstone_count() >= 20);
}

mod slow {
    use super::*;

    #[test]
    fn notes_that_each_start_rewrites_fit_into_a_request() {
        let (mut client, mut server) = synced_titles(1000);
        let random = &mut Random::new(0);
        for start in 1..=300 {
            client = client.fork(random.id()).expect("the id is new");
            update(
                &mut client,
                |notes: &mut <Titles as crdt_core::Crdt>::Edit<'_>| {
                    (0..1000).for_each(|key| notes.insert(&key, "title"));
                },
            );
            if start % 50 == 0 {
                let bytes = sync(&mut client, &mut server);
                assert!(bytes < BODY_LIMIT / 2, "{bytes} at start {start}");
            }
        }
    }

    /// So many standalone tombstones are decoded in parts, between those of the overwrites.
    #[test]
    fn many_removals_arrive_as_changes_in_a_record_and_in_a_whole_value() {
        let count = 3 * MAX_DECODED_TOMBSTONES as u32;
        let (mut client, mut server) = synced_titles(8 * count);
        let mut file = Vec::new();
        store(&mut server, &mut file);
        update(&mut client, |notes| {
            for key in 0..count {
                match key % 5 {
                    0 => notes.insert(&key, "new"),
                    _ => _ = notes.remove(&key),
                }
            }
        });
        sync(&mut client, &mut server);
        assert_eq!(server.encode(), client.encode());
        assert_eq!(store_of(&server).tombstone_count(), count as usize);
        let write = store(&mut server, &mut file);
        assert!(matches!(write, Some(FileWrite::Append { .. })));
        for bytes in [file, server.save()] {
            let loaded = Causal::<Titles>::load(&bytes, replica(3)).expect("the value loads");
            assert_eq!(loaded.encode(), client.encode());
        }
    }

    /// The tombstone of this field names all ids, and exceeds the minimum of the limit by itself.
    #[test]
    fn a_field_that_every_start_has_written_sends_no_whole_value() {
        type Fields = OrMap<u8, LwwRegister<u64>>;
        fn written(ids: std::ops::Range<u64>) -> Causal<Fields> {
            let middle = ids.start.midpoint(ids.end);
            if middle == ids.start {
                let mut value = empty::<Fields>(middle);
                update(&mut value, |it| it.entry(&0).set(&0));
                return value;
            }
            let mut first = written(ids.start..middle);
            first
                .merge(&written(middle..ids.end))
                .expect("the ids differ");
            first
        }
        let mut client = written(100..60_100);
        let mut server = client.fork(replica(1)).expect("the id is new");
        sync(&mut client, &mut server);
        for start in 2..6 {
            restart(&mut client, replica(start));
            update(&mut client, |it| it.entry(&0).set(&start));
            let request = client.sync_message(SERVER);
            assert!(request.len() < 20_000, "{}", request.len());
            server
                .receive(CLIENT, &request)
                .expect("the message is valid");
            assert!(sync(&mut client, &mut server) < 20_000);
        }
    }
}
