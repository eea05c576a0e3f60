//! The size of messages must depend on the edit, and not on the value's size or age.

use std::collections::VecDeque;

use crdt_core::limits::MAX_TOMBSTONES;
use crdt_core::{Causal, LwwRegister, OrSet, PnCounterMap};

use super::{CLIENT, SERVER, exchange, restart, sync, sync_as, synced, synced_titles, write};
use crate::support::random::Random;
use crate::support::{empty, replica, store_of, update};

/// Maximum size in bytes of a message about one edit.
const SMALL: usize = 200;
const LIMIT: u32 = MAX_TOMBSTONES as u32;

#[test]
fn an_edit_takes_one_message_and_one_answer() {
    let (mut client, mut server) = synced_titles(100);
    write(&mut client, 0);
    let sizes = exchange(CLIENT, &mut client, &mut server).sizes;
    assert!(matches!(sizes[..], [..=SMALL, ..=SMALL]), "{sizes:?}");
}

#[test]
fn the_first_edit_after_each_start_is_small() {
    let random = &mut Random::new(0);
    let (mut client, mut server) = synced::<LwwRegister<u32>>(|_| ());
    for start in 0..60 {
        restart(&mut client, random.id());
        if start % 7 == 0 {
            restart(&mut server, random.id());
        }
        update(&mut client, |register| register.set(&start));
        assert!(sync(&mut client, &mut server) <= SMALL, "start {start}");
    }
}

#[test]
fn a_replica_that_has_caught_up_with_900_ids_does_not_repeat_them() {
    let random = &mut Random::new(0);
    let (mut client, mut server) = synced_titles(30);
    for start in 0..900 {
        client = client.fork(random.id()).expect("the id is new");
        write(&mut client, start % 30);
    }
    sync(&mut client, &mut server);
    write(&mut server, 0);
    assert!(sync(&mut client, &mut server) <= SMALL);
}

#[test]
fn an_edit_is_small_after_a_clear_or_many_deletes() {
    for clears in [true, false] {
        let (mut client, mut server) =
            synced::<PnCounterMap<u32>>(|map| (0..1300).for_each(|key| map.entry(&key).add(1)));
        update(&mut client, |map| match clears {
            true => _ = map.clear(),
            false => (0..1100).for_each(|key| _ = map.remove(&key)),
        });
        sync(&mut client, &mut server);
        update(&mut client, |map| map.entry(&0).add(1));
        assert!(sync(&mut client, &mut server) <= SMALL);
    }
}

#[test]
fn a_large_message_is_only_repeated_once_it_is_known_to_be_lost() {
    let (mut client, mut server) = synced_titles(1);
    let earlier = server.sync_message(CLIENT);
    update(&mut client, |map| map.insert(&0, &"x".repeat(5000)));
    assert!(client.sync_message(SERVER).len() > 5000);
    assert_eq!(client.receive(SERVER, &earlier), Ok(()));
    assert!(client.sync_message(SERVER).len() <= SMALL);
    assert!(sync(&mut client, &mut server) > 5000);
}

#[test]
fn only_a_peer_that_missed_a_collected_removal_gets_the_whole_value() {
    let (mut client, mut server) = synced_titles(100);
    let mut other = empty(3);
    sync_as("other", &mut other, &mut server);
    update(&mut client, |map| map.remove(&0));
    sync(&mut client, &mut server);
    assert_eq!(client.forget([]), 1);
    write(&mut client, 1);
    assert!(sync(&mut client, &mut server) <= SMALL);
    assert!(sync_as("other", &mut other, &mut server) <= SMALL);

    update(&mut client, |map| map.remove(&2));
    client.forget([]);
    assert!(sync(&mut client, &mut server) > 1000);
    assert_eq!(server.view().len(), 98);
}

#[test]
fn a_large_value_keeps_more_tombstones_for_its_peers() {
    let (mut client, server) =
        synced::<OrSet<u32>>(|set| (0..3 * LIMIT).for_each(|n| _ = set.insert(&n)));
    update(&mut client, |set| {
        (0..=LIMIT).for_each(|n| _ = set.remove(&n))
    });
    assert!(client.delta_since(server.context()).is_ok());
}

#[test]
fn steady_editing_on_a_slow_link_takes_a_few_messages_per_edit() {
    const EDITS: u32 = 40;
    /// The one-way delay, and the period of the timers, in units of the time between two edits.
    const DELAY: u32 = 3;
    // A client may only answer at once if the server does not edit.
    for server_edits in [true, false] {
        let mut sides = <[_; 2]>::from(synced_titles(1));
        let peers = [SERVER, CLIENT];
        let mut link = VecDeque::<(u32, usize, Vec<u8>)>::new();
        let mut sent = 0;
        for now in 0..2 * EDITS {
            let mut send = |from: usize, side: &mut Causal<_>, link: &mut VecDeque<_>| {
                if side.needs_sync(peers[from]) {
                    link.push_back((now + DELAY, 1 - from, side.sync_message(peers[from])));
                    sent += 1;
                }
            };
            for (at, side) in sides.iter_mut().enumerate() {
                let edits = now < EDITS && (at == 0 || server_edits);
                if edits {
                    write(side, now);
                }
                if edits || now % DELAY == 0 {
                    send(at, side, &mut link);
                }
            }
            while let Some((_, to, message)) = link.pop_front_if(|(due, ..)| *due == now) {
                assert_eq!(sides[to].receive(peers[to], &message), Ok(()));
                if to == 1 || !server_edits {
                    send(to, &mut sides[to], &mut link);
                }
            }
        }
        assert!(link.is_empty() && sides[0].view() == sides[1].view());
        assert!(sent < 4 * EDITS, "{sent} messages");
    }
}

#[test]
fn resets_by_many_ids_stay_small_and_exact() {
    let random = &mut Random::new(0);
    let (mut client, mut server) = synced::<PnCounterMap<u32>>(|_| ());
    for _ in 0..20 {
        restart(&mut client, random.id());
        update(&mut client, |map| (map.remove(&0), map.entry(&0).add(1)));
        update(&mut server, |map| map.entry(&0).add(10));
        assert!(sync(&mut client, &mut server) <= SMALL);
        assert_eq!(server.view().get(&0).map(|it| it.value()), Some(11));
    }
}

mod slow {
    use super::*;

    #[test]
    fn collection_bounds_a_server_and_spares_recent_removals_across_restarts() {
        let (mut client, mut server) = synced::<OrSet<u32>>(|set| _ = set.insert(&u32::MAX));
        let mut contexts = Vec::new();
        for start in 0..40 {
            contexts.push(client.context().clone());
            restart(&mut client, replica(10 + u64::from(start)));
            for n in start * 73..(start + 1) * 73 {
                update(&mut client, |set| (set.insert(&n), set.remove(&n)));
            }
            sync(&mut client, &mut server);
            let three_starts_ago = &contexts[contexts.len().saturating_sub(3)];
            for value in [&client, &server] {
                assert!(
                    Causal::delta_since(value, three_starts_ago).is_ok(),
                    "{start}"
                );
                assert!(store_of(value).tombstone_count() <= MAX_TOMBSTONES);
            }
        }
    }
}
