//! The grace period of a removed member across restarts, over real QUIC and files.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dd_extension::{Cluster, StoreConfig};
use tokio::time::{advance, pause, resume};

use crate::disk::{free, start_with};
use crate::node::{Node, id, soon, until_real};

/// Two of these exceed the grace period of a day.
const RUN: Duration = Duration::from_secs(13 * 60 * 60);

async fn start(at: SocketAddr, place: &Path) -> Node {
    start_with("a", at, &[at], place, StoreConfig::local()).await
}

/// Starts a node whose member list says that b was removed, and stops it after one [`RUN`].
async fn first_run(at: SocketAddr, place: &Path) -> Node {
    fs::create_dir(place.join("a")).unwrap();
    let members = format!("members 1\na 1 up {at}\nb 1 removed {}\n", free());
    fs::write(place.join("a/members"), members).unwrap();
    let node = start(at, place).await;
    skip_run().await;
    node.dd.stop().await.unwrap();
    assert!(awaits_b(&node.cluster));
    node
}

async fn skip_run() {
    pause();
    advance(RUN).await;
    resume();
}

fn awaits_b(cluster: &Cluster) -> bool {
    let mut members = cluster.members().into_iter();
    members.any(|member| member.node == id("b") && member.may_return)
}

#[tokio::test]
async fn a_grace_period_continues_from_the_data_directory() {
    let (place, at) = (tempfile::tempdir().unwrap(), free());
    drop(first_run(at, place.path()).await);
    let node = start(at, place.path()).await;
    skip_run().await;
    until_real(|| !awaits_b(&node.cluster)).await;
}

#[tokio::test]
async fn a_grace_period_continues_when_a_store_restarts_in_one_process() {
    let (place, at) = (tempfile::tempdir().unwrap(), free());
    let Node { dd, cluster, .. } = first_run(at, place.path()).await;
    fs::remove_file(place.path().join("a/members.notes")).unwrap();
    let _store = dd.start(&cluster, StoreConfig::local()).await.unwrap();
    skip_run().await;
    until_real(|| !awaits_b(&cluster)).await;
}

#[tokio::test]
async fn unusable_member_notes_only_restart_the_grace_period() {
    let damages: [fn(&Path); 2] = [
        |file| {
            let mut bytes = fs::read(file).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(file, bytes).unwrap();
        },
        |file| {
            fs::remove_file(file).unwrap();
            fs::create_dir(file).unwrap();
        },
    ];
    for damage in damages {
        let (place, at) = (tempfile::tempdir().unwrap(), free());
        drop(first_run(at, place.path()).await);
        damage(&place.path().join("a/members.notes"));
        let node = start(at, place.path()).await;
        skip_run().await;
        soon(node.store.persisted()).await.unwrap();
        node.dd.stop().await.unwrap();
        assert!(awaits_b(&node.cluster));
    }
}
