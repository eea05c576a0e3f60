//! Stores with a data directory, whose data survives a shutdown of all nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dd_extension::types::{CountedRegister, List, LwwRegister, PnCounter, PnCounterMap};
use dd_extension::{
    Cluster, ClusterConfig, Consistency, DistributedData, Durability, FileDamage, FolderError,
    Identity, JoinError, Key, Keys, PersistError, RestoreError, RestoreKeysError, StartError,
    StoreConfig, StoreError, VerifyError, restore, restore_for_cluster, verify,
};

use dd_testkit::MemoryNetwork;

use crate::joining;
use crate::node::{Node, agree, cluster_id, cluster_over, id, mesh, soon, until_real};

const HITS: Key<PnCounter> = Key::new("hits");
const TEXTS: Keys<LwwRegister<String>> = Keys::with_prefix("text/");

fn config(name: &str, listen: SocketAddr, all: &[SocketAddr], folder: &Path) -> ClusterConfig {
    joining::config(name, listen, all).data(folder.join(name))
}

async fn start(name: &str, listen: SocketAddr, all: &[SocketAddr], folder: &Path) -> Node {
    start_with(name, listen, all, folder, StoreConfig::local()).await
}

pub(crate) async fn start_with(
    name: &str,
    listen: SocketAddr,
    all: &[SocketAddr],
    folder: &Path,
    settings: StoreConfig,
) -> Node {
    let cluster = soon(Cluster::join_or_bootstrap(config(
        name, listen, all, folder,
    )));
    Node::start(cluster.await.unwrap(), settings).await
}

pub(crate) fn free() -> SocketAddr {
    dd_testkit::free_address().unwrap()
}

#[tokio::test]
async fn full_cluster_restart_keeps_all_data() {
    let (folder, all) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let at = folder.path();
    let (a, b) = tokio::join!(start("a", all[0], &all, at), start("b", all[1], &all, at));
    for (node, n) in [(&a, 3), (&b, 4)] {
        soon(node.store.ready()).await.unwrap();
        node.store.update(&HITS, |hits| hits.add(n)).unwrap();
        node.store
            .update(&TEXTS.key(n), |text| text.set("x"))
            .unwrap();
    }
    a.store.delete(&TEXTS.key(3)).unwrap();
    until_real(|| agree(&[&a, &b])).await;
    a.dd.stop().await.unwrap();
    b.dd.stop().await.unwrap();
    drop((a, b));

    // One node can resume alone, without waiting for the other.
    let a = start("a", all[0], &all, at).await;
    assert_eq!(a.store.read(&HITS, |hits| hits.value()), Ok(7));
    soon(a.store.ready()).await.unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    assert_eq!(a.cluster.members().len(), 2, "it knows the other member");
    let b = start("b", all[1], &all, at).await;
    assert_eq!(
        b.store.read(&TEXTS.key(4), |text| text.get().unwrap()),
        Ok(Some("x".into()))
    );
    until_real(|| agree(&[&a, &b])).await;
    assert_eq!(b.store.read(&HITS, |hits| hits.value()), Ok(8));
    let texts = b.store.keys_of(&TEXTS, None, 9).unwrap();
    assert_eq!(texts, [TEXTS.key(4)], "a deleted key stays deleted");
    assert_eq!(a.cluster.members().len(), 2);
}

#[tokio::test]
async fn persisted_write_survives_a_crash() {
    let (folder, all) = (tempfile::tempdir().unwrap(), [free()]);
    let node = start("a", all[0], &all, folder.path()).await;
    for n in 1..=3 {
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
        soon(node.store.persisted()).await.unwrap();
        let copy = tempfile::tempdir().unwrap();
        let (from, to) = (folder.path().join("a"), copy.path().join("a"));
        std::fs::create_dir(&to).unwrap();
        for file in std::fs::read_dir(from).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
        // The copied data directory looks like that of a killed process. Start a node from it.
        let other = [free()];
        let again = start("a", other[0], &other, copy.path()).await;
        assert_eq!(again.store.read(&HITS, |hits| hits.value()), Ok(n));
        again.dd.stop().await.unwrap();
    }
    let disk = node.store.status().unwrap().disk.unwrap();
    assert_eq!((disk.behind, disk.error), (0, None));
    assert!(disk.bytes > 100 && disk.written.is_some());
    node.dd.stop().await.unwrap();
    let error = node.store.persisted().await.unwrap_err();
    assert_eq!(error, PersistError::Store(StoreError::Stopped));
}

