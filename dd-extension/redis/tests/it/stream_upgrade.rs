//! Streams that an earlier version stored.
//!
//! The fixture is the output of `dd-node backup -` at commit `dc0046f7`, from a two-node cluster:
//!
//! ```text
//! a:           XGROUP CREATE orders workers 0 MKSTREAM
//! a, b, a, …:  XADD orders 1-0 n 1, …, XADD orders 6-0 n 6
//! a:           XREADGROUP GROUP workers alice COUNT 3 STREAMS orders >
//! a:           XREADGROUP GROUP workers bob COUNT 1 STREAMS orders >
//! a:           XACK orders workers 1-0
//! a:           XDEL orders 6-0
//! a:           XGROUP CREATE orders audit $
//! ```

use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, StoreConfig, restore};

use crate::served::{Served, dev};
use crate::streams::ids;

#[tokio::test(flavor = "multi_thread")]
async fn stored_streams_open_with_their_groups_and_pending_entries() {
    let root = tempfile::tempdir().unwrap();
    let backup = root.path().join("backup.dd");
    let data = root.path().join("data");
    std::fs::write(&backup, include_bytes!("fixtures/streams-dc0046f7.dd")).unwrap();
    restore(&backup, &data, &"a".parse().unwrap()).unwrap();
    let cluster = Cluster::bootstrap(dev("a").data(data)).await.unwrap();
    let node = Served::of(cluster, RedisConfig::default(), StoreConfig::default()).await;
    node.store.ready().await.unwrap();
    let mut client = node.connect();

    let entries = ids(&client.ask("XRANGE orders - +"));
    assert_eq!(entries, [(1, 0), (2, 0), (3, 0), (4, 0), (5, 0)]);
    assert_eq!(
        client.ask("XINFO GROUPS orders"),
        concat!(
            r#"*[*["name", "audit", "consumers", :0, "pending", :0, "#,
            r#""last-delivered-id", "6-0", "entries-read", $nothing, "lag", :0], "#,
            r#"*["name", "workers", "consumers", :2, "pending", :3, "#,
            r#""last-delivered-id", "4-0", "entries-read", :5, "lag", :1]]"#,
        )
    );
    assert!(client.ask("XADD orders 6-0 n 6").starts_with("-ERR"));
    assert_eq!(client.ask("XADD orders 7-0 n 7"), "\"7-0\"");
    let mut read = |member: &str, from: &str| {
        ids(&client.ask(&format!("XREADGROUP GROUP {member} STREAMS orders {from}")))
    };
    assert_eq!(read("workers alice", "0"), [(2, 0), (3, 0)]);
    assert_eq!(read("workers bob", "0"), [(4, 0)]);
    assert_eq!(read("workers bob", ">"), [(5, 0), (7, 0)]);
    assert_eq!(read("audit carol", ">"), [(7, 0)]);
    assert_eq!(client.ask("XACK orders workers 2-0 3-0 4-0"), ":3");
}
