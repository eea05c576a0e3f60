//! How a server adds its own problems and metrics to those of the store.

use dd_gossip::NodeId;

use crate::Problem;

/// A server, or a part of one, that has something to report. This is internal and has no stable
/// API.
///
/// The store calls it for each status or scrape, without holding the replica's lock.
pub trait Reporter: Send + Sync {
    /// Appends the problems that the server has on the node `local`.
    fn problems(&self, local: &NodeId, problems: &mut Vec<Problem>);

    /// Appends the server's metrics.
    fn metrics(&self, _metrics: &mut Vec<Metric>) {}
}

/// A metric of a [`Reporter`]. This is internal and has no stable API.
#[derive(Clone, Debug)]
pub struct Metric {
    /// The name, to which the encoder appends `_total` for a counter.
    pub name: &'static str,
    /// A description without a trailing period.
    pub help: &'static str,
    /// Whether the value only grows. Otherwise it is a gauge.
    pub is_counter: bool,
    /// The current value.
    pub value: u64,
}