#[tokio::test]
async fn data_directory_belongs_to_one_process_and_one_node() {
    let (folder, all) = (tempfile::tempdir().unwrap(), [free()]);
    let node = start("a", all[0], &all, folder.path()).await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    let other = config("a", free(), &[free()], folder.path());
    let error = Cluster::join_or_bootstrap(other).await.unwrap_err();
    assert!(
        matches!(error, JoinError::Folder(FolderError::InUse { .. })),
        "{error}"
    );
    node.dd.stop().await.unwrap();
    drop(node);

    let at = free();
    let identity = Identity::dev(&cluster_id(), &id("b"), "a secret").unwrap();
    let wrong = ClusterConfig::new(at)
        .identity(identity)
        .nodes(1)
        .data(folder.path().join("a"));
    let cluster = soon(Cluster::join_or_bootstrap(wrong)).await.unwrap();
    let dd = dd_extension::DistributedData::new();
    let error = dd
        .start(&cluster, StoreConfig::default())
        .await
        .unwrap_err();
    assert!(matches!(error, StartError::Disk(_)), "{error}");
    assert!(
        error
            .to_string()
            .contains("belongs to node a of cluster shop"),
        "{error}"
    );
}

#[tokio::test]
async fn single_node_with_a_damaged_file_refuses_to_start_empty() {
    let (folder, at) = (tempfile::tempdir().unwrap(), free());
    let node = start("a", at, &[at], folder.path()).await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    node.dd.stop().await.unwrap();
    drop(node);
    let file = folder.path().join("a/00000001.dd");
    let whole = std::fs::read(&file).unwrap();
    std::fs::write(&file, &whole[..40]).unwrap();
    for _ in 0..2 {
        let at = free();
        let cluster = Cluster::join_or_bootstrap(config("a", at, &[at], folder.path()));
        let cluster = soon(cluster).await.unwrap();
        let dd = DistributedData::new();
        let error = dd.start(&cluster, StoreConfig::local()).await.unwrap_err();
        assert!(matches!(error, StartError::Damaged { .. }), "{error}");
    }
    std::fs::write(&file, &whole).unwrap();
    let at = free();
    let node = start("a", at, &[at], folder.path()).await;
    assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(1));
    node.dd.stop().await.unwrap();
}

/// Simulates a cleanup job deleting files, and an operator truncating a file or moving the
/// directory.
#[tokio::test]
async fn files_deleted_while_the_node_runs_are_rewritten() {
    use std::fs::{File, remove_dir_all, remove_file};
    let (place, at) = (tempfile::tempdir().unwrap(), free());
    let folder = place.path().join("a");
    let store = || {
        let names = std::fs::read_dir(&folder).unwrap();
        let mut paths = names.map(|file| file.unwrap().path());
        let is_store = |path: &PathBuf| {
            let name = path.file_name().unwrap().to_str().unwrap();
            name.ends_with(".dd") && !name.starts_with("aside-")
        };
        paths.find(is_store).unwrap()
    };
    let node = start("a", at, &[at], place.path()).await;
    for (n, damage) in [
        &(|| remove_file(store()).unwrap()) as &dyn Fn(),
        &|| drop(File::create(store()).unwrap()),
        &|| remove_file(folder.join("members")).unwrap(),
        &|| remove_file(folder.join("lock")).unwrap(),
        &|| remove_dir_all(&folder).unwrap(),
    ]
    .into_iter()
    .enumerate()
    {
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
        soon(node.store.persisted()).await.unwrap();
        let before = SystemTime::now();
        damage();
        soon(node.store.persisted()).await.unwrap();
        let status = node.store.status().unwrap().disk.unwrap();
        assert!(status.deleted > Some(before), "{n}");
        let report = verify(&folder).unwrap();
        assert!(report.is_whole() && report.keys == 1, "{n}: {report:?}");
        assert_eq!(report.members.len(), 1, "{n}");
        // The directory is still locked against other nodes.
        let second = Cluster::join_or_bootstrap(config("a", free(), &[free()], place.path()));
        let error = second.await.unwrap_err();
        assert!(error.to_string().contains("in use"), "{n}: {error}");
    }
    node.dd.stop().await.unwrap();
    drop(node);
    let node = start("a", at, &[at], place.path()).await;
    assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(5));
}

