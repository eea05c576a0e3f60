//! The events in the store after which Redis clients have to empty their caches.

use dd_extension::redis::serve_in_memory;
use dd_extension::{MaxMemory, Store, StoreConfig};
use dd_host::inherit;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{sleep, timeout};

use crate::machine::{MILLISECOND, SECOND, simulate};
use crate::node::{Node, until};
use crate::repair::{corrupt, repairs};
use crate::values::{KB, MB, write};

const ALL: [&str; 3] = ["a", "b", "c"];
const EVERYTHING: &str = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

struct Client {
    stream: DuplexStream,
    listener: Sender<DuplexStream>,
}

impl Client {
    /// Starts a Redis server on `store`, and returns a client that has cached one key.
    async fn new(store: &Store) -> Self {
        let (listener, incoming) = channel(1);
        tokio::spawn(inherit(serve_in_memory(store.clone(), incoming)));
        Self::connect(listener).await
    }

    async fn connect(listener: Sender<DuplexStream>) -> Self {
        let (stream, server) = duplex(MB as usize);
        listener.send(server).await.unwrap();
        let mut client = Self { stream, listener };
        let replies = client
            .ask("HELLO 3\r\nCLIENT TRACKING ON\r\nGET k\r\n")
            .await;
        assert!(replies.ends_with("+OK\r\n_\r\n"), "{replies}");
        client
    }

    async fn ask(&mut self, commands: &str) -> String {
        self.stream.write_all(commands.as_bytes()).await.unwrap();
        self.received().await
    }

    /// Returns what has arrived since the last call.
    async fn received(&mut self) -> String {
        let mut bytes = Vec::new();
        while let Ok(read) = timeout(10 * MILLISECOND, self.stream.read_buf(&mut bytes)).await {
            assert!(read.unwrap() > 0, "the server has closed the connection");
        }
        String::from_utf8(bytes).unwrap()
    }
}

async fn small_node() -> Node {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(MB).with_ceiling(100 * MB));
    Node::alone_with(config).await
}

/// This repair is so fast that the server only learns of it as a change of all keys.
#[test]
fn caches_are_emptied_when_the_store_reports_that_everything_changed() {
    simulate(async |machine| {
        let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
        let mut client = Client::new(&c.store).await;
        corrupt(machine, &a.store).await;
        assert_eq!(client.received().await, "");
        until(|| repairs(&c.store) == 1 && c.store.is_ready()).await;
        assert_eq!(client.received().await, EVERYTHING);
    });
}

#[test]
fn caches_are_emptied_for_ten_seconds_after_the_clock_jumps() {
    simulate(async |machine| {
        let node = Node::alone().await;
        let mut client = Client::new(&node.store).await;
        for (jump, wait, is_emptied) in
            [(499, 1, false), (500, 9, true), (0, 2, true), (0, 5, false)]
        {
            machine.skip(jump * MILLISECOND);
            sleep(wait * SECOND).await;
            assert_eq!(
                client.received().await.contains(EVERYTHING),
                is_emptied,
                "{jump} ms, {wait} s"
            );
        }
    });
}

#[test]
fn tracked_keys_take_a_tenth_of_the_memory_limit() {
    simulate(async |_| {
        let node = small_node().await;
        let mut client = Client::new(&node.store).await;
        // Each of these takes about 400 B.
        let reads: String = (0..300).map(|n| format!("GET {n:096}\r\n")).collect();
        let dropped = client.ask(&reads).await.matches("invalidate").count();
        assert!((45..55).contains(&dropped), "{dropped}");
        let info = client.ask("INFO\r\n").await;
        assert!(
            info.contains(&format!("tracking_total_keys:{}\r", 301 - dropped)),
            "{info}"
        );
    });
}

#[test]
fn tracked_keys_are_dropped_once_at_the_memory_ceiling() {
    simulate(async |machine| {
        let node = small_node().await;
        let mut client = Client::new(&node.store).await;
        machine.set_resident(95 * MB);
        for expected in [1, 0] {
            sleep(5 * SECOND).await;
            let replies = client.ask("SET other v\r\n").await;
            assert_eq!(replies.matches(EVERYTHING).count(), expected, "{replies}");
        }
    });
}

#[test]
fn the_store_learns_whether_dropping_tracked_keys_freed_memory() {
    simulate(async |_| {
        let node = small_node().await;
        let _client = Client::new(&node.store).await;
        assert!(node.store.by_bytes().reclaim_caches());
        assert!(!node.store.by_bytes().reclaim_caches());
    });
}

#[test]
fn the_subscription_ends_with_the_last_client_that_tracks() {
    simulate(async |_| {
        let node = Node::alone().await;
        let mut client = Client::new(&node.store).await;
        let tasks = || Handle::current().metrics().num_alive_tasks();
        let before = tasks();
        for (state, ended) in [("ON", 0), ("OFF", 1), ("ON", 0)] {
            client.ask(&format!("CLIENT TRACKING {state}\r\n")).await;
            assert_eq!(tasks(), before - ended, "{state}");
        }
    });
}

#[test]
fn repeated_reads_and_flushes_do_not_use_up_the_table() {
    simulate(async |_| {
        let node = small_node().await;
        let mut first = Client::new(&node.store).await;
        let mut second = Client::connect(first.listener.clone()).await;
        // These fill four fifths of the table.
        let reads: String = (0..200).map(|n| format!("GET {n:096}\r\n")).collect();
        for _ in 0..2 {
            for client in [&mut first, &mut second] {
                assert_eq!(client.ask(&reads).await, "_\r\n".repeat(200));
            }
            first.ask("FLUSHALL\r\n").await;
            assert_eq!(second.received().await, EVERYTHING);
        }
    });
}

#[test]
fn a_full_table_drops_its_keys_in_turn() {
    simulate(async |_| {
        let node = small_node().await;
        let mut client = Client::new(&node.store).await;
        let reads: String = (0..300).map(|n| format!("GET {n:096}\r\n")).collect();
        let first = format!("{:096}", 0);
        assert!(client.ask(&reads).await.contains(&first));
        let replies = client.ask(&format!("GET {first}\r\n")).await;
        assert!(
            replies.contains("invalidate") && !replies.contains(&first),
            "{replies}"
        );
    });
}

mod slow {
    use super::*;

    #[test]
    fn caches_are_emptied_at_the_start_and_the_end_of_a_long_repair() {
        simulate(async |machine| {
            let [a, _b, c] = machine.listed(ALL, StoreConfig::default()).await;
            (1..200).for_each(|n| write(&c.store, n, 10 * KB));
            sleep(SECOND).await;
            let mut client = Client::new(&c.store).await;
            corrupt(machine, &a.store).await;
            machine.tap("c").lock().frame_time = 20 * MILLISECOND;
            until(|| !c.store.is_ready()).await;
            sleep(600 * MILLISECOND).await;
            assert_eq!(client.received().await, EVERYTHING);
            assert!(!c.store.is_ready());
            until(|| c.store.is_ready()).await;
            assert_eq!(client.received().await, EVERYTHING);
        });
    }
}
