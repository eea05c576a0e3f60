//! What the history keeps when the clock is wrong, and which times it covers.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dd_extension::types::LwwRegister;
use dd_extension::{Keys, RestoreSource, StoreConfig};
use tokio::time::sleep;

use crate::disk::{free, start_with};
use crate::node::{Node, agree, id, soon, until_real};

const TEXTS: Keys<LwwRegister<String>> = Keys::with_prefix("text/");
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn keeping(history: Duration) -> StoreConfig {
    let mut config = StoreConfig::local();
    config.history = Some(history);
    config
}

async fn write(node: &Node, text: &str) {
    node.store
        .update(&TEXTS.key(0), |old| old.set(text))
        .unwrap();
    soon(node.store.persisted()).await.unwrap();
}

/// Returns a time that is later than everything before the call, and earlier than everything after.
async fn now() -> SystemTime {
    sleep(Duration::from_millis(2)).await;
    let now = SystemTime::now();
    sleep(Duration::from_millis(2)).await;
    now
}

/// Overwrites a large value until `is_done` returns true. The writes make the store start new data
/// files.
async fn write_until(node: &Node, is_done: impl Fn() -> bool) {
    for _ in 0..200 {
        if is_done() {
            return;
        }
        write(node, &"x".repeat(512 * 1024)).await;
    }
    panic!("the history never reached the expected state");
}

/// Makes all commits look a month old, as they do to a clock that is a month ahead.
fn backdate_commits(history: &Path) {
    let backdate = |line: &str| {
        let (at, length) = line.split_once(' ')?;
        let at = at.parse::<u128>().ok()? - (30 * DAY).as_millis();
        Some(format!("{at} {length}"))
    };
    for entry in fs::read_dir(history).unwrap() {
        let path = entry.unwrap().path();
        if path.extension() == Some("times".as_ref()) {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text
                .lines()
                .map(|line| backdate(line).unwrap_or(line.to_owned()) + "\n");
            fs::write(&path, lines.collect::<String>()).unwrap();
        }
    }
}

#[tokio::test]
async fn a_time_at_which_the_node_was_down_is_refused() {
    let (place, all) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let start_a = || start_with("a", all[0], &all, place.path(), keeping(DAY));
    let start_b = start_with("b", all[1], &all, place.path(), StoreConfig::local());
    let (a, b) = tokio::join!(start_a(), start_b);
    soon(a.store.ready()).await.unwrap();
    write(&a, "old").await;
    let before = now().await;
    a.dd.stop().await.unwrap();
    drop(a);

    write(&b, "new").await;
    let down = now().await;
    let a = start_a().await;
    until_real(|| agree(&[&a, &b])).await;
    soon(a.store.ready()).await.unwrap();
    soon(a.store.persisted()).await.unwrap();
    let after = now().await;
    write(&a, "newest").await;

    let text = || {
        a.store
            .read(&TEXTS.key(0), |text| text.get())
            .unwrap()
            .unwrap()
    };
    for uncovered in [down, after + DAY] {
        let restored = a
            .store
            .restore_keys(RestoreSource::At(uncovered), "")
            .unwrap_err();
        let reverted = a.store.revert(&id("b"), uncovered).unwrap_err();
        for error in [restored, reverted] {
            assert!(error.to_string().contains("does not cover"), "{error}");
        }
    }
    assert_eq!(text().as_deref(), Some("newest"));
    for (at, expected) in [(before, "old"), (after, "new")] {
        a.store.restore_keys(RestoreSource::At(at), "").unwrap();
        assert_eq!(text().as_deref(), Some(expected));
    }
}

#[tokio::test]
async fn a_history_without_an_uptime_file_stays_usable() {
    let (place, all) = (tempfile::tempdir().unwrap(), [free()]);
    let start = || start_with("a", all[0], &all, place.path(), keeping(DAY));
    let a = start().await;
    write(&a, "old").await;
    let then = now().await;
    write(&a, "new").await;
    a.dd.stop().await.unwrap();
    drop(a);
    fs::remove_file(place.path().join("a/history/uptime")).unwrap();

    let a = start().await;
    soon(a.store.ready()).await.unwrap();
    assert!(
        a.store
            .restore_key(RestoreSource::At(then), "text/0")
            .unwrap()
    );
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn history_is_pruned_by_running_time_and_not_by_a_clock_that_is_ahead() {
        let (place, all) = (tempfile::tempdir().unwrap(), [free()]);
        let history = place.path().join("a/history");
        let start = |keep| start_with("a", all[0], &all, place.path(), keeping(keep));
        let is_kept = |number: u32| history.join(format!("{number:08}.dd")).exists();
        let a = start(7 * DAY).await;
        write_until(&a, || is_kept(2)).await;
        a.dd.stop().await.unwrap();
        drop(a);

        backdate_commits(&history);
        let a = start(7 * DAY).await;
        write_until(&a, || is_kept(3)).await;
        a.dd.stop().await.unwrap();
        drop(a);
        assert!(is_kept(1));

        let a = start(Duration::from_millis(1)).await;
        write_until(&a, || !is_kept(1)).await;
        a.dd.stop().await.unwrap();
    }
}