/// Simulates all nodes losing power immediately after a write is confirmed.
#[tokio::test]
async fn durably_confirmed_writes_survive_a_crash_of_all_nodes() {
    let (folder, all) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let at = folder.path();
    let mut settings = StoreConfig::local();
    settings.durability = Durability::Acknowledged;
    let start = async |name, listen, all: &[SocketAddr], at: &Path| {
        let cluster = soon(Cluster::join_or_bootstrap(config(name, listen, all, at)));
        Node::start(cluster.await.unwrap(), settings).await
    };
    let (a, b) = tokio::join!(start("a", all[0], &all, at), start("b", all[1], &all, at));
    soon(async { tokio::try_join!(a.store.ready(), b.store.ready()) })
        .await
        .unwrap();
    for n in 1..=3 {
        a.store.update(&HITS, |hits| hits.add(1)).unwrap();
        soon(a.store.confirmed(Consistency::All)).await.unwrap();
        let copy = tempfile::tempdir().unwrap();
        for name in ["a", "b"] {
            let to = copy.path().join(name);
            std::fs::create_dir(&to).unwrap();
            for file in std::fs::read_dir(at.join(name)).unwrap() {
                let file = file.unwrap();
                std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
            }
            let report = dd_extension::restore(&to, copy.path().join("other"), &id("other"));
            report.unwrap();
            let other = [free()];
            let again = start("other", other[0], &other, copy.path()).await;
            assert_eq!(
                again.store.read(&HITS, |hits| hits.value()),
                Ok(n),
                "{name}"
            );
            again.dd.stop().await.unwrap();
            drop(again);
            std::fs::remove_dir_all(copy.path().join("other")).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn persistence_without_a_data_directory_is_an_error() {
    let node = Node::alone().await;
    let error = node.store.persisted().await.unwrap_err();
    assert!(error.to_string().contains("ClusterConfig::data"), "{error}");
    assert!(node.store.status().unwrap().disk.is_none());
}

#[tokio::test]
async fn data_directory_works_with_a_custom_transport() {
    let folder = tempfile::tempdir().unwrap();
    for n in 1..=3 {
        let transport = MemoryNetwork::new().transport(id("a"));
        let cluster = cluster_over(Box::new(transport), "a", &["a"]);
        let cluster = cluster.data(folder.path().join("a")).unwrap();
        let node = Node::start(cluster, StoreConfig::local()).await;
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
        assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(n));
        node.dd.stop().await.unwrap();
    }
}

/// Returns the path and contents of every file in `folder`.
fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = std::fs::read_dir(folder).unwrap();
    let files = files.map(|file| file.unwrap().path());
    files
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect()
}

#[tokio::test]
async fn verify_reports_what_a_start_would_load_and_changes_nothing() {
    let (place, all) = (tempfile::tempdir().unwrap(), [free()]);
    let folder = place.path().join("a");
    let error = verify(&folder).unwrap_err();
    assert!(matches!(error, VerifyError::Io { .. }), "{error}");
    let node = start("a", all[0], &all, place.path()).await;
    let mut ends = Vec::new();
    for n in 0..4 {
        let key = TEXTS.key(n);
        node.store.update(&key, |text| text.set("x")).unwrap();
        soon(node.store.persisted()).await.unwrap();
        // `verify` works while the node is running.
        let report = verify(&folder).unwrap();
        assert_eq!(report.keys, n + 1);
        assert!(report.is_whole() && report.written.is_some());
        assert_eq!(report.node, id("a"));
        assert_eq!(report.cluster, cluster_id());
        assert_eq!(report.members.len(), 1);
        ends.push(report.whole_to as usize);
    }
    node.dd.stop().await.unwrap();
    drop(node);

    let report = verify(&folder).unwrap();
    let (file, whole) = (&report.file, std::fs::read(&report.file).unwrap());
    assert_eq!(report.bytes, whole.len() as u64);
    assert_eq!(report.whole_to, report.bytes);
    // Simulate a crash that tore the last commit.
    std::fs::write(file, &whole[..ends[3] - 1]).unwrap();
    std::fs::write(folder.join("00000009.new"), "a base that was begun").unwrap();
    let before = contents(&folder);
    let torn = verify(&folder).unwrap();
    assert!(torn.is_whole() && torn.whole_to < torn.bytes);
    assert_eq!(torn.keys, 3);
    assert_eq!(contents(&folder), before);
    // Corrupt the second commit, which has valid commits after it.
    let mut damaged = whole.clone();
    damaged[ends[1] - 1] ^= 1;
    std::fs::write(file, &damaged).unwrap();
    let report = verify(file).unwrap();
    let [FileDamage::Behind { byte, .. }] = report.damage[..] else {
        panic!("{:?}", report.damage);
    };
    assert_eq!((report.keys, byte), (1, report.whole_to));
    // Truncating the file as the message suggests repairs it.
    let said = report.damage[0].to_string();
    assert!(said.contains(&format!("--size {byte}")), "{said}");
    std::fs::write(file, &damaged[..byte as usize]).unwrap();
    assert!(verify(&folder).unwrap().is_whole());
    // Destroy the snapshot, and then the member list.
    std::fs::write(file, &whole[..40]).unwrap();
    let error = verify(&folder).unwrap_err();
    assert!(
        matches!(error, VerifyError::Damaged(FileDamage::Unreadable { .. })),
        "{error}"
    );
    std::fs::write(file, &whole).unwrap();
    std::fs::write(folder.join("members"), "?").unwrap();
    let report = verify(&folder).unwrap();
    assert!(
        matches!(report.damage[..], [FileDamage::Members { .. }]),
        "{:?}",
        report.damage
    );
    std::fs::remove_file(file).unwrap();
    let error = verify(&folder).unwrap_err();
    assert!(matches!(error, VerifyError::NoStore { .. }), "{error}");
}

#[tokio::test]
async fn backup_restores_under_another_node_name() {
    let (place, all) = (tempfile::tempdir().unwrap(), [free()]);
    let (backup, folder) = (place.path().join("monday"), place.path().join("b"));
    let node = start("a", all[0], &all, place.path()).await;
    node.store.update(&HITS, |hits| hits.add(3)).unwrap();
    for n in 0..2 {
        let key = TEXTS.key(n);
        node.store.update(&key, |text| text.set("x")).unwrap();
    }
    node.store.delete(&TEXTS.key(0)).unwrap();
    soon(node.store.backup(&backup)).await.unwrap();
    node.dd.stop().await.unwrap();
    drop(node);

    restore(&backup, &folder, &id("b")).unwrap();
    let report = verify(&folder).unwrap();
    assert_eq!((report.node, report.keys), (id("b"), 2));
    assert!(
        report.members.is_empty(),
        "the restored node has no member list"
    );
    let at = free();
    let b = start("b", at, &[at], place.path()).await;
    assert_eq!(b.store.update(&HITS, |hits| hits.add(1)), Ok(()));
    assert_eq!(b.store.read(&HITS, |hits| hits.value()), Ok(4));
    assert_eq!(b.store.keys_of(&TEXTS, None, 9).unwrap(), [TEXTS.key(1)]);
    b.dd.stop().await.unwrap();
    drop(b);

    // A restore never overwrites data, and leaves nothing behind in a directory with unrelated
    // files.
    for taken in [&folder, &backup] {
        let error = restore(&backup, taken, &id("c")).unwrap_err();
        assert!(
            matches!(error, RestoreError::Folder(FolderError::NotEmpty { .. })),
            "{error}"
        );
    }
    let others = place.path().join("others");
    std::fs::create_dir(&others).unwrap();
    std::fs::write(others.join("letter"), "").unwrap();
    restore(&backup, &others, &id("c")).unwrap_err();
    assert_eq!(contents(&others).len(), 1);
    // A damaged backup is rejected.
    let file = verify(&backup).unwrap().file;
    std::fs::write(&file, &std::fs::read(&file).unwrap()[..40]).unwrap();
    let error = restore(&backup, place.path().join("c"), &id("c")).unwrap_err();
    assert!(
        matches!(error, RestoreError::Backup(VerifyError::Damaged(_))),
        "{error}"
    );
}

#[tokio::test]
async fn keys_are_restored_from_a_backup_into_a_running_cluster() {
    let (place, all) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let backup = place.path().join("monday");
    let (a, b) = tokio::join!(
        start("a", all[0], &all, place.path()),
        start("b", all[1], &all, place.path())
    );
    a.store.update(&HITS, |hits| hits.add(3)).unwrap();
    // More keys than fit in one write batch.
    for n in 0..250 {
        let key = TEXTS.key(n);
        a.store.update(&key, |text| text.set("monday")).unwrap();
    }
    let hour = SystemTime::now() + Duration::from_secs(3600);
    a.store.expire_at(&TEXTS.key(1), Some(hour)).unwrap();
    soon(a.store.backup(&backup)).await.unwrap();

    let text = |node: &Node, n: u32| {
        let read = node.store.read(&TEXTS.key(n), |text| text.get());
        read.unwrap().unwrap()
    };
    for n in 0..250 {
        if n != 7 {
            a.store.delete(&TEXTS.key(n)).unwrap();
        }
    }
    a.store.update(&TEXTS.key(2), |text| text.set("x")).unwrap();
    let new = TEXTS.key(1000);
    a.store.update(&new, |text| text.set("new")).unwrap();
    a.store.update(&HITS, |hits| hits.add(1)).unwrap();
    until_real(|| agree(&[&a, &b])).await;

    let differ = b.store.keys_to_restore(&backup, "text/").unwrap();
    assert_eq!(differ.len(), 249);
    assert_eq!(text(&b, 3), None, "a dry run changes nothing");
    assert_eq!(b.store.restore_keys(&backup, "text/").unwrap(), differ);
    until_real(|| agree(&[&a, &b])).await;
    for node in [&a, &b] {
        assert!((0..250).all(|n| text(node, n).as_deref() == Some("monday")));
        assert_eq!(text(node, 1000).as_deref(), Some("new"));
        assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(4));
        assert!(node.store.deadline(&TEXTS.key(1)).unwrap().is_some());
        assert_eq!(node.store.deadline(&TEXTS.key(2)), Ok(None));
    }
    assert!(b.store.restore_keys(&backup, "text/").unwrap().is_empty());
    let error = b.store.restore_keys(place.path(), "").unwrap_err();
    assert!(matches!(error, RestoreKeysError::Backup(_)), "{error}");
}

