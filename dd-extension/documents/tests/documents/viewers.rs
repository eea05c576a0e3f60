//! Devices that are answered with `sync_read_only`.

use super::*;

/// The cost and the outcome of a poll.
struct Poll {
    bytes: usize,
    has_ignored_edits: bool,
}

/// Polls `nodes` in turn, until `viewer` is in sync or its edits are ignored.
fn poll<'a>(
    viewer: &mut Causal<Notes>,
    nodes: impl IntoIterator<Item = &'a Documents<Notes>, IntoIter: Clone>,
) -> Poll {
    let mut bytes = 0;
    for node in nodes.into_iter().cycle().take(MAX_REQUESTS) {
        let request = viewer.sync_message("server");
        let response = node
            .sync_read_only(NAME, "viewer", &request)
            .wait()
            .unwrap();
        viewer.receive("server", &response.message).unwrap();
        bytes += request.len() + response.message.len();
        let has_ignored_edits = response.has_ignored_edits;
        if has_ignored_edits || !viewer.needs_sync("server") {
            return Poll {
                bytes,
                has_ignored_edits,
            };
        }
    }
    panic!("the poll does not end");
}

/// Checks that `viewer` gets new notes from the node `name`, whose records its polls don't change.
#[track_caller]
fn assert_receives_but_is_ignored(cluster: &Cluster, name: &str, viewer: &mut Causal<Notes>) {
    let store = cluster.store(name);
    let node = open::<Notes>(&store);
    for key in 1000..1005 {
        put(&node, key, "later");
        let before = raw::all(&store);
        assert!(poll(viewer, [&node]).has_ignored_edits);
        assert!(viewer.view().contains_key(&key) && viewer.needs_sync("server"));
        assert_eq!(raw::all(&store), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_viewer_of_a_large_document_only_fetches_the_changes() {
    let cluster = three_nodes().await;
    let (nodes, mut viewer) = (open_all::<Notes>(&cluster), device(1));
    put(&nodes[0], 0, &"x".repeat(5_000_000));
    cluster.converged().await;
    assert!(poll(&mut viewer, &nodes).bytes > 5_000_000);
    for key in 1..20 {
        put(&nodes[key as usize % 3], key, "new");
        cluster.converged().await;
        let poll = poll(&mut viewer, nodes.iter().cycle().skip(key as usize / 2));
        assert!(poll.bytes < 1000, "{} bytes", poll.bytes);
        assert!(!poll.has_ignored_edits && viewer.view().contains_key(&key));
    }
}

#[tokio::test(start_paused = true)]
async fn a_viewer_can_carry_edits_that_a_lagging_node_lacks() {
    let mut cluster = three_nodes().await;
    let (nodes, mut viewer) = (open_all::<Notes>(&cluster), device(1));
    put(&nodes[0], 0, "bread");
    cluster.converged().await;
    cluster.isolate("c");
    put(&nodes[0], 1, "milk");
    poll(&mut viewer, &nodes[..1]);
    assert_receives_but_is_ignored(&cluster, "c", &mut viewer);

    cluster.heal();
    cluster.converged().await;
    assert!(!poll(&mut viewer, &nodes[2..]).has_ignored_edits);
}

#[tokio::test(start_paused = true)]
async fn a_viewer_does_not_undo_a_restore() {
    let cluster = one_node(StoreConfig::default()).await;
    let store = cluster.store("a");
    let (node, mut viewer) = (open::<Notes>(&store), device(1));
    put(&node, 0, "bread");
    put(&node, 1, "milk");
    poll(&mut viewer, [&node]);
    raw::take(&store, raw::names(&store, raw::CHANGES)[0]);
    assert_receives_but_is_ignored(&cluster, "a", &mut viewer);
    assert!(!keys(&node).contains(&1));
}

#[tokio::test(start_paused = true)]
async fn the_edits_of_a_viewer_are_ignored_as_changes_and_as_a_whole_value() {
    // A large message is not repeated until it has been acknowledged.
    for (len, sends_whole) in [(10, false), (10_000, false), (10, true)] {
        let cluster = one_node(StoreConfig::default()).await;
        let (node, mut viewer) = (open::<Notes>(&cluster.store("a")), device(1));
        put(&node, 0, "bread");
        poll(&mut viewer, [&node]);
        write(&mut viewer, 1, &"x".repeat(len));
        viewer.update(|notes| notes.remove(&0)).unwrap();
        if sends_whole {
            assert!(viewer.forget([]) > 0);
        }
        assert_receives_but_is_ignored(&cluster, "a", &mut viewer);
        assert_eq!(keys(&node)[..2], [0, 1000]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_refused_for_its_size_can_be_answered() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a")).with_max_size(10_000);
    // The paths of the larger edit alone exceed the allowance, so it is not even merged.
    for (id, notes) in [(1, 500), (2, 10_000)] {
        let mut phone = device(id);
        sync(&mut phone, &node).unwrap();
        (0..notes).for_each(|key| write(&mut phone, 100 + key, ""));
        for key in 0..3 {
            put(&node, 10 * id as u32 + key, "later");
            let request = phone.sync_message("server");
            let refused = node
                .sync(NAME, &phone.replica().to_string(), &request)
                .wait();
            assert!(matches!(refused, Err(DocumentError::TooLarge { .. })));
            let response = node
                .sync_read_only(NAME, &phone.replica().to_string(), &request)
                .wait();
            let response = response.unwrap();
            phone.receive("server", &response.message).unwrap();
            assert!(response.has_ignored_edits);
            assert!(phone.view().contains_key(&(10 * id as u32 + key)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_viewer_gets_errors_and_learns_that_it_has_diverged() {
    let cluster = one_node(StoreConfig::default()).await;
    let node = open::<Notes>(&cluster.store("a"));
    let [mut phone, mut twin] = [device(1), device(1)];
    write(&mut phone, 1, "bread");
    write(&mut twin, 2, "milk");
    sync(&mut phone, &node).unwrap();
    let mut answer = || {
        let response = node
            .sync_read_only(NAME, "twin", &twin.sync_message("server"))
            .wait()?;
        Ok(twin.receive("server", &response.message))
    };
    assert!((0..MAX_REQUESTS).any(|_| answer() == Ok(Err(crdt_core::SyncError::Diverged))));

    let damaged = node.sync_read_only(NAME, "twin", b"not a message").wait();
    assert!(matches!(damaged, Err(DocumentError::Invalid(_))));
    node.delete(NAME).unwrap();
    assert_eq!(answer(), Err(DocumentError::Deleted));
}
