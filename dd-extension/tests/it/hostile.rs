//! Misbehaving peers and transport backpressure.
//!
//! A peer that sends invalid frames is disconnected, and the store keeps running with its state
//! unchanged.

use std::time::Duration;

use bytes::Bytes;
use dd_extension::types::kernel::DotStore;
use dd_extension::types::{Crdt, OrSet, PnCounter};
use dd_extension::{Agreement, Key, Keys, Store, StoreConfig, UpdateError};
use dd_gossip::{Config, FRAME_VERSION, MAX_FRAME, Replica, Time, TransportEvent, carries_data};
use dd_testkit::Rng;

use crate::node::{Node, cluster_id, cluster_over, id, is_up, soon, state, until};
use crate::scripted::{Script, scripted};

const HITS: Key<PnCounter> = Key::new("hits");
const CART: Key<OrSet<String>> = Key::new("cart");

/// Starts a store with one key, connected to a peer `b` that has not sent anything yet.
async fn connected() -> (Script, Node) {
    let (script, transport) = scripted();
    let cluster = cluster_over(transport, "a", &["a", "b"]).begun_here();
    let node = Node::start(cluster, StoreConfig::default()).await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    script.connect();
    until(|| !script.sent().is_empty()).await;
    (script, node)
}

fn refused(store: &Store) -> u64 {
    store.status().unwrap().replica.counts.frames_refused
}

/// Sends `frame`, asserts that the store disconnects, and returns the disconnect reason.
async fn assert_disconnects(script: &Script, store: &Store, frame: Bytes) -> String {
    let (before, count) = (state(store), refused(store));
    script.frame(frame);
    until(|| refused(store) > count).await;
    let reasons = script.disconnects();
    assert_eq!(reasons.len(), 1, "{reasons:?}");
    assert_eq!(state(store), before);
    let last = store.status().unwrap().refusals.pop();
    assert_eq!(last, Some(("b".to_owned(), reasons[0].clone())), "named");
    until(|| !is_up(store, "b")).await;
    script.connect();
    reasons.into_iter().next().unwrap_or_default()
}

/// A well-behaved peer: a replica driven manually by the test.
struct Peer {
    replica: Replica,
    now: Time,
}

impl Peer {
    fn new() -> Self {
        Self::start(1, DotStore::new())
    }

    /// Starts the given incarnation of the peer from the saved `state`.
    fn start(incarnation: u64, state: DotStore) -> Self {
        let config = Config {
            peers: vec![id("a")],
            ..Config::new(
                cluster_id(),
                id("b"),
                id("b").incarnation(incarnation, 0),
                incarnation,
            )
        };
        let now = Time::ZERO;
        let mut replica = Replica::restore(config, state, now);
        replica.handle_connected(now, &id("a"));
        Self { replica, now }
    }

    fn update<T: Crdt>(&mut self, key: &[u8], update: impl FnOnce(&mut T::Edit<'_>)) {
        let update = |edit: &mut T::Edit<'_>| {
            update(edit);
            Ok::<_, UpdateError>(())
        };
        let now = self.now;
        self.replica.update::<T, _, _>(now, 0, key, update).unwrap();
    }

    fn next_frame(&mut self) -> Option<Bytes> {
        self.replica.poll_transmit(self.now, &id("a"))
    }

