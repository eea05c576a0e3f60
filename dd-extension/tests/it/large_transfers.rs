//! Restores, backups, catching up and compaction on nodes with little memory to spare.

use std::fs;
use std::path::Path;

use dd_extension::types::LwwRegister;
use dd_extension::{Keys, MaxMemory, RestoreKeysError, StoreConfig, StoreError};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, cluster_over, id, until};

const TEXTS: Keys<LwwRegister<String>> = Keys::with_prefix("text/");
/// A memory limit whose ceiling on resident memory the test process never reaches.
const ROOMY: MaxMemory = MaxMemory::new(4_000_000).with_ceiling(1 << 40);

fn within(max_memory: MaxMemory) -> StoreConfig {
    let mut config = StoreConfig::default();
    config.max_memory = Some(max_memory);
    config
}

async fn alone_in(folder: &Path, config: StoreConfig) -> Node {
    let transport = Box::new(MemoryNetwork::new().transport(id("a")));
    let cluster = cluster_over(transport, "a", &["a"]).data(folder).unwrap();
    Node::start(cluster, config).await
}

fn set(node: &Node, n: usize, word: &str) -> Result<(), StoreError> {
    let text = word.repeat(1000 / word.len());
    node.store.update(&TEXTS.key(n), |it| it.set(&text))
}

fn fill(node: &Node, keys: usize, word: &str) {
    (0..keys).for_each(|n| set(node, n, word).unwrap());
}

/// Only Linux reports resident memory.
#[cfg(target_os = "linux")]
mod near_the_ceiling {
    use std::io::{self, Write};
    use std::sync::mpsc;
    use std::time::Duration;

    use dd_extension::PersistError;
    use tokio::time::sleep;

    use super::*;
    use crate::node::{agree, ready, soon};

    /// A memory limit whose ceiling on resident memory the test process always exceeds.
    const TIGHT: MaxMemory = MaxMemory::new(4_000_000).with_ceiling(800_000);

    /// A backup destination that reports its first write, and then blocks until it is released.
    struct Stalled {
        started: tokio::sync::mpsc::UnboundedSender<()>,
        release: mpsc::Receiver<()>,
    }

