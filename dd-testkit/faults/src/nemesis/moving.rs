//! Partitions that move from node to node, without a moment in which the network is whole.

use std::time::Duration;

use tokio::time::sleep;

use super::{Nemesis, NetworkFault, REST_TIME};

/// The name under which a report counts these episodes.
pub(super) const NAME: &str = "fault MovingPartition";

const SHAPES: [NetworkFault; 4] = [
    NetworkFault::Partition,
    NetworkFault::Partition,
    NetworkFault::OneWay,
    NetworkFault::Bridge,
];
/// The longest time between two moves, in milliseconds. Failure detection, elections and the
/// deletion of owned keys all take less, so a move can interrupt each of them.
const MAX_STAY_MILLIS: usize = 13_000;

impl Nemesis {
    /// Partitions the cluster in two to four ways in a row, and then heals it.
    pub(crate) async fn move_a_partition(&mut self) {
        sleep(REST_TIME).await;
        self.world.count(NAME, 1);
        let mut order: Vec<usize> = (0..self.world.size).collect();
        self.rng.shuffle(&mut order);
        for _ in 0..self.rng.range(2, 4) {
            order.rotate_left(self.rng.range(1, self.world.size - 1));
            let shape = SHAPES[self.rng.below(SHAPES.len())];
            self.world
                .log(format!("moving {shape:?}: nodes in the order {order:?}"));
            // No task runs between these two calls.
            self.world.network.heal();
            self.disturb_network(shape, &order);
            let stay = self.rng.range(500, MAX_STAY_MILLIS);
            self.hold(Duration::from_millis(stay as u64)).await;
        }
        self.end_episode().await;
    }
}
