//! Clearing the registers of a record through partitions, crashes and long absences.

use dd_fault_test::{Scenario, Script};
use dd_store::Key;
use dd_store::types::{LwwRegister, MvRegister, PnCounter, record};

record! {
    struct Profile: "profile", ProfileView, ProfileEdit {
        bio: LwwRegister<String>,
        drafts: MvRegister<String>,
        visits: PnCounter,
    }
}

const ANN: Key<Profile> = Key::new("profile/ann");
/// A register that is a whole key.
const BANNER: Key<LwwRegister<String>> = Key::new("banner");

/// Sets all registers on `node` to `text`, or clears them.
async fn write(cluster: &Script, node: usize, text: Option<&str>) {
    let written = cluster.with_store(node, async |store| match text {
        Some(text) => {
            store.update(&ANN, |ann| ann.bio().set(text))?;
            store.update(&ANN, |ann| ann.drafts().set(text))?;
            store.update(&BANNER, |banner| banner.set(text))
        }
        None => {
            store.update(&ANN, |ann| {
                assert!(ann.bio().clear() && ann.drafts().clear())
            })?;
            store.update(&BANNER, |banner| assert!(banner.clear()))
        }
    });
    written.await.expect("the write is accepted");
}

/// Heals the network, and checks that all nodes have `text` and the original visits.
async fn expect(cluster: &mut Script, text: Option<&str>) {
    cluster.heal();
    cluster.settle().await;
    let text = text.map(str::to_owned);
    for node in 0..3 {
        let check = cluster.with_store(node, async |store| {
            assert_eq!(store.get(&BANNER)?.exists(), text.is_some(), "n{node}");
            assert_eq!(store.value(&BANNER)?, text, "n{node}");
            store.read(&ANN, |ann| {
                assert_eq!(ann.bio().get(), Ok(text.clone()), "n{node}");
                assert_eq!(ann.drafts().values(), Ok(Vec::from_iter(text.clone())));
                assert_eq!(ann.visits().value(), 10, "n{node}");
            })
        });
        check.await.expect("the store is running");
    }
}

#[test]
fn a_clear_removes_the_values_that_it_saw_and_nothing_else() {
    Scenario::new(3).run(async |cluster| {
        let (short, long) = ("s".repeat(100), "l".repeat(4000));
        let visit = cluster.with_store(0, async |store| {
            store.update(&ANN, |ann| ann.visits().add(10))
        });
        visit.await.expect("the write is accepted");
        write(cluster, 0, Some(&short)).await;
        expect(cluster, Some(&short)).await;

        // All nodes clear concurrently.
        cluster.isolate(&[0]);
        cluster.cut(1, 2);
        for node in 0..3 {
            write(cluster, node, None).await;
        }
        expect(cluster, None).await;

        // A clear is later than a write that it has not seen.
        write(cluster, 1, Some(&short)).await;
        expect(cluster, Some(&short)).await;
        cluster.isolate(&[2]);
        write(cluster, 2, Some(&long)).await;
        cluster.wait(12).await;
        write(cluster, 0, None).await;
        expect(cluster, Some(&long)).await;

        // The writer is down with the value on its disk, and the clear only survives on disks.
        cluster.crash(2);
        write(cluster, 1, None).await;
        cluster.wait(30).await;
        (0..2).for_each(|node| cluster.crash(node));
        (0..3).for_each(|node| cluster.start(node));
        expect(cluster, None).await;
    });
}