    impl Write for Stalled {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            self.started.send(()).map_err(io::Error::other)?;
            self.release.recv().map_err(io::Error::other)?;
            Err(io::ErrorKind::TimedOut.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn restores_and_stalled_backups_are_cancelled_near_the_ceiling() {
        let (data, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let node = alone_in(data.path(), StoreConfig::default()).await;
        fill(&node, 3, "x");
        node.dd.stop().await.unwrap();
        drop(node);
        let node = alone_in(data.path(), within(TIGHT)).await;
        soon(node.store.ready()).await.unwrap();

        // The backup succeeds despite the memory ceiling, because a snapshot needs no extra memory
        // while the store is unchanged.
        node.store.backup(backup.path()).await.unwrap();
        assert!(matches!(
            node.store.keys_to_restore(backup.path(), ""),
            Err(RestoreKeysError::Store(StoreError::MemoryCeiling))
        ));

        let (started, mut has_started) = tokio::sync::mpsc::unbounded_channel();
        let (_blocks, release) = mpsc::channel();
        let delete = async {
            has_started.recv().await.unwrap();
            assert_eq!(node.store.delete(&TEXTS.key(0)), Ok(true));
        };
        let stalled = soon(node.store.backup_to(Stalled { started, release }));
        let (result, ()) = tokio::join!(stalled, delete);
        assert_eq!(result, Err(PersistError::Store(StoreError::MemoryCeiling)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_starting_node_without_room_for_a_reconciliation_starts_over_and_loses_nothing() {
        let (network, data) = (MemoryNetwork::new(), tempfile::tempdir().unwrap());
        let cluster = |name| cluster_over(Box::new(network.transport(id(name))), name, &["a", "b"]);
        let start_b = |max| Node::start(cluster("b").data(data.path()).unwrap(), within(max));
        let mut impatient = StoreConfig::default();
        impatient.timing.away = Duration::from_secs(60);
        let a = Node::start(cluster("a"), impatient).await;
        let b = start_b(ROOMY).await;
        ready([&a, &b]).await;
        fill(&a, 300, "old");
        set(&a, 1000, "deleted by b").unwrap();
        until(|| agree(&[&a, &b])).await;

        network.cut(&id("a"), &id("b"));
        assert_eq!(b.store.delete(&TEXTS.key(1000)), Ok(true));
        b.dd.stop().await.unwrap();
        drop(b);
        sleep(Duration::from_secs(120)).await;
        fill(&a, 300, "new");
        // Node b is away, so node a collects the tombstones of the old values without it.
        sleep(Duration::from_secs(5)).await;
        let b = start_b(TIGHT).await;
        let incarnation = b.store.status().unwrap().replica.replica;
        network.heal(&id("a"), &id("b"));
        until(|| b.store.is_ready() && agree(&[&a, &b])).await;

        let status = b.store.status().unwrap();
        assert_ne!(status.replica.replica, incarnation);
        assert!(status.repairs.is_empty());
        assert_eq!(b.store.keys("text/", None, 1000).unwrap().len(), 300);
        assert!(!b.store.get(&TEXTS.key(1000)).unwrap().exists());
    }
}

/// Returns true if a file in `folder` contains `word`.
fn holds(folder: &Path, word: &str) -> bool {
    fs::read_dir(folder).unwrap().any(|entry| {
        // The node may have just replaced the file. If reading fails, assume that it has `word`.
        let bytes = fs::read(entry.unwrap().path());
        bytes.map_or(true, |bytes| String::from_utf8_lossy(&bytes).contains(word))
    })
}

#[tokio::test]
async fn deleting_most_of_the_data_removes_it_from_the_disk() {
    let data = tempfile::tempdir().unwrap();
    let node = alone_in(data.path(), StoreConfig::default()).await;
    fill(&node, 1500, "secret");
    set(&node, 1500, "stays").unwrap();
    node.store.persisted().await.unwrap();
    assert!(holds(data.path(), "secret"));
    (0..1500).for_each(|n| assert_eq!(node.store.delete(&TEXTS.key(n)), Ok(true)));
    node.store.persisted().await.unwrap();
    until(|| !holds(data.path(), "secret")).await;
    assert!(holds(data.path(), "stays"));
    until(|| node.store.status().unwrap().disk.unwrap().bytes < 100_000).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn the_backup_of_a_full_store_fits_into_a_node_of_the_same_size() {
        let place = tempfile::tempdir().unwrap();
        let source = Node::alone().await;
        // Fill the store to slightly above the memory limit. This happens in a real cluster, because
        // nodes learn with a delay that the limit has been reached.
        let mut keys = 0;
        while source.store.status().unwrap().memory_in_use < Some(ROOMY.bytes() * 105 / 100) {
            (keys..keys + 10).for_each(|n| set(&source, n, "x").unwrap());
            keys += 10;
        }
        source.store.backup(place.path()).await.unwrap();

        let node = Node::alone_with(within(ROOMY)).await;
        let listed = node.store.keys_to_restore(place.path(), "").unwrap();
        assert!(listed.len() == keys && listed.is_sorted());
        let some = node.store.keys_to_restore(place.path(), "text/2").unwrap();
        assert!(
            some.iter()
                .eq(listed.iter().filter(|key| key.starts_with("text/2")))
        );
        assert_eq!(node.store.restore_keys(place.path(), "").unwrap(), listed);
        assert!(!node.store.restore_key(place.path(), "text/999").unwrap());
        assert!(matches!(
            set(&node, keys, "x"),
            Err(StoreError::OutOfMemory { .. })
        ));

        let smaller = MaxMemory::new(3_000_000).with_ceiling(1 << 40);
        let node = Node::alone_with(within(smaller)).await;
        assert!(matches!(
            node.store.restore_keys(place.path(), ""),
            Err(RestoreKeysError::Store(StoreError::OutOfMemory { .. }))
        ));
    }
}
