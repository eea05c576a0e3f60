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
        nodes[0].merge(NAME, &original.save()).unwrap();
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
            let response = self.nodes[self.rng.below(3)].sync(NAME, &at.to_string(), &request);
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
