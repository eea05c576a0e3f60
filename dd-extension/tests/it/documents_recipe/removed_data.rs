//! The steps of `docs/documents.md` that get removed data off the disks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dd_testkit::TestCluster;
use tokio::time::sleep;

use super::*;

const NODES: [&str; 3] = ["a", "b", "c"];
const LIST: &str = "ann-1";
const SECRET: &str = "call the divorce lawyer";

/// Call this on one node, after the data has been removed from the list `name`.
async fn drop_removed(store: &Store, lists: &Documents<Tasks>, name: &str) -> Result<(), Error> {
    // The second round replaces a compaction that another node has made during the first.
    for _ in 0..2 {
        store.refreshed(Consistency::All).await?;
        let (lists, name) = (lists.clone(), name.to_owned());
        let compacted = spawn_blocking(move || lists.compact(&name)).await;
        compacted.map_err(Error::other)??;
        store.confirmed_seen(Consistency::All).await?;
    }
    Ok(())
}

/// Returns `true` if a file in or below `path` has the secret.
fn has_secret(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| has_secret(&entry.unwrap().path())),
        // A rewrite may have deleted the file.
        Err(_) => fs::read(path).is_ok_and(|bytes| {
            let mut windows = bytes.windows(SECRET.len());
            windows.any(|it| it == SECRET.as_bytes())
        }),
    }
}

/// Rewrites the data file of each node.
async fn rewrite(nodes: &[Service]) {
    for node in nodes {
        node.store.compact().unwrap();
        node.store.persisted().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_task_leaves_all_files_while_a_lagging_node_compacts() {
    let [data, backups] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let builder = TestCluster::realistic(StoreConfig::default());
    let mut cluster = builder.data(&data).start().await;
    cluster.converged().await;
    let nodes = NODES.map(|node| Service::new(cluster.store(node)));
    let [a, _, c] = &nodes;
    let insert = |node: &Service, task: &str| {
        node.lists
            .update(LIST, |it| it.insert(task, &false))
            .unwrap();
    };
    insert(a, SECRET);
    cluster.converged().await;
    let mut offline =
        Causal::<Tasks>::load(&a.lists.save(LIST).unwrap(), ReplicaId::new(1, 1)).unwrap();
    a.lists.update(LIST, |it| it.remove(SECRET)).unwrap();
    cluster.converged().await;
    rewrite(&nodes).await;
    assert!(NODES.iter().all(|node| has_secret(&data.path().join(node))));

    for peer in ["a", "b"] {
        cluster.delay(peer, "c", Duration::from_millis(200));
    }
    // These edits make the node compact a few times, until just before it gets our compaction.
    let write = async {
        for _ in 0..29 {
            insert(c, &"x".repeat(500));
            sleep(Duration::from_millis(20)).await;
        }
    };
    let (dropped, ()) = tokio::join!(drop_removed(&a.store, &a.lists, LIST), write);
    dropped.unwrap();
    rewrite(&nodes).await;
    assert!(!has_secret(data.path()));

    // Neither a restart nor a device that still has the task brings it back.
    cluster.crash("b");
    cluster.restart("b").await;
    cluster.converged().await;
    offline
        .update_at(Timestamp::from_millis(1), |it| it.insert("milk", &false))
        .unwrap();
    let b = Service::new(cluster.store("b"));
    let caller = Caller {
        list: LIST,
        device: "phone",
        may_write: true,
    };
    let outcome = poll(&mut offline, &mut Backoff::default(), async |it| {
        b.respond(caller, it, None).await
    })
    .await;
    assert_eq!(outcome.unwrap(), Outcome::Synced);
    assert!(!offline.view().contains_key(SECRET));
    cluster.converged().await;
    for (name, node) in NODES.into_iter().zip([a, &b, c]) {
        node.store.persisted().await.unwrap();
        node.store.backup(backups.path().join(name)).await.unwrap();
    }
    assert!(!has_secret(data.path()) && !has_secret(backups.path()));
}