/// Checks that data is not duplicated if each node restores the same backup before it has received
/// the other nodes' restored keys.
#[tokio::test]
async fn concurrent_restores_of_one_backup_do_not_duplicate_data() {
    const STOCK: Key<CountedRegister<u64>> = Key::new("stock");
    const VIEWS: Key<PnCounterMap<String>> = Key::new("views");
    const SONGS: Key<List<String>> = Key::new("songs");
    let place = tempfile::tempdir().unwrap();
    let backup = place.path().join("monday");
    let nodes = mesh(&MemoryNetwork::new(), ["a", "b", "c"]).await;
    let [a, b, c] = &nodes;
    let agreed = || until_real(|| agree(&[a, b, c]));
    for node in &nodes {
        soon(node.store.ready()).await.unwrap();
        node.store.update(&HITS, |hits| hits.add(3)).unwrap();
    }
    a.store.update(&STOCK, |stock| stock.set(&5)).unwrap();
    a.store.update(&STOCK, |stock| stock.add(3)).unwrap();
    a.store
        .update(&VIEWS, |views| views.entry("home").add(7))
        .unwrap();
    a.store
        .update(&SONGS, |songs| songs.push_back("one"))
        .unwrap();
    agreed().await;
    soon(a.store.backup(&backup)).await.unwrap();
    let read = |node: &Node| {
        let stock = node
            .store
            .read(&STOCK, |stock| (stock.get().unwrap(), stock.added()));
        let views = node
            .store
            .read(&VIEWS, |views| views.get("home").map(|home| home.value()));
        let hits = node.store.read(&HITS, |hits| hits.value()).unwrap();
        let songs = node.store.read(&SONGS, |songs| songs.len()).unwrap();
        (hits, stock.unwrap(), views.unwrap(), songs)
    };
    let former = (9, (Some(5), 3), Some(7), 1);
    for round in 0..2 {
        b.store.delete(&HITS).unwrap();
        b.store.update(&STOCK, |stock| stock.add(1)).unwrap();
        b.store
            .update(&VIEWS, |views| views.entry("home").add(1))
            .unwrap();
        b.store.delete(&SONGS).unwrap();
        agreed().await;
        for node in &nodes {
            assert_eq!(node.store.restore_keys(&backup, "").unwrap().len(), 4);
            assert_eq!(read(node), former);
        }
        agreed().await;
        nodes
            .iter()
            .for_each(|node| assert_eq!(read(node), former, "round {round}"));
        assert!(c.store.keys_to_restore(&backup, "").unwrap().is_empty());
    }
    // Concurrent increments add up. Setting a value replaces the old value and all increments to
    // it.
    b.store.update(&STOCK, |stock| stock.add(1)).unwrap();
    b.store.delete(&HITS).unwrap();
    agreed().await;
    assert_eq!(
        a.store.restore_keys(&backup, "").unwrap(),
        ["hits", "stock"]
    );
    c.store.update(&HITS, |hits| hits.add(1)).unwrap();
    c.store.update(&STOCK, |stock| stock.set(&8)).unwrap();
    agreed().await;
    assert_eq!(read(b), (10, (Some(8), 0), Some(7), 1));
}

