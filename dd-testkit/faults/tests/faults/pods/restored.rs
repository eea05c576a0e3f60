//! A cluster that was restored from a backup meets the one that the backup came from.

use std::time::{Duration, UNIX_EPOCH};

use dd_gossip::{ClusterId, Config, DiskLog, Replica, Time};
use dd_store::types::PnCounter;
use dd_store::{Key, ProblemKind, Store};
use dd_test_host::START;
use dd_testkit::FaultyDisk;

use super::{Pods, Template, deploy, name, wait};

const HITS: Key<PnCounter> = Key::new("hits");

impl Pods {
    /// Gives the future pod `to` the data that is on the disk of `from`.
    fn restore(&mut self, from: usize, to: usize) {
        let cluster: ClusterId = "pods".parse().expect("the name is valid");
        let backup = FaultyDisk::new();
        backup.put_back(self.disks[&from].files());
        let opened = DiskLog::open(backup, &cluster, &name(from), 0).expect("the disk opens");
        let config = Config::new(cluster.clone(), name(to), name(to).incarnation(1, 0), 0);
        let restored = opened.restored.expect("the disk has data");
        let snapshot = Replica::resume(config, restored, Time::ZERO).disk_snapshot();
        let disk = self.disks.entry(to).or_default().clone();
        let mut opened = DiskLog::open(disk, &cluster, &name(to), 0).expect("the disk opens");
        opened.log.commit(&snapshot).expect("the disk works");
    }

    async fn count_hit(&self, pod: usize) {
        let count = async |store: &Store| store.update(&HITS, |hits| hits.add(1));
        self.with_store(pod, count).await.expect("the store runs");
        wait(2).await;
    }
}

#[test]
fn clusters_only_share_their_members_if_their_data_merges() {
    // The restored cluster seals the original's process after a minute or two.
    for (seconds_apart, merges) in [(15, true), (200, false)] {
        let template = Template {
            has_disk: true,
            ..Template::default()
        };
        deploy(0, template, async |pods| {
            pods.count_hit(0).await;
            pods.restore(0, 10);
            pods.count_hit(0).await;
            pods.cut(|pod| pod < 10);
            pods.template.bootstrap_until = Some(UNIX_EPOCH + START + Duration::from_secs(600));
            pods.start(&[10, 11, 12], &[0, 1, 2, 10, 11, 12]).await;
            wait(seconds_apart).await;
            pods.network.heal();
            wait(30).await;
            for (pod, stranger) in [(0, 10), (2, 12), (10, 0), (11, 2)] {
                assert_eq!(pods.state(pod, stranger).is_some(), merges, "pod {pod}");
                assert!(pods.has_majority(pod).await, "pod {pod}");
                let problems = pods
                    .with_store(pod, async |it| it.problems())
                    .await
                    .unwrap();
                let is_refused = problems
                    .iter()
                    .any(|it| it.kind == ProblemKind::ForeignData);
                assert_eq!(is_refused, !merges, "{problems:?}");
            }
        });
    }
}
