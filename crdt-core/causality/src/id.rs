//! Identifiers for replicas and for the events that they create.

use core::fmt;

/// Identifies one incarnation of a node. Every dot carries the id of the replica that created it.
///
/// A node keeps its name across restarts, but a process that may have lost state that it already
/// sent or acknowledged must use a new `ReplicaId`, so that no dot is ever used twice.
///
/// An id has two halves: the node (a hash of its name, or any number that the caller chooses) and
/// the incarnation (a number that increases with every start). Ids are ordered by node, then by
/// incarnation.
///
/// ```
/// use crdt_core::ReplicaId;
///
/// let before = ReplicaId::new(7, 1);
/// let after_restart = ReplicaId::new(7, 2);
/// assert!(before < after_restart);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    node: u64,
    incarnation: u64,
}

impl ReplicaId {
    /// Length of an encoded id, in bytes.
    pub const LEN: usize = 16;

    /// Creates the id of the given `incarnation` of `node`.
    pub const fn new(node: u64, incarnation: u64) -> Self {
        Self { node, incarnation }
    }

    /// Returns the node half of the id.
    pub const fn node(self) -> u64 {
        self.node
    }

    /// Returns the incarnation half of the id.
    pub const fn incarnation(self) -> u64 {
        self.incarnation
    }

    /// Encodes the id as big-endian bytes, which sort in the same order as the ids.
    #[inline]
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let both = (u128::from(self.node) << 64) | u128::from(self.incarnation);
        both.to_be_bytes()
    }

    /// Creates an id from the output of [`to_bytes`](Self::to_bytes), or from 16 random bytes.
    ///
    /// Random ids suit clients that have no assigned number. Use the system's random number
    /// generator: `crypto.getRandomValues(new Uint8Array(16))` in a browser, or `getrandom::fill`
    /// in Rust. If a billion replicas of one value use random ids, the chance of any collision is 1
    /// in 10^20.
    ///
    /// ```
    /// use crdt_core::{Causal, OrSet, ReplicaId};
    ///
    /// # let from_the_system = || [0x5a; 16];
    /// let random: [u8; 16] = from_the_system();
    /// let cart = Causal::<OrSet<String>>::new(ReplicaId::from_bytes(random));
    /// ```
    #[inline]
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
        let both = u128::from_be_bytes(bytes);
        Self::new((both >> 64) as u64, both as u64)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.node, self.incarnation)
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Uniquely identifies an event: the `seq`-th update made by `replica`, counting from 1.
///
/// The term comes from Preguiça et al., *Dotted Version Vectors* (2010).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The replica that created the event, also called its *origin*.
    pub replica: ReplicaId,
    /// The event's sequence number at that replica, starting at 1.
    pub seq: u64,
}

impl Dot {
    /// Creates the dot of the `seq`-th event of `replica`.
    pub const fn new(replica: ReplicaId, seq: u64) -> Self {
        Self { replica, seq }
    }

    /// Sorts `dots`. In the common case that they share one origin, only the sequence numbers are
    /// compared.
    pub fn sort(dots: &mut [Self]) {
        let first = dots.first().map(|dot| dot.replica);
        if dots.iter().all(|dot| Some(dot.replica) == first) {
            dots.sort_unstable_by_key(|dot| dot.seq);
        } else {
            dots.sort_unstable();
        }
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.replica, self.seq)
    }
}
