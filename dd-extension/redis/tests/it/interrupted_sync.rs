//! Streams and pub/sub on a node whose sync stopped after new events had overtaken old ones.
//!
//! These tests run in virtual time, which stands still while a client waits for a reply.

use std::time::Duration;

use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, NodeId, StoreConfig};
use dd_testkit::MemoryNetwork;
use tokio::task::spawn_blocking;
use tokio::time::{advance, sleep};

use crate::client::Client;
use crate::served::Served;
use crate::streams::ids;

/// Number of writes during the partition. It is too large for a push, so catching up needs a sync.
const BACKLOG: u64 = 5000;
const READ_GROUP: &str = "XREADGROUP GROUP g c NOACK STREAMS s >";

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Starts or restarts one of the nodes `a` and `b`.
pub(crate) async fn start(network: &MemoryNetwork, name: &str, config: StoreConfig) -> Served {
    let peers = ["a", "b"].map(|peer| (id(peer), peer.to_owned())).into();
    let transport = Box::new(network.transport(id(name)));
    let cluster = Cluster::with_transport("shop".parse().unwrap(), id(name), peers, transport);
    Served::of(cluster.unwrap(), RedisConfig::default(), config).await
}

/// A client that does not block the thread on which the nodes run.
pub(crate) struct Connection(Option<Client>);

impl Connection {
    pub(crate) fn to(node: &Served) -> Self {
        Self(Some(node.connect()))
    }

    pub(crate) async fn run<R: Send + 'static>(
        &mut self,
        talk: impl FnOnce(&mut Client) -> R + Send + 'static,
    ) -> R {
        let mut client = self.0.take().unwrap();
        let task = spawn_blocking(move || (talk(&mut client), client));
        let (result, client) = task.await.unwrap();
        self.0 = Some(client);
        result
    }

    pub(crate) async fn ask(&mut self, line: &str) -> String {
        let line = line.to_owned();
        self.run(move |client| client.ask(&line)).await
    }

    /// Sends the command `line`, and returns the millisecond part of each entry ID in the reply.
    async fn entries(&mut self, line: &str) -> Vec<u64> {
        ids(&self.ask(line).await).iter().map(|id| id.0).collect()
    }

    pub(crate) fn send(&mut self, line: &str) {
        let client = self.0.as_mut().unwrap();
        client.send(format!("{line}\r\n").as_bytes());
    }
}

struct Nodes {
    network: MemoryNetwork,
    a: Served,
    b: Served,
}

impl Nodes {
    async fn start() -> Self {
        let network = MemoryNetwork::with_queue(4, 16 * 1024);
        let a = start(&network, "a", StoreConfig::default()).await;
        let b = start(&network, "b", StoreConfig::default()).await;
        a.store.ready().await.unwrap();
        b.store.ready().await.unwrap();
        let created = Connection::to(&b).ask("XGROUP CREATE s g 0 MKSTREAM").await;
        assert_eq!(created, "+OK");
        sleep(Duration::from_secs(1)).await;
        Self { network, a, b }
    }

    /// Runs `command(1)`, `command(2)`, ... on `a`, and partitions the nodes once `b` has a new
    /// write but lacks older ones. Returns the number of writes.
    async fn interrupt_sync(&self, command: fn(u64) -> String) -> u64 {
        self.network.cut(&id("a"), &id("b"));
        let mut writer = Connection::to(&self.a);
        let backlog = move |client: &mut Client| {
            (1..=BACKLOG).for_each(|n| assert!(!client.ask(&command(n)).starts_with('-')));
        };
        writer.run(backlog).await;
        let old = self.a.store.by_bytes().context();
        self.network.heal(&id("a"), &id("b"));
        for n in BACKLOG + 1..2 * BACKLOG {
            writer.send(&command(n));
            advance(Duration::from_millis(1)).await;
            let seen = self.b.store.by_bytes().context();
            if !old.is_subset(&seen) && !seen.is_subset(&old) {
                self.network.cut(&id("a"), &id("b"));
                let replies =
                    move |client: &mut Client| (BACKLOG..n).for_each(|_| _ = client.reply());
                writer.run(replies).await;
                return n;
            }
        }
        panic!("no write overtook the backlog");
    }

