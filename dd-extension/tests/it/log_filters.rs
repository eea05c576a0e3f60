//! A `tracing` filter that reads the store, as one with a replicated log level does.

use std::sync::{Arc, Mutex, OnceLock};

use dd_extension::types::{LwwRegister, PnCounter};
use dd_extension::{Key, Store, StoreConfig, StoreError};
use dd_testkit::TestCluster;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::layer::SubscriberExt;

use crate::warnings::Warnings;

const LEVEL: Key<LwwRegister<String>> = Key::new("log-level");
const HITS: Key<PnCounter> = Key::new("hits");

#[tokio::test(start_paused = true)]
async fn a_filter_may_read_the_store_for_events_of_every_level() {
    let _second_subscriber = Warnings::containing("");
    let (store, answers) = (
        Arc::new(OnceLock::<Store>::new()),
        Arc::new(Mutex::new(Vec::new())),
    );
    let filter = dynamic_filter_fn({
        let (store, answers) = (Arc::clone(&store), Arc::clone(&answers));
        move |_, _| {
            let answer = store.get().map(|store| store.value(&LEVEL));
            answers.lock().unwrap().extend(answer);
            true
        }
    });
    let _default = tracing::subscriber::set_default(tracing_subscriber::registry().with(filter));
    let mut cluster = TestCluster::realistic(StoreConfig::default()).start().await;
    cluster.converged().await;
    let a = store.get_or_init(|| cluster.store("a"));
    a.update(&LEVEL, |level| level.set("trace")).unwrap();
    assert_eq!(a.read(&HITS, |hits| hits.value()), Ok(0));
    assert_eq!(*answers.lock().unwrap(), [], "calls create no span");

    // The driver warns of a member that is down while it holds the store's lock.
    cluster.crash("c");
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    let answers = answers.lock().unwrap();
    assert!(answers.contains(&Ok(Some("trace".to_owned()))));
    assert!(answers.contains(&Err(StoreError::InsideClosure)));
}