/// Checks that a node refuses to restore keys before it has caught up. It would write everything it
/// is missing, duplicating the data on the other nodes.
#[tokio::test]
async fn restore_is_refused_before_catch_up() {
    let node = Node::in_memory(&MemoryNetwork::new(), "a", &["a", "b"]).await;
    let (store, then) = (&node.store, SystemTime::now());
    for error in [
        store.restore_keys("/backup", "").unwrap_err(),
        store.keys_to_restore("/backup", "").unwrap_err(),
        store.restore_key("/backup", "hits").unwrap_err(),
        store.revert(&id("b"), then).unwrap_err(),
    ] {
        assert!(matches!(error, RestoreKeysError::NotCaughtUp), "{error}");
    }
}

#[tokio::test]
async fn backup_restores_under_another_cluster_name() {
    let place = tempfile::tempdir().unwrap();
    let [backup, folder] = ["monday", "b"].map(|name| place.path().join(name));
    let node = Node::alone().await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    soon(node.store.backup(&backup)).await.unwrap();
    let staging = "staging".parse().unwrap();
    restore_for_cluster(&backup, &folder, &staging, &id("b")).unwrap();
    let report = verify(&folder).unwrap();
    assert!(report.is_whole() && report.keys == 1);
    assert_eq!((report.cluster, report.node), (staging, id("b")));
}