    /// Processes the frames that the store sent, and advances time slightly.
    async fn listen(&mut self, script: &Script) {
        for frame in script.sent() {
            self.replica
                .handle_frame(self.now, &id("a"), &frame)
                .unwrap();
        }
        self.now = self.now + Duration::from_millis(1);
        self.replica.handle_timeout(self.now);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    /// Exchanges frames with `store` until both have the same context.
    async fn talk(&mut self, script: &Script, store: &Store) {
        soon(async {
            while state(store).0 != self.replica.status().context_hash {
                self.listen(script).await;
                while let Some(frame) = self.next_frame() {
                    script.frame(frame);
                }
            }
        })
        .await;
        assert_eq!(script.disconnects(), [""; 0]);
    }

    /// Exchanges frames until the peer produces a data frame, and returns that frame without
    /// sending it.
    async fn data(&mut self, script: &Script) -> Bytes {
        soon(async {
            loop {
                while let Some(frame) = self.next_frame() {
                    if carries_data(&frame) {
                        return frame;
                    }
                    script.frame(frame);
                }
                self.listen(script).await;
            }
        })
        .await
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_frames_close_the_connection_with_a_reason() {
    let (script, node) = connected().await;
    let version = FRAME_VERSION;
    let cases: [(&str, Vec<u8>, &str); 6] = [
        ("empty", vec![], "malformed frame"),
        (
            "another version",
            vec![version + 1, 1, 0],
            "frame version 2",
        ),
        (
            "cut in the length",
            vec![version, 1, 0xff],
            "malformed frame",
        ),
        // A length of about 2^63 with no payload. The decoder must not trust it.
        (
            "huge length",
            [&[version, 5][..], &[0xff; 8], &[0x7f]].concat(),
            "malformed frame",
        ),
        (
            "more than its length",
            vec![version, 1, 0, 7],
            "malformed frame",
        ),
        ("too long", vec![version; MAX_FRAME + 1], "limit of 65536"),
    ];
    for (what, frame, why) in cases {
        let reason = assert_disconnects(&script, &node.store, frame.into()).await;
        assert!(reason.contains(why), "{what}: {reason}");
    }
    assert_eq!(refused(&node.store), 6);
    // The store still syncs normally with a well-behaved peer.
    let mut peer = Peer::new();
    peer.talk(&script, &node.store).await;
    assert_eq!(peer.replica.view::<PnCounter>(b"hits").value(), 1);
}

#[tokio::test(start_paused = true)]
async fn random_bytes_change_nothing() {
    let (script, node) = connected().await;
    let before = state(&node.store);
    let mut rng = Rng::new(7);
    for round in 0..300 {
        let mut frame: Vec<u8> = (0..1 + rng.below(200))
            .map(|_| rng.next_u64() as u8)
            .collect();
        // Give half of the inputs a plausible frame header.
        if round % 2 == 0 {
            frame.splice(..frame.len().min(2), [FRAME_VERSION, rng.below(8) as u8]);
        } else if frame[0] == FRAME_VERSION {
            frame[0] = 0;
        }
        let count = refused(&node.store);
        script.frame(frame.clone());
        let received = |store: &Store| {
            let counts = store.status().unwrap().replica.counts;
            counts.frames_received + counts.frames_refused
        };
        let total = received(&node.store);
        until(|| received(&node.store) > total).await;
        // Frames that could come from a newer version are skipped. All others are rejected.
        let is_refused = refused(&node.store) > count;
        assert!(is_refused || frame[0] == FRAME_VERSION, "{frame:?}");
        assert_eq!(script.disconnects().len(), usize::from(is_refused));
        if is_refused {
            until(|| !is_up(&node.store, "b")).await;
            script.connect();
        }
        assert_eq!(state(&node.store), before);
    }
    assert_eq!(node.store.update(&HITS, |hits| hits.value()), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn frame_truncated_at_any_byte_is_rejected() {
    let (script, node) = connected().await;
    let mut peer = Peer::new();
    peer.talk(&script, &node.store).await;
    peer.update::<OrSet<String>>(b"cart", |cart| {
        cart.insert("apple");
    });
    let frame = peer.data(&script).await;
    for cut in 0..frame.len() {
        assert_disconnects(&script, &node.store, frame.slice(..cut)).await;
    }
    assert!(!node.store.get(&CART).unwrap().exists());
    // The store has closed the connection, so it ignores even the complete frame. Restart the peer
    // to deliver the data.
    script.frame(frame);
    let mut again = Peer::start(2, peer.replica.state());
    again.talk(&script, &node.store).await;
    let has = node.store.read(&CART, |cart| cart.contains("apple"));
    assert_eq!(has, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn non_utf8_key_is_stored_but_not_listed() {
    // Other programs can write non-UTF-8 keys, which this API can't express.
    let (script, node) = connected().await;
    let mut peer = Peer::new();
    for key in [&b"k/1"[..], b"k/\xff", b"k/\xff\xff", b"k/2"] {
        peer.update::<PnCounter>(key, |n| n.add(1));
    }
    peer.talk(&script, &node.store).await;
    assert_eq!(node.store.status().unwrap().replica.keys, 5);
    // Pagination skips these keys and terminates.
    let page = |after| node.store.keys("k/", after, 1).unwrap();
    assert_eq!(page(None), ["k/1"]);
    assert_eq!(page(Some("k/1")), ["k/2"]);
    assert_eq!(page(Some("k/2")), [""; 0]);
    let family = Keys::<PnCounter>::with_prefix("k/");
    let mut all = node.store.subscribe_all(&family).unwrap();
    for name in ["k/1", "k/2"] {
        assert_eq!(soon(all.next()).await.unwrap().0.as_str(), name);
    }
}

#[tokio::test(start_paused = true)]
async fn sending_resumes_when_a_full_peer_becomes_writable() {
    let (script, node) = connected().await;
    let mut peer = Peer::new();
    peer.talk(&script, &node.store).await;
    script.set_full(true);
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    // Wait much longer than any of the store's timers.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(script.sent().is_empty());
    script.set_full(false);
    script.event(TransportEvent::Writable { peer: id("b") });
    until(|| {
        for frame in script.sent() {
            peer.replica
                .handle_frame(peer.now, &id("a"), &frame)
                .unwrap();
        }
        peer.replica.view::<PnCounter>(b"hits").value() == 2
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn refusals_are_kept_up_to_a_limit() {
    let (script, node) = connected().await;
    for n in 0..20 {
        script.event(TransportEvent::Refused {
            whom: format!("stranger {n}"),
            reason: "it has no certificate".to_owned(),
        });
    }
    let refusals = || node.store.status().unwrap().refusals;
    let is_last = |(whom, _): &(String, String)| whom == "stranger 19";
    until(|| refusals().last().is_some_and(is_last)).await;
    assert_eq!(refusals().len(), 16);
    assert_eq!(refusals()[0].0, "stranger 4");
}

#[tokio::test(start_paused = true)]
async fn diverged_peer_stays_in_the_status() {
    let (script, node) = connected().await;
    let agreement = || node.store.status().unwrap().agreement();
    assert_eq!(
        agreement(),
        Agreement::Behind,
        "no peer has been contacted yet"
    );
    let mut peer = Peer::new();
    peer.talk(&script, &node.store).await;
    // Capture a digest frame, so that we can corrupt its fingerprint. The frame ends with the
    // fingerprint, followed by one byte for an unset clock.
    let digest = soon(async {
        loop {
            match peer.next_frame() {
                Some(frame) if frame.get(1) == Some(&2) => return frame,
                Some(frame) => script.frame(frame),
                None => peer.listen(&script).await,
            }
        }
    })
    .await;
    script.frame(digest.clone());
    until(|| agreement() == Agreement::Equal).await;
    let mut bytes = digest.to_vec();
    let fingerprint = bytes.len() - 2;
    bytes[fingerprint] ^= 1;
    script.frame(bytes);
    until(|| agreement() == Agreement::Diverged).await;
    let first = node.store.status().unwrap().diverged;
    assert!(first.keys().eq([&id("b")]));
    // The divergence is still reported after the peer recovers.
    script.frame(digest);
    script.connect();
    until(|| !is_up(&node.store, "b")).await;
    assert_eq!(agreement(), Agreement::Diverged);
    assert_eq!(node.store.status().unwrap().diverged, first);
}
