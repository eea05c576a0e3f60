//! Stores that run without the rest of their cluster.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Key, ProblemKind, StoreConfig};
use tokio::time::sleep;

use crate::machine::simulate;
use crate::node::{Node, agree, id};

const HITS: Key<PnCounter> = Key::new("hits");
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a configuration with which an incomplete cluster seals after five minutes.
fn impatient() -> StoreConfig {
    let mut config = StoreConfig::default();
    config.timing.away = 5 * MINUTE;
    config
}

#[test]
fn a_single_node_adds_up_its_wait_for_members_over_restarts() {
    simulate(async |machine| {
        let mut seals = Vec::new();
        // The first process has nothing to seal, so its time does not count.
        for _ in 0..4 {
            let node = machine.start_on_disk("a", &["a"], impatient()).await;
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            sleep(5 * MINUTE / 2).await;
            seals.push(node.store.status().unwrap().replica.origins.1);
            node.dd.stop().await.unwrap();
        }
        assert_eq!(seals, [0, 0, 0, 1]);
    });
}

#[test]
fn restarts_add_no_marks() {
    simulate(async |machine| {
        for _ in 0..3 {
            let node = machine
                .start_on_disk("a", &["a"], StoreConfig::default())
                .await;
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            sleep(2 * MINUTE).await;
            // The two stages of the first start's mark.
            assert_eq!(
                node.store.status().unwrap().replica.context.seals().len(),
                2
            );
            stop(node).await;
        }
    });
}

#[test]
fn a_copy_of_a_single_node_waits_again_and_gets_a_mark() {
    simulate(async |machine| {
        let node = machine.start_on_disk("a", &["a"], impatient()).await;
        node.store.update(&HITS, |hits| hits.add(1)).unwrap();
        sleep(6 * MINUTE).await;
        let original = node.store.status().unwrap().replica.context;
        stop(node).await;

        std::fs::write(machine.directory.path().join("a/stamp"), "another inode").unwrap();
        let node = machine.start_on_disk("a", &["a"], impatient()).await;
        sleep(2 * MINUTE).await;
        let copy = node.store.status().unwrap().replica;
        assert_eq!(copy.origins.1, 0);
        assert!(dd_gossip::marks::are_foreign(&original, &copy.context));
    });
}

fn refusals(node: &Node) -> usize {
    let problems = node.store.problems().unwrap();
    problems
        .iter()
        .filter(|problem| problem.kind == ProblemKind::ForeignData)
        .count()
}

#[test]
fn a_listed_node_that_ran_alone_is_not_ready_until_the_others_are_emptied() {
    const ALL: [&str; 3] = ["a", "b", "c"];
    for keeps_directory in [false, true] {
        simulate(async |machine| {
            let a = machine.start("a", &ALL, impatient()).await;
            let b = machine.start("b", &ALL, impatient()).await;
            let c = match keeps_directory {
                true => machine.start_on_disk("c", &ALL, impatient()).await,
                false => machine.start("c", &ALL, impatient()).await,
            };
            for node in [&a, &c] {
                node.store.ready().await.unwrap();
                node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            }
            sleep(MINUTE / 2).await;
            stop(c).await;
            for other in ["a", "b"] {
                machine.network.cut(&id(other), &id("c"));
            }
            for _ in 0..3 {
                let c = machine.start_on_disk("c", &["c"], impatient()).await;
                c.store.update(&HITS, |hits| hits.add(10)).unwrap();
                sleep(4 * MINUTE).await;
                stop(c).await;
            }
            for other in ["a", "b"] {
                machine.network.heal(&id(other), &id("c"));
            }
            let c = machine.start_on_disk("c", &ALL, impatient()).await;
            sleep(MINUTE).await;
            assert_eq!([&a, &b, &c].map(refusals), [1, 1, 2]);
            assert_eq!(
                [&a, &b, &c].map(|it| it.store.is_ready()),
                [true, true, false]
            );
            assert_eq!(b.store.read(&HITS, |hits| hits.value()).unwrap(), 2);

            stop(a).await;
            stop(b).await;
            let a = machine.start("a", &ALL, impatient()).await;
            sleep(MINUTE / 2).await;
            assert!(c.store.is_ready() && agree(&[&a, &c]));
            assert!(a.store.read(&HITS, |hits| hits.value() >= 20).unwrap());
        });
    }
}

async fn stop(node: Node) {
    node.dd.stop().await.unwrap();
}