/// Simulates an operator who moves the data directory, or only its store file, to a larger disk and
/// leaves a symlink in its place.
#[cfg(unix)]
#[tokio::test]
async fn only_the_whole_data_directory_may_be_a_symlink() {
    use std::os::unix::fs::symlink;
    let (place, at) = (tempfile::tempdir().unwrap(), free());
    let (folder, moved) = (place.path().join("a"), place.path().join("moved"));
    let node = start("a", at, &[at], place.path()).await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    node.dd.stop().await.unwrap();
    drop(node);

    std::fs::rename(&folder, &moved).unwrap();
    symlink(&moved, &folder).unwrap();
    assert_eq!(verify(&folder).unwrap().keys, 1);
    let node = start("a", at, &[at], place.path()).await;
    assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(1));
    node.dd.stop().await.unwrap();
    drop(node);

    let join = async || {
        let error = Cluster::join_or_bootstrap(config("a", at, &[at], place.path())).await;
        match error {
            Err(JoinError::Folder(error)) => error,
            other => panic!("{other:?}"),
        }
    };
    let (file, away) = (moved.join("00000001.dd"), place.path().join("large.dd"));
    std::fs::rename(&file, &away).unwrap();
    symlink(&away, &file).unwrap();
    // The error is the same whether the symlink is valid or dangling.
    for _ in 0..2 {
        let said = join().await.to_string();
        assert!(said.contains("move the whole data directory"), "{said}");
        let error = verify(&folder).unwrap_err();
        assert_eq!(error.to_string(), said);
        let error = restore(&folder, place.path().join("b"), &id("b")).unwrap_err();
        assert_eq!(error.to_string(), said);
        if away.exists() {
            assert_eq!(
                verify(&away).unwrap().keys,
                1,
                "a file that is named is read"
            );
            std::fs::remove_file(&away).unwrap();
        }
    }
    std::fs::remove_dir_all(&moved).unwrap();
    let error = join().await;
    assert!(matches!(error, FolderError::Dangling { .. }), "{error}");
    let error = restore(&away, &folder, &id("a")).unwrap_err();
    assert!(
        matches!(error, RestoreError::Folder(FolderError::Dangling { .. })),
        "{error}"
    );
}

