//! Replicas that contradict each other must say so, keep their values, and fall silent.

use crdt_core::{Causal, PnCounter, SyncError};

use super::{
    CLIENT, SERVER, Titles, altered, exchange, sync, sync_as, synced, synced_titles, write,
};
use crate::support::{empty, kernel_state, replica, update};

/// Restarts `value` from a file without a checksum, in which one title has changed.
fn damage(value: &mut Causal<Titles>) {
    let mut bytes = value.encode();
    *bytes.last_mut().expect("it has titles") ^= 1;
    *value = Causal::load(&bytes, replica(66)).expect("nothing reveals the damage");
}

#[track_caller]
fn assert_diverges(client: &mut Causal<Titles>, server: &mut Causal<Titles>) {
    let before = (client.encode(), server.encode());
    let log = exchange(CLIENT, client, server);
    assert_eq!(log.client_errors.last(), Some(&SyncError::Diverged));
    assert_eq!(log.server_errors.last(), Some(&SyncError::Diverged));
    assert!((client.encode(), server.encode()) == before);
}

#[test]
fn damage_on_either_side_is_reported_until_the_client_starts_again() {
    for (is_server_damaged, edits) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut client, mut server) = synced_titles(100);
        damage(if is_server_damaged {
            &mut server
        } else {
            &mut client
        });
        if edits {
            write(&mut client, 100);
        }
        assert_diverges(&mut client, &mut server);

        // The server keeps serving others, and only sends headers to a client that keeps asking.
        let mut other = empty(3);
        write(&mut other, 101);
        sync_as("other", &mut other, &mut server);
        assert!(!server.needs_sync(CLIENT));
        for _ in 0..3 {
            let request = client.sync_message(SERVER);
            assert_eq!(server.receive(CLIENT, &request), Err(SyncError::Diverged));
            let answer = server.sync_message(CLIENT);
            assert_eq!(client.receive(SERVER, &answer), Err(SyncError::Diverged));
            assert!(request.len() + answer.len() < 200);
        }

        client = empty(4);
        write(&mut client, 102);
        sync(&mut client, &mut server);
        assert_eq!(client.view().len(), 102);
    }
}

#[test]
fn late_messages_do_not_report_a_divergence_that_is_over() {
    let (mut client, mut server) = synced_titles(3);
    damage(&mut client);
    let mut late = Vec::new();
    let mut results = Vec::new();
    // The messages cross, so both sides send their whole values.
    for _ in 0..6 {
        let (request, answer) = (client.sync_message(SERVER), server.sync_message(CLIENT));
        results = vec![
            server.receive(CLIENT, &request),
            client.receive(SERVER, &answer),
        ];
        late.push((request, answer));
    }
    assert_eq!(results, vec![Err(SyncError::Diverged); 2]);
    client = empty(3);
    for (request, answer) in late {
        assert_eq!(client.receive(SERVER, &answer), Ok(()));
        sync(&mut client, &mut server);
        assert_ne!(server.receive(CLIENT, &request), Err(SyncError::Diverged));
        sync(&mut client, &mut server);
    }
}

#[test]
fn a_restored_backup_keeps_its_edits_under_a_new_id_and_diverges_under_the_old_one() {
    for edits in [2, 5, 8] {
        let (mut client, mut server) = synced_titles(1);
        let backup = client.save();
        (100..105).for_each(|key| write(&mut client, key));
        sync(&mut client, &mut server);

        client = Causal::resume(&backup, client.replica()).expect("it is intact");
        (200..200 + edits).for_each(|key| write(&mut client, key));
        assert_diverges(&mut client, &mut server);

        client = Causal::load(&backup, replica(3)).expect("the id is new");
        (200..200 + edits).for_each(|key| write(&mut client, key));
        sync(&mut client, &mut server);
        assert_eq!(server.view().len(), 6 + edits as usize);
    }
}

#[test]
fn the_whole_value_brings_a_reset_whose_tombstone_was_collected() {
    let (mut client, mut server) = synced::<PnCounter>(|counter| counter.add(5));
    update(&mut client, |counter| counter.reset());
    let mut careless = client.fork(replica(3)).expect("the id is new");
    careless.forget([]);
    let increment = update(&mut server, |counter| counter.add(1)).delta;
    assert_eq!(client.apply(&increment), Ok(()));
    assert_eq!(server.merge(&careless), Ok(()));
    assert_eq!((client.view().value(), server.view().value()), (1, 6));
    exchange(CLIENT, &mut client, &mut server);
    assert_eq!((client.view().value(), server.view().value()), (1, 1));
}

#[test]
fn counters_that_no_merge_can_reconcile_diverge() {
    let (mut client, mut server) = synced::<PnCounter>(|counter| counter.add(5));
    update(&mut client, |counter| counter.reset());
    update(&mut server, |counter| counter.add(1));
    sync(&mut client, &mut server);
    // The last byte is the total that the reset removed.
    let mut bytes = client.encode();
    *bytes.last_mut().expect("it has a run") ^= 2;
    client = Causal::load(&bytes, replica(3)).expect("nothing reveals the damage");
    let log = exchange(CLIENT, &mut client, &mut server);
    assert_eq!(log.client_errors.last(), Some(&SyncError::Diverged));
    assert_eq!(server.view().value(), 1);
}

mod slow {
    use super::*;

    #[test]
    fn after_an_altered_message_replicas_converge_or_report_it() {
        let mut rejected = 0;
        for bit in 0.. {
            let (mut client, mut server) = synced_titles(3);
            write(&mut client, 0);
            update(&mut client, |map| map.remove(&1));
            let message = client.sync_message(SERVER);
            if bit / 8 == message.len() - 8 {
                break;
            }
            let before = server.encode();
            let message = altered(&message, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            let result = server.receive(CLIENT, &message);
            assert!(result.is_ok() || server.encode() == before, "bit {bit}");
            assert!(Causal::<Titles>::load(&server.save(), replica(3)).is_ok());
            rejected += usize::from(result == Err(SyncError::Rejected));

            let log = exchange(CLIENT, &mut client, &mut server);
            if result == Err(SyncError::Diverged) {
                assert_eq!(log.client_errors.last(), Some(&SyncError::Diverged));
            } else {
                assert_eq!(kernel_state(&client), kernel_state(&server), "bit {bit}");
                assert!(server.view().keys().eq([0, 2]), "bit {bit}");
            }
        }
        assert!(rejected > 100, "{rejected}");
    }
}
