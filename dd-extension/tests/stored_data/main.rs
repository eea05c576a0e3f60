//! Opens the data directories and backups that earlier versions wrote.
//!
//! Each directory in `fixtures` comes from the commit in its name. It has the data directories of
//! two of three members, a backup, and the answers that this commit gave. Never change a fixture to
//! make a test pass, because users have such files. `writer` creates new ones.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod answers;
mod files;
mod node;
mod questions;
mod redis;
mod values;
mod writer;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dd_extension::disk::{restore, verify};
use dd_gossip::MemberNotes;
use tokio::time::sleep;

use crate::answers::{Answer, Answers};
use crate::files::{copy_dir, paths_in};
use crate::node::{Network, Node, converge, id, run_in_year, until};
use crate::questions::{TICKETS, ask};

/// The year in which the fixtures are opened. Their TTLs end in 2100.
const YEAR_OF_READING: u32 = 2080;
/// The year in which the current version writes its fixture.
const YEAR_OF_WRITING: u32 = 2027;
/// The units that are left of the stock in each fixture.
const TICKETS_LEFT: u64 = 490;
/// How long a node runs before it writes. This exceeds the grace period of a removed member, and
/// the minute after which a bootstrap mark takes effect.
const SETTLING_TIME: Duration = Duration::from_secs(90);

fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored_data/fixtures")
}

/// Starts `a` and `b` on copies of their data directories in `fixture`, and checks the answers.
async fn check_directories(fixture: &Path) {
    let (network, data) = (Network::new(), tempfile::tempdir().unwrap());
    copy_dir(&fixture.join("data"), data.path());
    let [dir_a, dir_b] = ["a", "b"].map(|name| data.path().join(name));
    check_files(&dir_a);
    check_files(&dir_b);
    let answers = Answers::of(fixture);

    // Check each directory alone, so that neither can make up for a loss in the other.
    for (name, dir, peers) in [("a", &dir_a, ["b", "c"]), ("b", &dir_b, ["a", "c"])] {
        let node = network.resume(name, dir, 3).await;
        assert_eq!(node.peers(), peers);
        compare(&node, &answers.stored, "after opening").await;
        node.stop().await;
    }
    let a = network.resume("a", &dir_a, 3).await;
    let b = network.resume("b", &dir_b, 3).await;
    converge(&[&a, &b]).await;
    a.cluster.remove(&id("c")).unwrap();
    check_writes(&a, &answers).await;
    converge(&[&a, &b]).await;
    compare(&b, &answers.after_writes(), "on the other member").await;
    a.stop().await;
    b.stop().await;
    check_restarts(&network, &dir_a, 3, &answers).await;
}

/// Starts a single node on the restored backup of `fixture`, and checks the answers.
async fn check_backup(fixture: &Path) {
    // The first version could only back up to a directory.
    let backups = ["backup.dd", "backup"].map(|name| fixture.join(name));
    let backup = backups.iter().find(|path| path.exists()).unwrap();
    check_files(backup);
    let (network, data) = (Network::new(), tempfile::tempdir().unwrap());
    restore(backup, data.path(), &id("a")).unwrap();
    let answers = Answers::of(fixture);

    let node = network.resume("a", data.path(), 1).await;
    recount_stock(&node, &answers).await;
    compare(&node, &answers.stored, "after restoring").await;
    check_writes(&node, &answers).await;
    node.stop().await;
    check_restarts(&network, data.path(), 1, &answers).await;
}

/// Checks that the data directory or backup at `path` has no damage.
fn check_files(path: &Path) {
    assert_eq!(verify(path).unwrap().damage, []);
    // A node starts without notes that it can't read, so no answer would show their loss.
    let notes = path.join("members.notes");
    if notes.exists() {
        let bytes = fs::read(notes).unwrap();
        assert!(MemberNotes::decode(&bytes).is_some());
    }
}

/// Recounts the stock, if the fixture has one. A restored stock is uncounted, because its units may
/// have been sold since the backup.
async fn recount_stock(node: &Node, answers: &Answers) {
    let question = "budget gala";
    if answers.stored.iter().any(|it| it.question == question) {
        node.store.ready().await.unwrap();
        assert_eq!(ask(node, question).await, "None");
        let tickets = node.store.budgets(&TICKETS).unwrap();
        tickets
            .count("gala", || async { TICKETS_LEFT })
            .await
            .unwrap();
    }
}

/// Lets `node` seal old incarnations and collect their tombstones, and then repeats the writes.
async fn check_writes(node: &Node, answers: &Answers) {
    sleep(SETTLING_TIME).await;
    compare(node, &answers.stored, "after settling").await;
    compare(node, &answers.writes, "while writing").await;
    compare(node, &answers.after_writes(), "after the writes").await;
}

/// Restarts `a` on `data`, before and after it has rewritten its file in the current format.
async fn check_restarts(network: &Network, data: &Path, nodes: usize, answers: &Answers) {
    let node = network.resume("a", data, nodes).await;
    compare(&node, &answers.after_writes(), "after a restart").await;
    let old_file = verify(data).unwrap().file;
    node.store.compact().unwrap();
    until(|| !old_file.exists()).await;
    node.stop().await;

    let node = network.resume("a", data, nodes).await;
    compare(&node, &answers.after_writes(), "after a compaction").await;
    node.stop().await;
}

async fn compare(node: &Node, expected: &[Answer], stage: &str) {
    node.store.ready().await.unwrap();
    for Answer { question, text } in expected {
        let actual = ask(node, question).await;
        assert_eq!(&actual, text, "{stage}: {question}");
    }
}

#[test]
fn every_release_has_a_fixture() {
    let fixtures = paths_in(&fixtures_dir());
    let page = include_str!("../../../docs/upgrading.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| ["));
    let releases = rows.filter_map(|row| Some(row.split_once(']')?.0));
    let releases = Vec::from_iter(releases.filter(|name| name.starts_with(char::is_numeric)));
    assert!(releases.contains(&"0.1.0"), "{releases:?}");
    for release in releases {
        let prefix = format!("{release}-");
        let mut names = fixtures.iter().filter_map(|it| it.file_name()?.to_str());
        assert!(
            names.any(|name| name.starts_with(&prefix)),
            "{release} has no fixture: see \"Publishing\" in CONTRIBUTING.md"
        );
    }
}

mod slow {
    use super::*;

    #[test]
    fn old_data_directories_give_their_answers() {
        for fixture in paths_in(&fixtures_dir()) {
            println!("{}", fixture.display());
            run_in_year(YEAR_OF_READING, check_directories(&fixture));
        }
    }

    #[test]
    fn old_backups_give_their_answers() {
        for fixture in paths_in(&fixtures_dir()) {
            println!("{}", fixture.display());
            run_in_year(YEAR_OF_READING, check_backup(&fixture));
        }
    }

    /// If `NEW_FIXTURE` is set, this keeps the fixture under that name.
    #[test]
    fn the_current_version_writes_a_fixture() {
        let fixture = tempfile::tempdir().unwrap();
        run_in_year(YEAR_OF_WRITING, writer::write(fixture.path()));
        run_in_year(YEAR_OF_READING, check_directories(fixture.path()));
        run_in_year(YEAR_OF_READING, check_backup(fixture.path()));
        if let Some(name) = std::env::var_os("NEW_FIXTURE") {
            let kept = fixtures_dir().join(name);
            assert!(!kept.exists(), "{kept:?} exists already");
            copy_dir(fixture.path(), &kept);
        }
    }
}
