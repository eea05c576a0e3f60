//! A lost or outdated memory of a peer must only cost traffic.

use crdt_core::Causal;
use crdt_core::limits::{MAX_PEER_BYTES, MAX_SAVED_PEERS};

use super::{CLIENT, MAX_ROUNDS, SERVER, Titles, restart, sync, sync_as, synced_titles, write};
use crate::support::{empty, replica};

#[test]
fn the_longest_silent_peers_are_forgotten_and_can_return() {
    let (mut client, mut server) = synced_titles(3);
    let name = |n: u64| format!("{n}{}", " ".repeat(MAX_PEER_BYTES / 8));
    let mut regular = empty(3);
    for n in 0..8 {
        assert!(!server.needs_sync(CLIENT), "below the limit");
        restart(&mut regular, replica(100 + n));
        sync_as("regular", &mut regular, &mut server);
        sync_as(&name(n), &mut empty(10 + n), &mut server);
    }
    assert!(server.needs_sync(CLIENT) && server.needs_sync(&name(0)));
    // Messages to peers that never answer displace nobody.
    for n in 8..20 {
        drop(server.sync_message(&name(n)));
    }
    assert!(!server.needs_sync("regular") && !server.needs_sync(&name(2)));

    write(&mut client, 10);
    write(&mut server, 11);
    sync(&mut client, &mut server);
    assert_eq!(client.view().len(), 5);
}

#[test]
fn only_the_latest_peers_are_saved() {
    let (_, mut server) = synced_titles(3);
    let is_saved =
        |server: &Causal<Titles>| String::from_utf8_lossy(&server.save()).contains(CLIENT);
    for n in 0..MAX_SAVED_PEERS as u64 {
        assert!(is_saved(&server));
        sync_as(&n.to_string(), &mut empty(10 + n), &mut server);
        restart(&mut server, replica(100 + n));
    }
    assert!(!is_saved(&server));
}

#[test]
fn a_server_may_load_its_value_for_each_request() {
    for store in [Causal::<Titles>::save, Causal::encode] {
        for keeps_id in [false, true] {
            let mut file = store(&empty(1));
            let mut ids = (2..).map(replica);
            let mut id = || ids.next().expect("there is no end");
            let mut clients = ["a", "b"].map(|name| (name, Causal::<Titles>::new(id())));
            for key in 0..12 {
                let (name, client) = &mut clients[key % 2];
                restart(client, id());
                write(client, key as u32);
                for _ in 0..MAX_ROUNDS {
                    let id = if keeps_id { replica(1) } else { id() };
                    let mut server = Causal::resume(&file, id).expect("it is intact");
                    assert_eq!(server.receive(name, &client.sync_message(SERVER)), Ok(()));
                    assert_eq!(client.receive(SERVER, &server.sync_message(name)), Ok(()));
                    file = store(&server);
                    if !client.needs_sync(SERVER) {
                        break;
                    }
                }
                assert!(!client.needs_sync(SERVER));
                assert_eq!(client.view().len(), key + 1);
            }
        }
    }
}

#[test]
fn a_late_message_does_not_silence_a_restored_replica() {
    let (mut client, mut server) = synced_titles(1);
    let backup = client.save();
    let late = server.sync_message(CLIENT);
    write(&mut client, 1);
    sync(&mut client, &mut server);

    client = Causal::load(&backup, replica(3)).expect("the id is new");
    assert_eq!(client.receive(SERVER, &late), Ok(()));
    drop(client.sync_message(SERVER));
    sync(&mut client, &mut server);
    assert_eq!(client.view().len(), 2);
}

#[test]
fn a_message_from_before_a_restore_does_not_silence_its_receiver() {
    for loses_count in [false, true] {
        let (mut client, mut server) = synced_titles(1);
        let backup = client.save();
        write(&mut client, 1);
        let late = client.sync_message(SERVER);
        client = Causal::load(&backup, replica(3)).expect("the id is new");
        sync(&mut client, &mut server);
        if loses_count {
            server = Causal::resume(&server.encode(), server.replica()).expect("it is intact");
        }

        assert_eq!(server.receive(CLIENT, &late), Ok(()));
        drop(server.sync_message(CLIENT));
        sync(&mut client, &mut server);
        assert_eq!(client.view().len(), 2);
    }
}

#[test]
fn events_that_a_peer_only_claims_are_not_saved() {
    let (mut client, mut server) = synced_titles(1);
    let before = server.save().len();
    for n in 10..30 {
        client = client.fork(replica(n)).expect("the id is new");
        write(&mut client, 0);
    }
    assert_eq!(server.receive(CLIENT, &client.sync_message(SERVER)), Ok(()));
    assert!(server.save().len() < before + 20);
}

mod slow {
    use super::*;

    #[test]
    fn peers_that_are_in_step_share_their_memory_and_stay_silent() {
        const IDS: usize = 2000;
        let mut server = empty::<Titles>(1);
        for id in 0..IDS as u32 {
            server = server
                .fork(replica(10 + u64::from(id)))
                .expect("the id is new");
            write(&mut server, id);
        }
        let names = Vec::from_iter((0..MAX_PEER_BYTES / (64 * IDS) + 1).map(|n| n.to_string()));
        for name in &names {
            let mut client = server.fork(replica(2)).expect("the id is new");
            for _ in 0..2 {
                assert_eq!(server.receive(name, &client.sync_message(SERVER)), Ok(()));
                assert_eq!(client.receive(SERVER, &server.sync_message(name)), Ok(()));
            }
        }
        assert!(!names.iter().any(|name| server.needs_sync(name)));
    }
}
