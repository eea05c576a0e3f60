//! Documents on a node that is reset.

use std::collections::VecDeque;
use std::time::Duration;

use dd_extension::documents::{DocumentError, Documents};
use dd_extension::types::PnCounter;
use dd_extension::{StoreConfig, SwimTiming};
use dd_testkit::TestCluster;
use tokio::time::{advance, sleep};

use crate::warnings::Warnings;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_reset_does_not_stop_the_maintenance_of_documents() {
    let timing = SwimTiming {
        remove_after: 30 * SECOND,
        ..SwimTiming::default()
    };
    let cluster = TestCluster::realistic(StoreConfig::default()).membership(timing);
    let mut cluster = cluster.latency(SECOND / 10).start().await;
    cluster.converged().await;
    let store = cluster.store("c");
    let open = || Documents::<PnCounter>::new(&store, "doc/", 1 << 20);
    let documents = open();
    for name in 0..300 {
        documents.update(&name.to_string(), |it| it.add(1)).unwrap();
    }
    cluster.converged().await;
    cluster.isolate("c");
    // A node with a write that stays away beyond its grace period is reset.
    documents.update("lost", |it| it.add(1)).unwrap();
    sleep(20 * SECOND).await;
    cluster.join("d").await;
    sleep(150 * SECOND).await;
    cluster.heal();

    let warnings = Warnings::containing("stopped looking after documents");
    let _logging = tracing::subscriber::set_default(warnings.clone());
    // Each handle begins with a scan, so some are in the middle of one at the reset.
    let mut scanning = VecDeque::new();
    for _ in 0..2000 {
        if documents.get("0").err() == Some(DocumentError::NotReady) {
            break;
        }
        scanning.push_front(open());
        scanning.truncate(8);
        advance(SECOND / 20).await;
    }
    assert_eq!(documents.get("0").err(), Some(DocumentError::NotReady));
    store.ready().await.unwrap();
    assert_eq!(documents.get("0").unwrap().view().value(), 1);
    assert_eq!(*warnings.0.lock().unwrap(), [""; 0]);
}
