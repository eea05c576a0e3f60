//! A client that polls several servers, which have the same value but each its own memory of peers.

use crdt_core::Causal;
use crdt_core::kernel::{EditState, OrderedDelta, UntypedValue, ValueChange};

use super::{CLIENT, SERVER, Titles, write};
use crate::support::random::{Random, seeds};
use crate::support::{copy, empty, kernel_state, update};

type Answer = fn(&mut Causal<Titles>, &str) -> Vec<u8>;

fn write_large(value: &mut Causal<Titles>, key: u32) {
    update(value, |map| map.insert(&key, &"x".repeat(5000)));
}

fn replicate(servers: &mut [Causal<Titles>], from: usize) {
    let from = copy(&servers[from]);
    for server in servers {
        server.merge(&from).expect("the ids are distinct");
    }
}

fn request(client: &mut Causal<Titles>, server: &mut Causal<Titles>, answer: Answer) -> Vec<u8> {
    assert_eq!(server.receive(CLIENT, &client.sync_message(SERVER)), Ok(()));
    answer(server, CLIENT)
}

#[test]
fn a_client_keeps_receiving_behind_a_round_robin_balancer() {
    let received = |answer: Answer| {
        let (mut client, mut servers) = (empty(1), [empty(2), empty(3)]);
        for key in 0..5 {
            write_large(&mut servers[0], key);
            replicate(&mut servers, 0);
            for at in [0, 1, 0, 1] {
                let response = request(&mut client, &mut servers[at], answer);
                assert_eq!(client.receive(SERVER, &response), Ok(()));
            }
        }
        client.view().len()
    };
    assert_eq!(received(Causal::sync_response), 5);
    // Each server sends one large message, and never gets its acknowledgement.
    assert_eq!(received(Causal::sync_message), 2);
}

#[test]
fn a_client_catches_up_after_lost_responses_and_lagging_servers() {
    for seed in seeds(60) {
        let random = &mut Random::new(seed);
        let mut client = Causal::new(random.id());
        let count = 2 + random.index(3);
        let mut servers = Vec::from_iter((0..count).map(|_| Causal::new(random.id())));
        for key in 0..40 {
            let at = random.index(count);
            match random.below(6) {
                0 => write_large(&mut servers[at], key),
                1 => write_large(&mut client, key),
                2 => write(&mut client, key),
                3 => client = Causal::load(&client.save(), random.id()).expect("it is intact"),
                _ => replicate(&mut servers, at),
            }
            let server = &mut servers[key as usize % count];
            let response = request(&mut client, server, Causal::sync_response);
            if random.percent(70) {
                assert_eq!(client.receive(SERVER, &response), Ok(()), "seed {seed}");
            }
        }
        for at in (0..count).cycle().take(3 * count) {
            let response = request(&mut client, &mut servers[at], Causal::sync_response);
            assert_eq!(client.receive(SERVER, &response), Ok(()), "seed {seed}");
            replicate(&mut servers, at);
        }
        assert!(
            kernel_state(&client) == kernel_state(&servers[0]),
            "seed {seed}"
        );
        assert!(!client.needs_sync(SERVER), "seed {seed}");
    }
}

#[test]
fn edits_are_stored_behind_a_round_robin_balancer_during_a_partition() {
    for seed in seeds(200) {
        let random = &mut Random::new(seed);
        let count = 2 + random.index(3);
        let mut client = Causal::<Titles>::new(random.id());
        let mut servers = Vec::from_iter((0..count).map(|_| Causal::new(random.id())));
        write_large(&mut servers[0], 0);
        replicate(&mut servers, 0);
        let mut turns = (0..count).cycle();
        // Returns the size of the request.
        let mut poll = |client: &mut Causal<Titles>, servers: &mut [Causal<Titles>]| {
            let server = &mut servers[turns.next().expect("it is endless")];
            let message = client.sync_message(SERVER);
            assert_eq!(server.receive(CLIENT, &message), Ok(()));
            let response = server.sync_response(CLIENT);
            assert_eq!(client.receive(SERVER, &response), Ok(()));
            message.len()
        };
        for _ in 0..3 * count {
            poll(&mut client, &mut servers);
        }

        // From here on, the servers don't replicate.
        for key in 1..12 {
            if random.percent(40) {
                write(&mut servers[random.index(count)], 100 + key);
            }
            for _ in 0..random.below(3) {
                poll(&mut client, &mut servers);
            }
            write(&mut client, key);
            let mut requests = 0;
            while client.needs_sync(SERVER) {
                let size = poll(&mut client, &mut servers);
                assert!(size < 2000, "seed {seed} sent the whole value");
                requests += 1;
                assert!(requests <= 3 * count, "seed {seed} is stuck at {key}");
            }
            assert!(servers.iter().any(|it| it.view().contains_key(&key)));
        }
    }
}

#[test]
fn a_node_that_has_never_met_a_client_needs_no_whole_context() {
    let random = &mut Random::new(0);
    let mut original = empty::<Titles>(1);
    for key in 0..200 {
        original = original.fork(random.id()).expect("the id is new");
        write(&mut original, key);
    }
    let mut clients = [(); 3].map(|()| original.fork(random.id()).expect("the id is new"));
    let mut document = UntypedValue::default();
    let merged = document.edit(random.id(), &mut EditState::default(), |it| {
        it.merge(&original)
    });
    assert_eq!(merged, Ok(()));
    for key in 0..15 {
        let client = &mut clients[key as usize % 3];
        write(client, key);
        while client.needs_sync(SERVER) {
            let (mut draft, request) = (document.clone(), client.sync_message(SERVER));
            let response =
                draft.edit::<Titles, _>(random.id(), &mut EditState::default(), |node| {
                    assert_eq!(node.receive(CLIENT, &request), Ok(()));
                    node.sync_response(CLIENT)
                });
            if let ValueChange::Delta(record) = document.change_to(&mut draft) {
                document.apply(&OrderedDelta::decode(&record).expect("it is intact"));
            }
            assert_eq!(client.receive(SERVER, &response), Ok(()));
            assert!(key < 3 || request.len() + response.len() < 600, "{key}");
        }
    }
}
