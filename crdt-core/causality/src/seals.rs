//! Seals: compact context entries for dead incarnations whose events all replicas agree on.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::fmt;
use core::hash::Hasher;

use siphasher::sip::SipHasher24;

use crate::id::ReplicaId;

/// The seals of a causal context, at most one per node.
///
/// A seal names a node's newest sealed incarnation and also covers all earlier ones. It includes a
/// digest of the events that had been seen from them.
///
/// Cloning and comparing are both O(1). Every node that ever wrote leaves a seal, and their number
/// must not slow down pushes.
#[derive(Clone, Default)]
pub struct Seals(Option<Arc<Inner>>);

#[derive(Clone, Default)]
struct Inner {
    by_node: BTreeMap<u64, Seal>,
    /// The wrapping sum of every seal's [`hash`], which serves as a digest of all the seals.
    sum: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) incarnation: u64,
    pub(crate) digest: u64,
}

/// Hashes the seal of `node`. The digest of all seals is the sum of these hashes.
fn hash(node: u64, seal: Seal) -> u64 {
    let mut hasher = SipHasher24::new();
    for part in [node, seal.incarnation, seal.digest] {
        hasher.write(&part.to_be_bytes());
    }
    hasher.finish()
}

impl PartialEq for Seals {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        (self.len(), self.sum()) == (other.len(), other.sum())
    }
}

impl Eq for Seals {}

impl Seals {
    /// Encoded size of one seal, in bytes.
    pub(crate) const SIZE: usize = 28;

    /// Returns `true` if there are no seals.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the number of nodes that have sealed incarnations.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |inner| inner.by_node.len())
    }

    /// Returns a digest of all seals, in O(1). Different sets of seals collide with probability
    /// 2^-64.
    pub fn sum(&self) -> u64 {
        self.0.as_ref().map_or(0, |inner| inner.sum)
    }

    /// Returns `true` if the incarnation `replica` is sealed.
    #[inline]
    pub fn covers(&self, replica: ReplicaId) -> bool {
        !self.is_empty() && self.digest_of(replica).is_some()
    }

    /// Iterates over the newest sealed incarnation of each node and its digest, ordered by node.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, u64)> + '_ {
        let seals = self.0.iter().flat_map(|inner| inner.by_node.iter());
        seals.map(|(node, seal)| (ReplicaId::new(*node, seal.incarnation), seal.digest))
    }

    /// Returns the seal that covers `replica`, if any, as the node's newest sealed incarnation and
    /// its digest.
    pub fn digest_of(&self, replica: ReplicaId) -> Option<(ReplicaId, u64)> {
        let seal = self.0.as_ref()?.by_node.get(&replica.node())?;
        let last = ReplicaId::new(replica.node(), seal.incarnation);
        (replica <= last).then_some((last, seal.digest))
    }

    /// Returns `true` if we hold neither this exact seal, including its digest, nor a later seal
    /// for the same node.
    pub(crate) fn lacks(&self, (last, digest): (ReplicaId, u64)) -> bool {
        let own = self.digest_of(last);
        own.is_none_or(|(sealed, own)| sealed == last && own != digest)
    }

    /// Returns the greatest sealed replica id.
    pub(crate) fn last(&self) -> Option<ReplicaId> {
        let (node, seal) = self.0.as_ref()?.by_node.last_key_value()?;
        Some(ReplicaId::new(*node, seal.incarnation))
    }

    #[inline]
    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self == other || self.iter().all(|(last, _)| other.covers(last))
    }

    /// Inserts `seal` unless it is already covered, and returns whether anything changed.
    ///
    /// Two seals for the same incarnation with different digests indicate a fault. All replicas
    /// then keep the greater digest.
    pub(crate) fn insert(&mut self, node: u64, seal: Seal) -> bool {
        let rank = |seal: &Seal| (seal.incarnation, seal.digest);
        let old = self.0.as_ref().and_then(|inner| inner.by_node.get(&node));
        if old.is_some_and(|old| rank(old) >= rank(&seal)) {
            return false;
        }
        let inner = Arc::make_mut(self.0.get_or_insert_default());
        let old = inner.by_node.insert(node, seal);
        let old = old.map_or(0, |old| hash(node, old));
        inner.sum = inner.sum.wrapping_sub(old).wrapping_add(hash(node, seal));
        true
    }
}

impl fmt::Debug for Seals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.iter().map(|(last, _)| last))
            .finish()
    }
}
