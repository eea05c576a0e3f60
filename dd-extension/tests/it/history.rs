//! History retention: restoring keys to an earlier point in time.

use std::time::{Duration, SystemTime};

use dd_extension::types::LwwRegister;
use dd_extension::{Keys, RestoreKeysError, RestoreSource, StoreConfig};
use tokio::time::sleep;

use crate::disk::{free, start_with};
use crate::node::{Node, agree, id, soon, until_real};

const TEXTS: Keys<LwwRegister<String>> = Keys::with_prefix("text/");

fn text(node: &Node, n: u32) -> Option<String> {
    let text = node.store.read(&TEXTS.key(n), |text| text.get());
    text.unwrap().unwrap()
}

fn write(node: &Node, keys: std::ops::Range<u32>, text: &str) {
    for n in keys {
        let written = node.store.update(&TEXTS.key(n), |old| old.set(text));
        written.unwrap();
    }
}

fn names(keys: impl IntoIterator<Item = u32>) -> Vec<String> {
    let names = keys.into_iter().map(|n| TEXTS.key(n).as_str().to_owned());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn history_restores_keys_to_a_time_and_reverts_one_node() {
        let (place, all) = (tempfile::tempdir().unwrap(), [free(), free()]);
        let mut keeps = StoreConfig::local();
        keeps.history = Some(Duration::from_secs(3600));
        let (a, b) = tokio::join!(
            start_with("a", all[0], &all, place.path(), keeps),
            start_with("b", all[1], &all, place.path(), StoreConfig::local())
        );
        write(&a, 0..5, "old");
        write(&b, 5..10, "old");
        until_real(|| agree(&[&a, &b])).await;
        soon(a.store.persisted()).await.unwrap();
        sleep(Duration::from_millis(2)).await;
        let then = SystemTime::now();
        sleep(Duration::from_millis(2)).await;

        // b deletes, overwrites and adds keys. a overwrites one of those keys and one that b did not
        // touch.
        for n in 0..3 {
            b.store.delete(&TEXTS.key(n)).unwrap();
        }
        write(&b, 7..9, "new");
        write(&b, 20..21, "new");
        until_real(|| agree(&[&a, &b])).await;
        soon(a.store.persisted()).await.unwrap();
        write(&a, 8..10, "newer");
        // This write is overwritten before a has persisted it.
        write(&b, 30..31, "new");
        until_real(|| agree(&[&a, &b])).await;
        write(&a, 30..31, "newer");
        until_real(|| agree(&[&a, &b])).await;
        // After tombstone collection, only the history records which node deleted the keys.
        let forgotten = || a.store.status().unwrap().replica.records == 0;
        until_real(forgotten).await;
        soon(a.store.persisted()).await.unwrap();

        let reverted = a.store.keys_to_revert(&id("b"), then).unwrap();
        assert_eq!(reverted.keys, names([0, 1, 2, 7, 20]));
        assert_eq!(reverted.shared, names([8, 30]));
        let of_a = a.store.keys_to_revert(&id("a"), then).unwrap();
        assert_eq!((of_a.keys, of_a.shared), (names([9]), names([8, 30])));
        assert_eq!(text(&a, 0), None, "a dry run changes nothing");
        assert_eq!(a.store.revert(&id("b"), then).unwrap(), reverted);
        until_real(|| agree(&[&a, &b])).await;
        let said = |n| text(&b, n);
        assert!((0..8).all(|n| said(n).as_deref() == Some("old")));
        assert_eq!((said(8), said(20)), (Some("newer".into()), None));

        // Restore the remaining keys by time. This also works after a restart.
        a.dd.stop().await.unwrap();
        drop(a);
        let a = start_with("a", all[0], &all, place.path(), keeps).await;
        soon(a.store.ready()).await.unwrap();
        let back = a
            .store
            .restore_keys(RestoreSource::At(then), "text/")
            .unwrap();
        assert_eq!(back, names([8, 9]));
        assert!((0..10).all(|n| text(&a, n).as_deref() == Some("old")));

        let hour_ago = SystemTime::now() - Duration::from_secs(3600);
        let error = a
            .store
            .restore_keys(RestoreSource::At(hour_ago), "")
            .unwrap_err();
        assert!(
            matches!(error, RestoreKeysError::BeforeHistory { .. }),
            "{error}"
        );
        let error = b.store.revert(&id("a"), then).unwrap_err();
        assert!(matches!(error, RestoreKeysError::NoHistory), "{error}");
    }
}
