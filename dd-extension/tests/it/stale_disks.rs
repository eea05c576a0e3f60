//! Nodes that restart from a copied or garbled data directory.

use std::fs;
use std::path::Path;

use dd_extension::types::LwwRegister;
use dd_extension::{Budgets, Consistency, Durability, Key, StoreConfig};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, agree, cluster_over, id, soon, until};

const ALL: [&str; 3] = ["a", "b", "c"];
const OWNER: Key<LwwRegister<String>> = Key::new("owner");
const TICKETS: Budgets = Budgets::stock("tickets/");

async fn start(network: &MemoryNetwork, name: &str, root: &Path) -> Node {
    let cluster = cluster_over(Box::new(network.transport(id(name))), name, &ALL);
    let mut config = StoreConfig::local();
    config.durability = Durability::Acknowledged;
    Node::start(cluster.data(root.join(name)).unwrap(), config).await
}

async fn start_all(root: &Path) -> [Node; 3] {
    let network = MemoryNetwork::new();
    let start = |name| start(&network, name, root);
    let all: [Node; 3] = tokio::join!(start("a"), start("b"), start("c")).into();
    until(|| all.iter().all(votes)).await;
    all
}

async fn stop_all(all: [Node; 3]) {
    until(|| agree(&all.each_ref())).await;
    for node in all {
        node.dd.stop().await.unwrap();
    }
}

fn votes(node: &Node) -> bool {
    node.store.status().unwrap().replica.votes
}

async fn votes_alone(name: &str, root: &Path) -> bool {
    let node = start(&MemoryNetwork::new(), name, root).await;
    let votes = votes(&node);
    node.dd.stop().await.unwrap();
    votes
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[tokio::test]
async fn an_old_copy_of_the_data_directory_votes_only_after_catching_up() {
    for overwrites_in_place in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        stop_all(start_all(root).await).await;
        copy_files(&root.join("b"), &root.join("copy"));
        let all = start_all(root).await;
        all[0].store.update(&OWNER, |it| it.set("ann")).unwrap();
        let confirmed = all[0].store.confirmed(Consistency::majority());
        soon(confirmed).await.unwrap();
        stop_all(all).await;

        if !overwrites_in_place {
            fs::remove_dir_all(root.join("b")).unwrap();
        }
        copy_files(&root.join("copy"), &root.join("b"));
        assert!(!votes_alone("b", root).await);
        assert!(!votes_alone("b", root).await, "second start");
        let all = start_all(root).await;
        let owner = all[1].store.read(&OWNER, |it| it.get().unwrap());
        assert_eq!(owner, Ok(Some("ann".into())));
        stop_all(all).await;

        // Renaming a directory does not make it a copy.
        fs::rename(root.join("b"), root.join("copy/b")).unwrap();
        assert!(votes_alone("b", &root.join("copy")).await);
    }
}

#[tokio::test]
async fn stocks_stay_counted_after_a_power_failure_garbles_every_last_commit() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let all = start_all(root).await;
    let tickets = all[0].store.budgets(&TICKETS).unwrap();
    soon(tickets.count("gala", async || 500)).await.unwrap();
    until(|| agree(&all.each_ref())).await;
    for node in &all {
        node.store.persisted().await.unwrap();
    }
    all[0].store.update(&OWNER, |it| it.set("garbled")).unwrap();
    until(|| agree(&all.each_ref())).await;
    let mut files = Vec::new();
    for (node, name) in all.iter().zip(ALL) {
        node.store.persisted().await.unwrap();
        let file = dd_extension::verify(root.join(name)).unwrap().file;
        files.push((fs::read(&file).unwrap(), file));
    }
    drop(tickets);
    stop_all(all).await;
    for (mut bytes, file) in files {
        let at = bytes.windows(7).rposition(|it| it == b"garbled").unwrap();
        bytes[at] ^= 1;
        // Truncate the file after the record that follows the garbled commit and marks the file as
        // having all acknowledged writes. That record consists of a length of 1, a checksum and
        // kind 6.
        let is_vote = |it: &[u8]| it[..4] == [1, 0, 0, 0] && it[12] == 6;
        let vote = bytes[at..].windows(13).position(is_vote).unwrap();
        fs::write(file, &bytes[..at + vote + 13]).unwrap();
    }
    let all = start_all(root).await;
    let tickets = all[1].store.budgets(&TICKETS).unwrap();
    soon(tickets.spend("gala", 1)).await.unwrap();
}
