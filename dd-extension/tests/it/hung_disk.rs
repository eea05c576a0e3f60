//! A disk that does not respond delays neither a stop nor a signal for ever.

use std::path::Path;
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Key, StopError, StoreConfig};
use dd_test_host::SimHost;
use dd_testkit::MemoryNetwork;
use tokio::time::{Instant, sleep};

use crate::node::{Node, cluster_over, id, soon};

const HITS: Key<PnCounter> = Key::new("hits");
const SECOND: Duration = Duration::from_secs(1);

async fn start_in(folder: &Path) -> Node {
    let transport = Box::new(MemoryNetwork::new().transport(id("a")));
    let cluster = cluster_over(transport, "a", &["a"]).data(folder).unwrap();
    Node::start(cluster, StoreConfig::default()).await
}

/// Stops a node whose commits take `commit_time`, while one is under way and another is due.
async fn stop_with(commit_time: Duration) -> (Result<(), StopError>, Duration) {
    let (folder, host) = (tempfile::tempdir().unwrap(), SimHost::new(1));
    let node = host.run(start_in(folder.path())).await;
    soon(node.store.persisted()).await.unwrap();
    host.set_commit_time(commit_time);
    node.store.update(&HITS, |it| it.add(1)).unwrap();
    sleep(SECOND * 3 / 2).await;
    node.store.update(&HITS, |it| it.add(1)).unwrap();
    let began = Instant::now();
    (soon(node.dd.stop()).await, began.elapsed())
}

#[tokio::test(start_paused = true)]
async fn a_stop_gives_up_on_a_disk_that_hangs() {
    let (result, took) = stop_with(Duration::MAX).await;
    assert_eq!(result, Err(StopError::NotPersisted));
    assert!(took <= StoreConfig::default().stop_timeout + SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_slow_disk_beyond_the_stop_timeout() {
    let limit = StoreConfig::default().stop_timeout;
    let (result, took) = stop_with(limit - SECOND).await;
    assert_eq!(result, Ok(()));
    assert!(took > limit, "{took:?}");
}

/// These use real files. Opening a named pipe blocks until its other end is opened.
#[cfg(unix)]
mod slow {
    use std::fs::{self, File};
    use std::future::pending;
    use std::process::Command;

    use dd_extension::{Cluster, DistributedData, Error, Store};
    use futures::FutureExt;
    use tokio::runtime::{Builder, Runtime};
    use tokio::task::spawn_blocking;

    use super::*;
    use crate::links::config;
    use crate::node::until;

    fn make_pipe(path: &Path) {
        assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
    }

    fn runtime() -> Runtime {
        Builder::new_current_thread().enable_all().build().unwrap()
    }

    /// Starts a node whose last commit hangs, because that always saves the notes on the members.
    async fn start_doomed(folder: &Path) -> Node {
        let cluster = Cluster::bootstrap(config("a").data(folder)).await.unwrap();
        let mut settings = StoreConfig::default();
        settings.stop_timeout = Duration::ZERO;
        let node = Node::start(cluster, settings).await;
        soon(node.store.persisted()).await.unwrap();
        make_pipe(&folder.join("members.new"));
        node
    }

    #[test]
    fn neither_a_stop_nor_the_end_of_the_runtime_waits_for_a_blocked_thread() {
        let end = |stops: bool| {
            let (folder, runtime) = (tempfile::tempdir().unwrap(), runtime());
            let node = runtime.block_on(start_doomed(folder.path()));
            if stops {
                let stopped = runtime.block_on(async { soon(node.dd.stop()).await });
                assert_eq!(stopped, Err(StopError::NotPersisted));
            } else {
                // A stopping store saves the notes, even if its task never gets to run again.
                runtime.block_on(async { node.dd.stop().now_or_never() });
            }
            drop(runtime);
            // This only returns if the writer is still blocked, and releases it.
            File::open(folder.path().join("members.new")).unwrap();
        };
        std::thread::scope(|scope| {
            scope.spawn(|| end(true));
            end(false);
        });
    }

    #[test]
    fn a_signal_ends_the_load_of_the_data_directory() {
        let folder = tempfile::tempdir().unwrap();
        let (dd, stamp) = (DistributedData::new(), folder.path().join("stamp"));
        let cluster = || config("a").nodes(1).data(folder.path());
        let add_hit = async |expected| {
            let service = async |_, store: Store, _| {
                store.ready().await?;
                store.update(&HITS, |it| it.add(1))?;
                assert_eq!(store.read(&HITS, |it| it.value()), Ok(expected));
                Ok::<_, Error>(())
            };
            let never = pending();
            (dd.run_until(never, cluster(), StoreConfig::default(), service)).await
        };
        runtime().block_on(add_hit(1)).unwrap();

        // The load ends by reading this file.
        fs::remove_file(&stamp).unwrap();
        make_pipe(&stamp);
        let mut pipe = None;
        runtime().block_on(async {
            let path = stamp.clone();
            let signal = async { pipe = Some(spawn_blocking(|| File::create(path)).await) };
            let service = async |_, _, _| Err(Error::other("the service must not run"));
            let run = dd.run_until(signal, cluster(), StoreConfig::default(), service);
            soon(run).await.unwrap();
        });
        assert!(!dd.is_started());

        // The directory stays locked until the abandoned load has ended.
        assert!(runtime().block_on(add_hit(2)).is_err());
        drop(pipe);
        runtime().block_on(async {
            until(|| cluster().validate().is_ok()).await;
            add_hit(2).await.unwrap();
        });
    }
}
