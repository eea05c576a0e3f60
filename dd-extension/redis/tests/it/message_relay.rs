//! The delivery of other nodes' pub/sub messages to local subscribers.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use dd_extension::by_bytes::{Writing, wall};
use dd_extension::types::LwwMap;
use dd_extension::{StoreConfig, UpdateError};
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::client::Client;
use crate::interrupted_sync::{Connection, start};
use crate::served::Served;

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_arrive_while_others_are_delivered_are_not_lost() {
    const PUBLISHERS: usize = 5000;
    let node = Served::alone().await;
    let mut subscriber = node.connect();
    subscriber.ask("SUBSCRIBE news");
    // Simulate the first message from each of many other nodes, by writing the key that carries it.
    for publisher in 0..PUBLISHERS {
        let key = format!("\u{1}\u{2}messages/n{publisher}/0");
        let message = (b"news".to_vec(), publisher.to_string());
        let publish = |w: Writing<'_, '_>| {
            let mut messages = w
                .transaction
                .edit::<LwwMap<u64, (Vec<u8>, String)>>(key.as_bytes());
            messages.insert(&1, &message);
            Ok::<_, UpdateError>(())
        };
        let store = node.store.by_bytes();
        store.write(Default::default(), publish, |_| {}).unwrap();
    }
    for _ in 0..PUBLISHERS {
        assert!(subscriber.reply().contains("message"));
    }
}

#[tokio::test(start_paused = true)]
async fn messages_under_keys_that_are_not_reported_yet_keep_their_order() {
    const MESSAGES: u64 = 100;
    let network = MemoryNetwork::new();
    let node = start(&network, "a", StoreConfig::default()).await;
    let _peer = start(&network, "b", StoreConfig::default()).await;
    node.store.ready().await.unwrap();
    let mut subscriber = Connection::to(&node);
    subscriber.ask("SUBSCRIBE news").await;
    let store = node.store.by_bytes();
    let mut numbers = 0..MESSAGES;
    // Each poll writes one message to a new key and one to key 0. The task wakes itself instead of
    // calling `yield_now`, so that it runs after the store has reported a change to key 0, but
    // before the messages are read for delivery.
    let publisher = poll_fn(move |cx| {
        for number in numbers.by_ref().take(2) {
            let span = if number % 2 == 0 { number + 1 } else { 0 };
            let key = format!("\u{1}\u{2}messages/b/{span}");
            let publish = |w: Writing<'_, '_>| {
                let mut messages = w
                    .transaction
                    .edit::<LwwMap<u64, (Vec<u8>, String)>>(key.as_bytes());
                messages.insert(&number, &(b"news".to_vec(), format!("m{number:03}")));
                Ok::<_, UpdateError>(())
            };
            store.write(Default::default(), publish, |_| {}).unwrap();
        }
        if numbers.is_empty() {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    });
    tokio::spawn(publisher).await.unwrap();
    let receive = |client: &mut Client| {
        for number in 0..MESSAGES {
            let message = client.reply();
            assert!(
                message.contains(&format!("m{number:03}")),
                "{number}: {message}"
            );
        }
    };
    subscriber.run(receive).await;
}

#[tokio::test(start_paused = true)]
async fn messages_are_not_repeated_when_their_expired_key_reappears() {
    const KEY: &[u8] = b"\x01\x02messages/b/0";
    let network = MemoryNetwork::new();
    let node = start(&network, "a", StoreConfig::default()).await;
    let peer = start(&network, "b", StoreConfig::default()).await;
    node.store.ready().await.unwrap();
    peer.store.ready().await.unwrap();
    let mut subscriber = Connection::to(&node);
    subscriber.ask("SUBSCRIBE news").await;
    let publish = |number: u64, ttl_ms: u64| {
        let write = |w: Writing<'_, '_>| {
            let mut messages = w.transaction.edit::<LwwMap<u64, (Vec<u8>, String)>>(KEY);
            messages.insert(&number, &(b"news".to_vec(), format!("m{number}")));
            w.transaction.expire_at(KEY, Some(wall() + ttl_ms));
            Ok::<_, UpdateError>(())
        };
        let store = peer.store.by_bytes();
        store.write(Default::default(), write, |_| {}).unwrap();
    };
    publish(1, 5_000);
    let first = subscriber.run(Client::reply).await;
    assert!(first.contains("m1"), "{first}");

    // Publish during a partition. The key that carries the messages expires on the subscriber's
    // node, which only learns of the extended deadline after the partition heals.
    network.cut(node.store.node(), peer.store.node());
    publish(2, 600_000);
    sleep(Duration::from_secs(10)).await;
    network.heal(node.store.node(), peer.store.node());
    sleep(Duration::from_secs(10)).await;
    let second = subscriber.run(Client::reply).await;
    assert!(second.contains("m2"), "{second}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_replica_may_have_subscribers_that_no_member_knows() {
    let [a, b, _c] = Served::three().await;
    let wait_for = async |expected| {
        let poll = async {
            while a.store.by_bytes().knows_all_subscribers() != expected {
                sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), poll)
            .await
            .unwrap();
    };
    wait_for(true).await;
    let _reader = b.reader().await;
    wait_for(false).await;
}
