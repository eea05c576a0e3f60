//! Streams across restarts.

use std::time::Duration;

use dd_extension::StoreConfig;
use dd_extension::by_bytes::wall;
use dd_extension::redis::RedisStream;
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::interrupted_sync::{Connection, start};
use crate::streams::ids;

#[tokio::test(start_paused = true)]
async fn bookkeeping_stays_bounded_over_1000_restarts() {
    const RESTARTS: usize = 1000;
    /// Allows for the incarnations that are not sealed yet.
    const MAX_RECORDS: usize = 20;
    let mut config = StoreConfig::default();
    config.timing.seal = Duration::from_secs(1);
    let network = MemoryNetwork::new();
    let a = start(&network, "a", config).await;
    let mut consumer = Connection::to(&a);
    for restart in 0..RESTARTS {
        let b = start(&network, "b", config).await;
        b.store.ready().await.unwrap();
        a.store.ready().await.unwrap();
        if restart == 0 {
            assert_eq!(consumer.ask("XGROUP CREATE s g 0 MKSTREAM").await, "+OK");
        }
        let added = ids(&Connection::to(&b).ask("XADD s MAXLEN 3 * n 1").await);
        sleep(Duration::from_secs(1)).await;
        let taken = consumer.ask("XREADGROUP GROUP g c NOACK STREAMS s >").await;
        assert_eq!(ids(&taken), added);

        let view = a.store.by_bytes().view();
        let stream = view.values(wall()).view::<RedisStream>(b"s");
        let group = stream.groups().get(&b"g"[..]).unwrap();
        let records = [
            stream.ends().len(),
            group.passed().len(),
            group.marks().len(),
        ];
        assert!(records.iter().all(|len| *len <= MAX_RECORDS), "{records:?}");
        assert_eq!(stream.end().unwrap().1, restart as u64 + 1);
    }
}
