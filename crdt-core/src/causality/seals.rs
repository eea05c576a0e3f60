//! Seals: incarnations that are gone and of which everything is settled.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::fmt;
use core::hash::Hasher;

use siphasher::sip::SipHasher24;

use crate::ReplicaId;

/// Per node the last incarnation that is sealed, with all before it, and a digest of what was seen of them.
/// Cloning is O(1), and so is comparing: each node that ever wrote leaves a seal, and no push is to take longer for that.
#[derive(Clone, Default)]
pub struct Seals(Option<Arc<All>>);

#[derive(Clone, Default)]
struct All {
    by_node: BTreeMap<u64, Seal>,
    /// The sum of the [`hash`] of each.
    sum: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) incarnation: u64,
    pub(crate) digest: u64,
}

/// The share of a seal in the sum.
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
    /// Bytes of one, encoded.
    pub(crate) const SIZE: usize = 28;

    /// Whether nothing is sealed.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The number of nodes with sealed incarnations.
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |all| all.by_node.len())
    }

    /// A digest of all seals. Equal digests mean equal seals, but for one chance in 2^64. O(1).
    pub fn sum(&self) -> u64 {
        self.0.as_ref().map_or(0, |all| all.sum)
    }

    /// Whether this incarnation is sealed.
    #[inline]
    pub fn covers(&self, replica: ReplicaId) -> bool {
        !self.is_empty() && self.digest_of(replica).is_some()
    }

    /// The last sealed incarnation of each node, with the digest, in the order of the nodes.
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, u64)> + '_ {
        let seals = self.0.iter().flat_map(|all| all.by_node.iter());
        seals.map(|(node, seal)| (ReplicaId::new(*node, seal.incarnation), seal.digest))
    }

    /// The seal that covers an incarnation: the last sealed one of its node, with the digest.
    pub fn digest_of(&self, replica: ReplicaId) -> Option<(ReplicaId, u64)> {
        let seal = self.0.as_ref()?.by_node.get(&replica.node())?;
        let last = ReplicaId::new(replica.node(), seal.incarnation);
        (replica <= last).then_some((last, seal.digest))
    }

    /// Whether this seal is not here with its digest, nor a later one of its node.
    pub(crate) fn lacks(&self, (last, digest): (ReplicaId, u64)) -> bool {
        let own = self.digest_of(last);
        own.is_none_or(|(sealed, own)| sealed == last && own != digest)
    }

    /// The last node's last sealed incarnation.
    pub(crate) fn last(&self) -> Option<ReplicaId> {
        let (node, seal) = self.0.as_ref()?.by_node.last_key_value()?;
        Some(ReplicaId::new(*node, seal.incarnation))
    }

    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self == other || self.iter().all(|(last, _)| other.covers(last))
    }

    /// Adds one; returns whether it says more. Of two with different digests, a fault, all keep the greater.
    pub(crate) fn insert(&mut self, node: u64, seal: Seal) -> bool {
        let rank = |seal: &Seal| (seal.incarnation, seal.digest);
        let old = self.0.as_ref().and_then(|all| all.by_node.get(&node));
        if old.is_some_and(|old| rank(old) >= rank(&seal)) {
            return false;
        }
        let all = Arc::make_mut(self.0.get_or_insert_default());
        let old = all.by_node.insert(node, seal);
        let old = old.map_or(0, |old| hash(node, old));
        all.sum = all.sum.wrapping_sub(old).wrapping_add(hash(node, seal));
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
