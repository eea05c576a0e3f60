//! Tracks whether all members can read packed HyperLogLog sketches.
//!
//! Every version stores and replicates any value, but older versions do not look at the packed part
//! of a sketch, and would report counts that are too low. A writer therefore checks
//! [`Transaction::sketch_support`](crate::Transaction::sketch_support) before it packs one.

use crate::NodeId;
use crate::replica::core::peers::Peers;

/// Whether the other members can read packed HyperLogLog sketches. For a member that is down, we
/// use what it reported when it was last connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SketchSupport {
    /// All members can read packed sketches.
    #[default]
    Supported,
    /// No member is known to lack support, but this process has not heard from all of them.
    Unknown,
    /// At least one member cannot read packed sketches.
    Unsupported,
}

impl Peers {
    /// Records whether the process of `node` reads packed sketches.
    pub(crate) fn record_sketch_support(&mut self, node: &NodeId, support: SketchSupport) {
        if let Some(peer) = self.get_mut(node)
            && std::mem::replace(&mut peer.sketch_support, support) != support
        {
            self.update_sketch_support();
        }
    }

    /// Recomputes whether all members can read packed HyperLogLog sketches. The result is cached
    /// because every write looks it up.
    pub(crate) fn update_sketch_support(&mut self) {
        let members = self.values().filter(|peer| peer.must_answer());
        let worst = members.map(|peer| peer.sketch_support).max();
        self.sketch_support = worst.unwrap_or_default();
    }
}
