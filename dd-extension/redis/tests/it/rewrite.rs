//! `BGREWRITEAOF` replaces the data file.

use std::fs;
use std::time::Duration;

use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, StoreConfig};
use tokio::time::{sleep, timeout};

use crate::served::{Served, dev};

#[tokio::test(flavor = "multi_thread")]
async fn bgrewriteaof_removes_a_deleted_value_from_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::bootstrap(dev("a").data(folder.path()))
        .await
        .unwrap();
    let node = Served::of(cluster, RedisConfig::default(), StoreConfig::default()).await;
    let holds = |word: &str| {
        fs::read_dir(folder.path()).unwrap().any(|entry| {
            // The node may have just replaced the file. If reading fails, assume that it has
            // `word`.
            let bytes = fs::read(entry.unwrap().path());
            bytes.map_or(true, |bytes| String::from_utf8_lossy(&bytes).contains(word))
        })
    };
    let mut client = node.connect();
    assert_eq!(client.ask("MSET a hunter2 b kept c 1 d 1"), "+OK");
    assert_eq!(client.ask("SAVE"), "+OK");
    assert_eq!(client.ask("DEL a"), ":1");
    assert_eq!(client.ask("SAVE"), "+OK");
    assert!(holds("hunter2"));

    let reply = client.ask("BGREWRITEAOF");
    assert_eq!(reply, "+Background append only file rewriting started");
    let rewritten = async {
        while holds("hunter2") {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), rewritten).await.unwrap();
    assert!(holds("kept"));
}
