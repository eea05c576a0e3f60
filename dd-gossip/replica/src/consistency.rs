//! Consistency levels for quorum reads and writes.

use std::num::NonZeroUsize;

use dd_gossip_types::Side;

/// The number of nodes that must take part in a read or write, including the local node.
///
/// A read is guaranteed to see a confirmed write if their two node counts add up to more than the
/// cluster size. For example, both can use a majority, or one can use all nodes and the other a
/// single node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias("quorum"))]
pub enum Consistency {
    /// Only the local node.
    Local,
    /// A fixed number of nodes. [`Consistency::nodes`] creates this variant from a `usize`.
    Nodes(NonZeroUsize),
    /// A majority plus `plus` nodes, but no fewer than `least`, capped at the cluster size.
    ///
    /// `least` is useful in small clusters, where a majority is only a few nodes. With `least` set
    /// to 3, a three-node cluster waits for all of them.
    Majority {
        /// Number of nodes required in addition to a majority.
        plus: usize,
        /// Minimum number of nodes.
        least: usize,
    },
    /// All nodes.
    All,
}

impl Consistency {
    /// Returns the level for a simple majority.
    pub const fn majority() -> Self {
        Self::Majority { plus: 0, least: 0 }
    }

    /// Returns the level that requires `n` nodes, including the local node.
    ///
    /// Returns `None` if `n` is 0, because the local node always takes part. If `n` exceeds the
    /// cluster size, the error is reported by the operation that uses the level.
    ///
    /// ```
    /// use dd_gossip::Consistency;
    ///
    /// const TWO: Consistency = Consistency::nodes(2).unwrap();
    /// assert_eq!(TWO.needed(5), 2);
    /// assert_eq!(Consistency::nodes(0), None);
    /// ```
    pub const fn nodes(n: usize) -> Option<Self> {
        match NonZeroUsize::new(n) {
            Some(n) => Some(Self::Nodes(n)),
            None => None,
        }
    }

    /// Returns the number of nodes that this level requires in a cluster of size `nodes`.
    ///
    /// For a fixed number of nodes, the result can exceed `nodes`.
    ///
    /// ```
    /// use dd_gossip::Consistency;
    ///
    /// assert_eq!(Consistency::majority().needed(5), 3);
    /// assert_eq!(Consistency::Majority { plus: 1, least: 0 }.needed(5), 4);
    /// assert_eq!(Consistency::Majority { plus: 0, least: 4 }.needed(5), 4);
    /// assert_eq!(Consistency::Majority { plus: 9, least: 9 }.needed(5), 5);
    /// ```
    pub fn needed(self, nodes: usize) -> usize {
        match self {
            Self::Local => 1,
            Self::Nodes(n) => n.get(),
            Self::Majority { plus, least } => {
                nodes.min(Side::majority_of(nodes).saturating_add(plus).max(least))
            }
            Self::All => nodes,
        }
    }
}
