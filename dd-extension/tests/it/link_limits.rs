//! The message rate and the longest round trip of a link, as the manual states them.

mod slow {
    use std::time::Duration;

    use dd_extension::transport::PacketLink;
    use dd_extension::types::PnCounter;
    use dd_extension::{Cluster, Key, StoreConfig};
    use dd_testkit::{Hub, HubFaults};
    use futures::future::join_all;
    use tokio::time::sleep;

    use crate::links::{config, replicate};
    use crate::node::{Node, soon};

    const HITS: Key<PnCounter> = Key::new("hits");

    async fn start(hub: &Hub, count: usize, settings: StoreConfig) -> Vec<Node> {
        let start = async |number| {
            let name = format!("n{number}");
            let (link, outgoing, incoming) = PacketLink::new(&name);
            hub.attach(&name, outgoing, incoming);
            let config = config(&name).over(link.with_group(Hub::GROUP));
            let cluster = Cluster::join_or_bootstrap(config.seed(Hub::GROUP).nodes(count));
            Node::start(cluster.await.unwrap(), settings).await
        };
        let nodes = soon(join_all((0..count).map(start))).await;
        sleep(Duration::from_secs(30)).await;
        nodes
    }

    /// Returns the messages per second of `count` nodes, while one of them makes 0, 1 and 100 writes
    /// per second.
    async fn message_rates(count: usize, flush_ms: u64) -> Vec<u64> {
        let hub = Hub::new(HubFaults {
            latency: Duration::from_millis(5),
            ..HubFaults::default()
        });
        let mut settings = StoreConfig::default();
        settings.timing.flush = Duration::from_millis(flush_ms);
        let nodes = start(&hub, count, settings).await;
        let mut rates = Vec::new();
        for (writes_per_sec, seconds) in [(0, 30), (1, 15), (100, 5)] {
            let before = hub.packets();
            for tick in 0..100 * seconds {
                if tick % 100 < writes_per_sec {
                    nodes[0].store.update(&HITS, |it| it.add(1)).unwrap();
                }
                sleep(Duration::from_millis(10)).await;
            }
            rates.push((hub.packets() - before) / seconds);
        }
        rates
    }

    #[tokio::test(start_paused = true)]
    async fn the_message_rates_are_those_of_the_manual() {
        for (count, flush_ms, published) in [
            (3, 1, [20, 35, 430]),
            (3, 100, [20, 35, 90]),
            (10, 1, [90, 240, 2000]),
            (10, 100, [90, 240, 500]),
        ] {
            let rates = message_rates(count, flush_ms).await;
            println!("{count} nodes, flush {flush_ms} ms: {rates:?}");
            for (rate, published) in rates.into_iter().zip(published) {
                assert!(rate.abs_diff(published) <= published / 4, "not {published}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_member_becomes_suspect_at_a_round_trip_of_half_a_second() {
        let hub = Hub::new(HubFaults {
            latency: Duration::from_millis(250),
            ..HubFaults::default()
        });
        let nodes = start(&hub, 3, StoreConfig::default()).await;
        let events = |node: &Node| node.store.status().unwrap().member_events.len();
        let before: usize = nodes.iter().map(events).sum();
        replicate(&nodes, 100_000).await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!(nodes.iter().map(events).sum::<usize>(), before);
    }
}
