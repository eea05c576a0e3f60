//! Tells each client which writes must have reached its node by now.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::checks::Excuse;
use crate::client::Client;

/// Time in which a write reaches a connected node. The node may first have to fetch the events that
/// the write depends on.
pub(super) const DELIVERY_TIME: Duration = Duration::from_secs(2);

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) item: u64,
    /// The node that made the write.
    pub(super) node: usize,
    pub(super) sent_at: Duration,
    due_at: Duration,
}

impl Delivery {
    /// Returns why the write need not have reached `node`, if there is a reason.
    pub(super) fn excuse(&self, client: &Client, node: usize) -> Option<Excuse> {
        client
            .world()
            .separation_within(DELIVERY_TIME, self.node, node, self.sent_at)
    }
}

#[derive(Default)]
pub(super) struct Deliveries {
    all: RefCell<Vec<Delivery>>,
    /// The number of writes that the client of each node has already checked.
    checked: RefCell<BTreeMap<usize, usize>>,
}

impl Deliveries {
    /// Records that the client's node has acknowledged a write that was sent at `sent_at`.
    pub(super) fn record(&self, client: &Client, item: u64, sent_at: Duration) {
        self.all.borrow_mut().push(Delivery {
            item,
            node: client.node,
            sent_at,
            due_at: client.world().now() + DELIVERY_TIME,
        });
    }

    /// Returns the writes that have become due since the client's last call.
    pub(super) fn take_due(&self, client: &Client) -> Vec<Delivery> {
        let (all, now) = (self.all.borrow(), client.world().now());
        let end = all.partition_point(|write| write.due_at <= now);
        let start = self.checked.borrow_mut().insert(client.node, end);
        all[start.unwrap_or(0)..end].to_vec()
    }
}
