//! The memory limit of a store whose application has set none.

use std::env;
use std::path::Path;
use std::process::Command;

use dd_extension::types::LwwRegister;
use dd_extension::{ErrorKind, Keys, MaxMemory, ProblemKind, Store, StoreConfig, StoreError};
use dd_test_host::SimHost;
use dd_testkit::TestCluster;

/// The bytes that a limited process may allocate.
const AVAILABLE: u64 = 200 << 20;
const VALUE_SIZE: u64 = 100_000;
const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
/// The variable with the data directory, which tells a test that it runs in the limited process.
const LIMITED: &str = "DD_TEST_LIMITED";

/// Runs the test `name` in a process that can allocate [`AVAILABLE`] bytes.
fn run_limited(name: &str, data: &Path) {
    let script = format!("ulimit -d {} && exec \"$@\"", AVAILABLE / 1024);
    let output = Command::new("sh")
        .args(["-c", &script, "sh"])
        .arg(env::current_exe().unwrap())
        .args(["--exact", &format!("default_memory_limit::{name}")])
        .env(LIMITED, data)
        .output()
        .unwrap();
    let has_passed = String::from_utf8_lossy(&output.stdout).contains(" 1 passed");
    assert!(has_passed, "{output:?}");
}

fn write(store: &Store, number: u64) -> Result<(), StoreError> {
    let value = "x".repeat(VALUE_SIZE as usize);
    store.update(&VALUES.key(number), |it| it.set(&value))
}

fn unlimited() -> StoreConfig {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::unlimited());
    config
}

#[tokio::test(start_paused = true)]
async fn a_writer_gets_an_error_before_the_process_runs_out() {
    if env::var_os(LIMITED).is_none() {
        let name = "a_writer_gets_an_error_before_the_process_runs_out";
        return run_limited(name, Path::new("none"));
    }
    let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    let store = cluster.store("a");
    let error = (0..2 * AVAILABLE / VALUE_SIZE).find_map(|number| write(&store, number).err());
    assert_eq!(error.unwrap().kind(), ErrorKind::Full);
    let status = store.status().unwrap();
    assert_eq!(status.memory_limit, Some(AVAILABLE / 4));
    assert_eq!(status.memory_ceiling, None);
    assert!(store.value(&VALUES.key(0)).unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_with_more_data_accepts_writes() {
    let Some(data) = env::var_os(LIMITED) else {
        let data = tempfile::tempdir().unwrap();
        let mut cluster = TestCluster::with_data(unlimited(), &["a"], data.path()).await;
        for number in 0..AVAILABLE / 5 * 2 / VALUE_SIZE {
            write(&cluster.store("a"), number).unwrap();
        }
        cluster.stop("a").await;
        return run_limited(
            "a_node_that_starts_with_more_data_accepts_writes",
            data.path(),
        );
    };
    let cluster = TestCluster::with_data(StoreConfig::default(), &["a"], data).await;
    let store = cluster.store("a");
    write(&store, u64::MAX).unwrap();
    assert_eq!(
        store.status().unwrap().memory_limit,
        Some(AVAILABLE / 5 * 4)
    );
    let problems = store.problems().unwrap();
    assert!(
        problems
            .iter()
            .any(|it| it.kind == ProblemKind::MemoryLimitRaised)
    );
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_raise_the_limit_of_a_full_store() {
    let Some(data) = env::var_os(LIMITED) else {
        let data = tempfile::tempdir().unwrap();
        let mut cluster = TestCluster::with_data(unlimited(), &["a"], data.path()).await;
        for number in 0..AVAILABLE / 4 / VALUE_SIZE + 2 {
            write(&cluster.store("a"), number).unwrap();
        }
        cluster.stop("a").await;
        let name = "a_restart_does_not_raise_the_limit_of_a_full_store";
        return run_limited(name, data.path());
    };
    let cluster = TestCluster::with_data(StoreConfig::default(), &["a"], data).await;
    let store = cluster.store("a");
    assert_eq!(store.status().unwrap().memory_limit, Some(AVAILABLE / 4));
    assert_eq!(write(&store, u64::MAX).unwrap_err().kind(), ErrorKind::Full);
}

#[tokio::test(start_paused = true)]
async fn an_unlimited_store_and_a_simulated_one_have_no_limit() {
    let limit = async |config: StoreConfig| {
        let cluster = TestCluster::with_nodes(config, &["a"]).await;
        cluster.store("a").status().unwrap().memory_limit
    };
    assert_eq!(limit(unlimited()).await, None);
    assert_eq!(
        SimHost::new(1).run(limit(StoreConfig::default())).await,
        None
    );

    let mut cache = unlimited();
    cache.evict = &["cache/"];
    assert!(cache.validate().is_err());
}
