//! A copy only syncs with its own document, and with those that have adopted that.

use dd_documents::DEFAULT_MAX_SIZE;
use dd_store::Key;

use super::*;

/// Syncs `device` with the document `name`, always under the same device name.
fn sync_with(
    device: &mut Causal<Notes>,
    node: &Documents<Notes>,
    name: &str,
) -> Result<(), DocumentError> {
    for _ in 0..MAX_REQUESTS {
        let message = device.sync_message("server");
        let response = node.sync(name, "tablet", &message).wait()?;
        device.receive("server", &response).unwrap();
        if !device.needs_sync("server") {
            return Ok(());
        }
    }
    panic!("the device is still not in sync");
}

/// Returns a device that has stored the note `key` in the document `name`.
fn owner(node: &Documents<Notes>, name: &str, key: u32) -> Causal<Notes> {
    let mut device = device(key.into());
    write(&mut device, key, "private");
    sync_with(&mut device, node, name).unwrap();
    device
}

fn keys_of(node: &Documents<Notes>, name: &str) -> Vec<u32> {
    node.get(name).unwrap().view().keys().collect()
}

const REFUSED: Result<(), DocumentError> = Err(DocumentError::OtherDocument);

#[tokio::test(start_paused = true)]
async fn a_copy_under_a_wrong_name_neither_gives_nor_gets_data() {
    let cluster = three_nodes().await;
    let nodes = open_all::<Notes>(&cluster);
    let (mut ann, mut bob) = (owner(&nodes[0], "ann", 1), owner(&nodes[1], "bob", 2));
    cluster.converged().await;
    let other_prefix = Documents::<Notes>::new(&cluster.store("a"), "other/", CACHE_SIZE);
    assert_eq!(sync_with(&mut ann, &other_prefix, "ann"), REFUSED);
    for node in &nodes {
        for name in ["bob", "unused"] {
            assert_eq!(sync_with(&mut ann, node, name), REFUSED);
        }
        let mut viewer = ann.fork(ReplicaId::new(9, 9)).unwrap();
        let message = viewer.sync_message("server");
        let viewed = node.sync_read_only("bob", "screen", &message).wait();
        assert_eq!(viewed.map(drop), REFUSED);

        sync_with(&mut ann, node, "ann").unwrap();
        sync_with(&mut bob, node, "bob").unwrap();
        assert!(ann.view().keys().eq([1]) && bob.view().keys().eq([2]));
        assert!(keys_of(node, "unused").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_request_gets_no_data_for_the_context_of_a_refused_one() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    let (mut ann, _) = (owner(&node, "ann", 1), owner(&node, "bob", 2));
    write(&mut ann, 3, "more");
    let late = ann.sync_message("server");
    write(&mut ann, 4, "more");
    assert_eq!(sync_with(&mut ann, &node, "bob"), REFUSED);
    assert_eq!(node.sync("bob", "tablet", &late).wait().map(drop), REFUSED);
}

#[tokio::test(start_paused = true)]
async fn devices_follow_a_document_to_a_name_that_has_adopted_it() {
    let cluster = three_nodes().await;
    let [a, b, c] = open_all::<Notes>(&cluster);
    let (mut phone, mut laptop) = (owner(&a, "old", 1), owner(&a, "old", 2));
    a.update("old", |notes| notes.insert(&3, "from the service"))
        .unwrap();
    a.adopt("new", "doc/old").unwrap();
    cluster.converged().await;
    let mut viewer = laptop.fork(ReplicaId::new(9, 9)).unwrap();
    b.merge("new", &laptop.save()).wait().unwrap();
    for _ in 0..3 {
        let message = viewer.sync_message("server");
        let viewed = b.sync_read_only("new", "screen", &message).wait().unwrap();
        viewer.receive("server", &viewed.message).unwrap();
    }
    assert!(!viewer.needs_sync("server"));
    sync_with(&mut phone, &b, "new").unwrap();
    a.merge("new", &a.save("old").unwrap()).wait().unwrap();
    a.delete("old").unwrap();
    a.compact("new").unwrap();
    cluster.converged().await;
    sync_with(&mut laptop, &c, "new").unwrap();
    assert!(laptop.view().keys().eq([1, 2, 3]));

    // An adoption only applies to the document that made it.
    let mut stranger = owner(&a, "stranger", 4);
    assert_eq!(sync_with(&mut stranger, &a, "new"), REFUSED);
    a.merge("copy", &a.save("new").unwrap()).wait().unwrap();
    assert_eq!(sync_with(&mut phone, &a, "copy"), REFUSED);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_or_has_lost_the_document_accepts_its_devices() {
    let mut cluster = three_nodes().await;
    let [a, _, c] = open_all::<Notes>(&cluster);
    cluster.isolate("c");
    let template = owner(&a, "template", 1);
    a.merge("ann", &template.save()).wait().unwrap();
    let mut ann = owner(&a, "ann", 2);
    sync_with(&mut ann, &c, "ann").unwrap();
    assert_eq!(keys_of(&c, "ann"), [1, 2]);

    cluster
        .store("a")
        .delete(&Key::<()>::new("doc/ann"))
        .unwrap();
    write(&mut ann, 3, "later");
    sync_with(&mut ann, &a, "ann").unwrap();
    assert_eq!(keys_of(&a, "ann"), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_template_and_its_devices_stay_apart() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    let mut author = owner(&node, "template", 1);
    // Tombstones must not keep the mark alive.
    write(&mut author, 1, "changed");
    write(&mut author, 9, "removed");
    author.update(|notes| notes.clear()).unwrap();
    write(&mut author, 1, "again");
    sync_with(&mut author, &node, "template").unwrap();
    let export = node.save("template").unwrap();
    for (name, saved) in [("from export", &export), ("from file", &author.save())] {
        node.merge(name, saved).wait().unwrap();
        let mut user = owner(&node, name, 2);
        assert_eq!(sync_with(&mut author, &node, name), REFUSED);
        assert_eq!(sync_with(&mut user, &node, "template"), REFUSED);
    }
    sync_with(&mut author, &node, "template").unwrap();
    assert!(author.view().keys().eq([1]));

    // A device may import an export, before its first sync or after it.
    let mut new = Causal::load(&export, ReplicaId::new(7, 1)).unwrap();
    sync_with(&mut new, &node, "new").unwrap();
    let mut ann = owner(&node, "ann", 3);
    ann.merge_encoded(&export).unwrap();
    sync_with(&mut ann, &node, "ann").unwrap();
    assert_eq!(keys_of(&node, "ann"), [1, 3]);
    assert_eq!(sync_with(&mut ann, &node, "template"), REFUSED);
}

#[tokio::test(start_paused = true)]
async fn a_poll_marks_a_device_without_a_write() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let node = open::<Notes>(&store);
    let mut screen = device(1);
    sync_with(&mut screen, &node, "unused").unwrap();
    put(&node, 1, "text");
    let before = store.token().unwrap();
    sync_with(&mut screen, &node, NAME).unwrap();
    assert_eq!(store.token().unwrap(), before);
    assert_eq!(sync_with(&mut screen, &node, "unused"), REFUSED);

    // The ID is part of the files of devices.
    let ids = Vec::from_iter(screen.context().iter().map(|(id, _)| id.to_string()));
    assert!(
        ids.contains(&"646f632d6d61726b.328058a94f8a8f52".to_owned()),
        "{ids:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn neither_an_export_nor_a_new_device_gets_removed_keys() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<LwwMap<String, u8>>(&cluster.store("a"));
    for key in ["SECRET", "kept"] {
        node.update(NAME, |map| map.insert(key, &1)).unwrap();
    }
    node.update(NAME, |map| map.remove("SECRET")).unwrap();
    let mut newcomer = device(1);
    sync(&mut newcomer, &node).unwrap();
    for bytes in [node.save(NAME).unwrap(), newcomer.save()] {
        assert!(!bytes.windows(6).any(|it| it == b"SECRET"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_document_has_a_size_limit_by_default() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    assert_eq!(node.max_request_size(), 2 * DEFAULT_MAX_SIZE);
    let mut importer = device(1);
    write(&mut importer, 1, &"x".repeat(16 << 20));
    let refused = sync(&mut importer, &node);
    assert!(matches!(refused, Err(DocumentError::TooLarge { max, .. }) if max == 16 << 20));
}
