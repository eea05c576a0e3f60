//! Counts requests on one node, for the clients that the cluster could not count in time.
//!
//! A client's count starts at what this node knows to be spent, and from then on includes the
//! requests that the cluster does count. The node therefore serves at most the limit per window,
//! however often it loses and regains its majority.

use std::collections::BTreeMap;

use dd_store::Quota;

/// Maximum number of clients that are counted per window. They take at most about 20 MB.
const MAX_CLIENTS: usize = 100_000;

/// The units that each client has used in the current window.
#[derive(Debug, Default)]
pub(crate) struct LocalCounts {
    window: u64,
    used: BTreeMap<String, u64>,
}

impl LocalCounts {
    /// Returns the count of `client` in the window of `quota`, if it has one.
    pub(crate) fn get(&mut self, client: &str, quota: Quota) -> Option<&mut u64> {
        if self.window != quota.window {
            self.window = quota.window;
            self.used.clear();
        }
        self.used.get_mut(client)
    }

    /// Like [`get`](Self::get), but starts counting `client` unless there are too many, and raises
    /// its count to what `quota` shows as used.
    pub(crate) fn get_or_start(&mut self, client: &str, quota: Quota) -> Option<&mut u64> {
        if self.get(client, quota).is_none() && self.used.len() >= MAX_CLIENTS {
            return None;
        }
        let used = self.used.entry(client.to_owned()).or_default();
        *used = (*used).max(quota.limit - quota.unspent);
        Some(used)
    }
}