#[tokio::test]
async fn new_file_system_counts_as_an_empty_directory() {
    let place = tempfile::tempdir().unwrap();
    let (backup, data) = (place.path().join("backup"), place.path().join("data"));
    for volume in [&backup, &data] {
        std::fs::create_dir_all(volume.join("lost+found")).unwrap();
    }
    let node = Node::alone().await;
    node.store.update(&HITS, |hits| hits.add(1)).unwrap();
    soon(node.store.backup(&backup)).await.unwrap();
    restore(&backup, &data, &id("a")).unwrap();
    assert_eq!(verify(&data).unwrap().keys, 1);
}

/// Uses a runtime with a single blocking thread, which the store must share with file I/O and
/// address lookups.
#[test]
fn runtime_shutdown_flushes_and_unlocks_the_data_directory() {
    let (place, at, dd) = (tempfile::tempdir().unwrap(), free(), DistributedData::new());
    for n in 1..=3 {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime
            .enable_all()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        runtime.block_on(async {
            let cluster = Cluster::join_or_bootstrap(config("a", at, &[at], place.path()));
            let cluster = soon(cluster).await.unwrap();
            let store = soon(dd.start(&cluster, StoreConfig::local())).await;
            let store = store.unwrap();
            store.update(&HITS, |hits| hits.add(1)).unwrap();
            assert_eq!(store.read(&HITS, |hits| hits.value()), Ok(n));
            let other_work = tokio::task::spawn_blocking(|| "done");
            assert_eq!(soon(other_work).await.unwrap(), "done");
        });
    }
}

#[tokio::test]
async fn second_data_directory_is_refused() {
    let place = tempfile::tempdir().unwrap();
    let transport = MemoryNetwork::new().transport(id("a"));
    let cluster = cluster_over(Box::new(transport), "a", &["a"]);
    let cluster = cluster.data(place.path().join("a")).unwrap();
    let error = cluster.data(place.path().join("b")).unwrap_err();
    assert!(
        error.to_string().contains("call `data` only once"),
        "{error}"
    );
}
