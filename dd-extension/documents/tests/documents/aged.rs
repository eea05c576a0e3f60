//! Documents that many replica IDs have written to, behind a balancer.

use dd_testkit::Rng;
use tokio::time::sleep;

use super::*;

const IDS: u32 = 200;
/// The size in bytes of a poll that lists no whole context, which takes 18 bytes per ID.
const SMALL_POLL: usize = 1500;
/// The time that a request takes. Connected nodes replicate faster than that.
const ROUND_TRIP: Duration = Duration::from_millis(100);

struct Balanced {
    cluster: Cluster,
    nodes: [Documents<Notes>; 3],
    devices: Vec<Causal<Notes>>,
    rng: Rng,
}

impl Balanced {
    async fn new(seed: u64) -> Self {
        let (cluster, mut rng) = (three_nodes().await, Rng::new(seed));
        let mut original = device(0);
        for key in 0..IDS {
            original = original.fork(ReplicaId::new(rng.next_u64(), 1)).unwrap();
            write(&mut original, key, "note");
        }
        let nodes = open_all(&cluster);
        nodes[0].merge(NAME, &original.save()).wait().unwrap();
        cluster.converged().await;
        let devices = (1..=4).map(|id| original.fork(ReplicaId::new(id, 1)).unwrap());
        let mut all = Self {
            devices: devices.collect(),
            cluster,
            nodes,
            rng,
        };
        for at in (0..4).cycle().take(12) {
            all.edit(at).await;
            all.cluster.converged().await;
        }
        all
    }

    /// Lets the device `at` edit and poll random nodes. Returns the bytes that it has exchanged.
    async fn edit(&mut self, at: usize) -> usize {
        let (device, mut bytes) = (&mut self.devices[at], 0);
        write(device, self.rng.below(IDS as usize) as u32, "edited");
        for _ in 0..3 * MAX_REQUESTS {
            let request = device.sync_message("server");
            let response = self.nodes[self.rng.below(3)]
                .sync(NAME, &at.to_string(), &request)
                .wait();
            let response = response.unwrap();
            sleep(ROUND_TRIP).await;
            device.receive("server", &response).unwrap();
            bytes += request.len() + response.len();
            if !device.needs_sync("server") {
                return bytes;
            }
        }
        panic!("the poll does not end");
    }
}

#[tokio::test(start_paused = true)]
async fn polls_stay_small_across_compactions_restarts_and_evictions() {
    let mut all = Balanced::new(0).await;
    for step in 0..60 {
        let at = step % 4;
        match step % 20 {
            3 => compact(&all.nodes[0], &all.cluster.store("a"), IDS),
            // The records since the compaction give the order again.
            12 => all.nodes = open_all(&all.cluster),
            17 => {
                let id = ReplicaId::new(all.rng.next_u64(), 1);
                all.devices[at] = Causal::load(&all.devices[at].save(), id).unwrap();
            }
            _ => {}
        }
        all.cluster.converged().await;
        let bytes = all.edit(at).await;
        assert!(bytes < SMALL_POLL, "{bytes} bytes in step {step}");
        all.cluster.converged().await;
    }
}

#[tokio::test(start_paused = true)]
async fn polls_end_with_a_lagging_node_and_after_a_restore() {
    for seed in 0..3 {
        let mut all = Balanced::new(seed).await;
        let backup = raw::all(&all.cluster.store("a"));
        all.cluster.isolate("c");
        for step in 0..30 {
            all.edit(step % 4).await;
        }
        all.cluster.heal();
        all.cluster.converged().await;
        let store = all.cluster.store("a");
        store.delete(&raw::key()).unwrap();
        for (name, bytes) in backup {
            raw::insert(&store, name, &bytes);
        }
        for at in (0..4).cycle().take(8) {
            all.cluster.converged().await;
            all.edit(at).await;
        }
        all.cluster.converged().await;
        let stored = entries(&all.nodes[2].get(NAME).unwrap());
        for device in &mut all.devices {
            sync(device, &all.nodes[1]).unwrap();
            assert_eq!(entries(&device.snapshot()), stored);
        }
    }
}

/// A request can refer to a context that only the cached copy of the document remembers.
#[tokio::test(start_paused = true)]
async fn after_an_eviction_a_refused_edit_is_reported_one_request_later() {
    for is_evicted in [false, true] {
        let cluster = one_node(StoreConfig::default()).await;
        let open = || open::<Notes>(&cluster.store("a")).with_max_size(100_000);
        let (mut node, mut phone) = (open(), device(1));
        for key in 0..IDS {
            let mut other = device(u64::from(key) + 2);
            write(&mut other, key % 10, "note");
            node.merge(NAME, &other.save()).wait().unwrap();
            phone.merge(&other).unwrap();
        }
        sync(&mut phone, &node).unwrap();
        // Now the node can't guess the phone's context from its own, or from the order of arrival.
        put(&node, 1, "news");
        node.compact(NAME).unwrap();
        write(&mut phone, 0, &"x".repeat(150_000));
        let (name, mut message) = (phone.replica().to_string(), phone.sync_message("server"));
        let refused = node.sync(NAME, &name, &message).wait();
        assert!(matches!(refused, Err(DocumentError::TooLarge { .. })));
        if is_evicted {
            node = open();
            let response = node.sync_read_only(NAME, &name, &message).wait().unwrap();
            phone.receive("server", &response.message).unwrap();
            assert!(!response.has_ignored_edits && phone.needs_sync("server"));
            message = phone.sync_message("server");
        }
        let response = node.sync_read_only(NAME, &name, &message).wait().unwrap();
        assert!(response.has_ignored_edits);
    }
}