    async fn finish_sync(&self) {
        self.network.heal(&id("a"), &id("b"));
        let written = self.a.store.by_bytes().context();
        while !written.is_subset(&self.b.store.by_bytes().context()) {
            sleep(Duration::from_millis(10)).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

fn add(n: u64) -> String {
    format!("XADD s {n} job {}", "x".repeat(200))
}

fn assert_each_once(mut delivered: Vec<u64>, expected: impl Iterator<Item = u64>) {
    delivered.sort_unstable();
    let expected: Vec<u64> = expected.collect();
    assert_eq!(delivered.len(), expected.len());
    assert!(delivered == expected);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn messages_of_one_publisher_stay_in_order() {
        let nodes = Nodes::start().await;
        let mut subscriber = Connection::to(&nodes.b);
        subscriber.ask("SUBSCRIBE news").await;
        let publish = |n| format!("PUBLISH news {n:0200}");
        let count = nodes.interrupt_sync(publish).await;
        nodes.finish_sync().await;
        let receive = move |client: &mut Client| {
            for n in 1..=count {
                let message = client.reply();
                assert!(message.contains(&format!("{n:0200}")), "{n}: {message}");
            }
        };
        subscriber.run(receive).await;
    }

    #[tokio::test(start_paused = true)]
    async fn messages_behind_a_gap_that_stays_open_are_delivered() {
        let nodes = Nodes::start().await;
        let mut subscriber = Connection::to(&nodes.b);
        subscriber.ask("SUBSCRIBE new").await;
        let publish = |n| {
            format!(
                "PUBLISH {} {n:0200}",
                if n > BACKLOG { "new" } else { "old" }
            )
        };
        nodes.interrupt_sync(publish).await;
        sleep(Duration::from_secs(30)).await;
        assert!(subscriber.ask("PING").await.contains("message"));
    }

    #[tokio::test(start_paused = true)]
    async fn surviving_entries_are_released_and_late_ones_follow() {
        let nodes = Nodes::start().await;
        let count = nodes.interrupt_sync(add).await;
        let [mut consumer, mut reader] = [(); 2].map(|()| Connection::to(&nodes.b));
        let surviving = consumer.entries("XRANGE s - +").await;
        let mut taken = consumer.entries(READ_GROUP).await;
        let mut read = reader.entries("XREAD STREAMS s 0").await;
        assert!(taken.len() < surviving.len() && read == taken);
        let lag = format!("\"lag\" :{}", surviving.len() - taken.len());
        let info = consumer.ask("XINFO GROUPS s").await.replace(',', "");
        assert!(info.contains(&lag), "{info}");

        sleep(Duration::from_secs(30)).await;
        let read_on = |read: &[u64]| format!("XREAD STREAMS s {}", read.last().unwrap_or(&0));
        taken.extend(
            consumer
                .entries(&READ_GROUP.replace("NOACK", "COUNT 1"))
                .await,
        );
        taken.extend(consumer.entries(READ_GROUP).await);
        read.extend(reader.entries(&read_on(&read)).await);
        assert!(taken == surviving && read == surviving);
        assert_eq!(consumer.ask(READ_GROUP).await, "*nothing");
        assert_eq!(reader.ask(&read_on(&read)).await, "*nothing");
        let pooled = Connection::to(&nodes.b).ask(&read_on(&read)).await;
        assert_eq!(pooled, "*nothing");
        let info = consumer.ask("XINFO GROUPS s").await.replace(',', "");
        assert!(info.contains("\"lag\" :0"), "{info}");

        nodes.finish_sync().await;
        let trim = format!("XTRIM s MINID {}", taken.last().unwrap());
        read.extend(reader.entries(&read_on(&read)).await);
        assert_eq!(consumer.ask(&trim).await, format!(":{}", taken.len() - 1));
        // A renamed stream keeps the exact position of its groups.
        assert_eq!(consumer.ask("RENAME s t").await, "+OK");
        let read_renamed = READ_GROUP.replace(" s ", " t ");
        taken.extend(consumer.entries(&read_renamed).await);
        assert_eq!(consumer.ask(&read_renamed).await, "*nothing");
        assert_each_once(taken, 1..=count);
        assert_each_once(read, 1..=count);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_consumer_wakes_when_entries_are_released() {
        let nodes = Nodes::start().await;
        nodes.interrupt_sync(add).await;
        let [mut consumer, mut admin] = [(); 2].map(|()| Connection::to(&nodes.b));
        consumer.ask(READ_GROUP).await;
        // Wait until the node has noticed the partition, because it disconnects blocked clients at that
        // point.
        sleep(Duration::from_secs(15)).await;
        consumer.send("XREADGROUP GROUP g c BLOCK 15000 STREAMS s >");
        admin.ask("PING").await;
        sleep(Duration::from_secs(16)).await;
        assert!(!ids(&consumer.run(Client::reply).await).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn readers_that_start_at_the_end_during_a_sync_get_the_rest() {
        let nodes = Nodes::start().await;
        let count = nodes.interrupt_sync(add).await;
        let [mut consumer, mut reader] = [(); 2].map(|()| Connection::to(&nodes.b));
        let before = consumer.entries(READ_GROUP).await.len() as u64;
        assert_eq!(consumer.ask("XGROUP CREATE s late $").await, "+OK");
        reader.send("XREAD BLOCK 0 STREAMS s $");
        consumer.ask("PING").await;
        nodes.finish_sync().await;
        let mut read: Vec<u64> = ids(&reader.run(Client::reply).await)
            .iter()
            .map(|id| id.0)
            .collect();
        let read_on = format!("XREAD STREAMS s {}", read.last().unwrap());
        read.extend(reader.entries(&read_on).await);
        let taken = consumer.entries(&READ_GROUP.replace(" g ", " late ")).await;
        assert!(read.is_sorted() && read == taken);
        assert_each_once(taken, before + 1..=count);
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_starts_at_the_end_skips_released_entries_only() {
        let nodes = Nodes::start().await;
        let count = nodes.interrupt_sync(add).await;
        sleep(Duration::from_secs(30)).await;
        let mut consumer = Connection::to(&nodes.b);
        let mut seen = consumer.entries("XRANGE s - +").await;
        assert_eq!(consumer.ask("XGROUP SETID s g $").await, "+OK");
        assert_eq!(consumer.ask(READ_GROUP).await, "*nothing");
        assert_eq!(consumer.ask("XREAD STREAMS s $").await, "*nothing");
        nodes.finish_sync().await;
        seen.extend(consumer.entries(READ_GROUP).await);
        assert_each_once(seen, 1..=count);
    }

    #[tokio::test(start_paused = true)]
    async fn trimming_during_a_sync_removes_only_entries_that_have_arrived() {
        let nodes = Nodes::start().await;
        let count = nodes.interrupt_sync(add).await;
        let mut consumer = Connection::to(&nodes.b);
        let mut seen = consumer.entries("XRANGE s - +").await;
        let trimmed = consumer.ask("XTRIM s MAXLEN 0").await;
        assert_eq!(trimmed, format!(":{}", seen.len()));
        nodes.finish_sync().await;
        seen.extend(consumer.entries(READ_GROUP).await);
        assert_each_once(seen, 1..=count);
    }
}
