//! The per-origin entries of a context, stored as two parallel lists: replica ids, and the sequence
//! numbers seen from each.
//!
//! Most contexts in a cluster have the same origins, so they can share one id list. Operations on
//! two such contexts just zip their sequence number lists. With many writers, a tree would be ten
//! times slower.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;

use smallvec::SmallVec;

use crate::id::ReplicaId;
use crate::seqs::Seqs;

/// Id lists up to this length are stored by value, because sharing them is not worth an `Arc`.
const SHARING_THRESHOLD: usize = 8;

/// A list with one item per origin. Every push and every tombstone creates contexts, so inline
/// storage keeps the context of a small cluster to a single allocation.
type List<T> = SmallVec<T, 3>;

/// A sorted map from each origin to the sequence numbers seen from it.
///
/// Cloning and appending are O(1). Inserting anywhere else shifts the following entries.
#[derive(Clone, Default)]
pub(super) struct Origins(Option<Arc<Lists>>);

#[derive(PartialEq, Eq)]
struct Lists {
    ids: Ids,
    /// The sequence numbers seen from each origin, in the same order as `ids`.
    seqs: List<Seqs>,
}

impl Clone for Lists {
    fn clone(&self) -> Self {
        Self {
            ids: self.ids.clone(),
            // `SmallVec` would round the capacity up to a power of two.
            seqs: match self.seqs.len() > SHARING_THRESHOLD {
                true => self.seqs.to_vec().into(),
                false => self.seqs.clone(),
            },
        }
    }
}

enum Ids {
    Owned(List<ReplicaId>),
    Shared(Arc<List<ReplicaId>>),
}

impl Deref for Ids {
    type Target = List<ReplicaId>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Self::Owned(ids) => ids,
            Self::Shared(ids) => ids,
        }
    }
}

impl Clone for Ids {
    fn clone(&self) -> Self {
        match self {
            Self::Owned(ids) if ids.len() > SHARING_THRESHOLD => {
                Self::Shared(Arc::new(ids.clone()))
            }
            Self::Owned(ids) => Self::Owned(List::from(&ids[..])),
            Self::Shared(ids) => Self::Shared(Arc::clone(ids)),
        }
    }
}

impl PartialEq for Ids {
    fn eq(&self, other: &Self) -> bool {
        self.same(other) || **self == **other
    }
}

impl Eq for Ids {}

impl Ids {
    #[inline]
    fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Shared(a), Self::Shared(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    fn to_mut(&mut self) -> &mut List<ReplicaId> {
        match self {
            Self::Owned(ids) => ids,
            Self::Shared(ids) => Arc::make_mut(ids),
        }
    }
}

impl PartialEq for Origins {
    fn eq(&self, other: &Self) -> bool {
        self.same(other) || self.0 == other.0
    }
}

impl Eq for Origins {}

impl Origins {
    /// Builds the map from strictly ascending `ids` and their corresponding `seqs`.
    pub(super) fn from_sorted(ids: Vec<ReplicaId>, seqs: Vec<Seqs>) -> Self {
        debug_assert!(ids.is_sorted_by(|a, b| a < b) && ids.len() == seqs.len());
        let ids = match ids.len() {
            0 => return Self::default(),
            1..=SHARING_THRESHOLD => Ids::Owned(ids.into()),
            _ => Ids::Shared(Arc::new(ids.into())),
        };
        let seqs = seqs.into();
        Self(Some(Arc::new(Lists { ids, seqs })))
    }

    #[inline]
    pub(super) fn ids(&self) -> &[ReplicaId] {
        self.0.as_ref().map_or(&[], |lists| &lists.ids[..])
    }

    /// Returns the sequence number sets, in the same order as the ids.
    #[inline]
    pub(super) fn seqs(&self) -> &[Seqs] {
        self.0.as_ref().map_or(&[], |lists| &lists.seqs[..])
    }

    /// Returns `true` if both are unmodified clones of the same map. They may still be equal if
    /// this returns `false`.
    #[inline]
    pub(super) fn same(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.ids().len()
    }

    /// Iterates over the entries, starting at index `at`.
    #[inline]
    pub(super) fn iter_from(&self, at: usize) -> impl Iterator<Item = (ReplicaId, &Seqs)> {
        let ids = self.ids()[at..].iter().copied();
        ids.zip(&self.seqs()[at..])
    }

    /// Iterates over the entries for `last` and for earlier incarnations of the same node.
    pub(super) fn up_to(&self, last: ReplicaId) -> impl Iterator<Item = (ReplicaId, &Seqs)> {
        let (Ok(first) | Err(first)) = self.find(ReplicaId::new(last.node(), 0));
        let entries = self.iter_from(first);
        entries.take_while(move |(origin, _)| *origin <= last)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the index of `origin`, or the index at which it would be inserted.
    #[inline]
    pub(super) fn find(&self, origin: ReplicaId) -> Result<usize, usize> {
        let ids = self.ids();
        // Fast path: most lists are built in ascending order.
        if ids.last().is_none_or(|last| *last < origin) {
            return Err(ids.len());
        }
        ids.binary_search(&origin)
    }

    #[inline]
    pub(super) fn get(&self, origin: ReplicaId) -> Option<&Seqs> {
        let Lists { ids, seqs } = self.0.as_deref()?;
        let at = match &ids[..] {
            few if few.len() <= SHARING_THRESHOLD => few.iter().position(|id| *id == origin),
            many => many.binary_search(&origin).ok(),
        };
        seqs.get(at?)
    }

    pub(super) fn get_mut(&mut self, origin: ReplicaId) -> Option<&mut Seqs> {
        let at = self.find(origin).ok()?;
        self.seqs_mut().get_mut(at)
    }

    /// Returns the sequence number sets for modification. The id list stays shared.
    pub(super) fn seqs_mut(&mut self) -> &mut [Seqs] {
        let lists = self.0.as_mut().map(Arc::make_mut);
        lists.map_or(&mut [], |lists| &mut lists.seqs[..])
    }

    pub(super) fn insert(&mut self, origin: ReplicaId, seqs: Seqs) {
        let found = self.find(origin);
        let Some(lists) = &mut self.0 else {
            let (ids, seqs) = (Ids::Owned(List::from([origin])), List::from([seqs]));
            self.0 = Some(Arc::new(Lists { ids, seqs }));
            return;
        };
        let lists = Arc::make_mut(lists);
        match found {
            Ok(at) => lists.seqs[at] = seqs,
            Err(at) if at == lists.seqs.len() => {
                lists.ids.to_mut().push(origin);
                lists.seqs.push(seqs);
            }
            Err(at) => {
                lists.ids.to_mut().insert(at, origin);
                lists.seqs.insert(at, seqs);
            }
        }
    }

    pub(super) fn remove(&mut self, origin: ReplicaId) {
        let Ok(at) = self.find(origin) else { return };
        if self.len() == 1 {
            self.0 = None;
        }
        if let Some(lists) = &mut self.0 {
            let lists = Arc::make_mut(lists);
            lists.ids.to_mut().remove(at);
            lists.seqs.remove(at);
        }
    }

    /// Shares the id list of `other` if it equals ours, to avoid storing a long list twice.
    pub(super) fn share_ids(&mut self, other: &Self) {
        if let (Some(ours), Some(theirs)) = (&mut self.0, &other.0)
            && matches!(theirs.ids, Ids::Shared(_))
            && !ours.ids.same(&theirs.ids)
            && ours.ids == theirs.ids
        {
            Arc::make_mut(ours).ids = theirs.ids.clone();
        }
    }

    /// Returns whether `other` contains all our events, or `None` unless both have the same,
    /// non-empty list of origins.
    pub(super) fn is_subset_if_same_origins(&self, other: &Self) -> Option<bool> {
        let (Some(ours), Some(theirs)) = (&self.0, &other.0) else {
            return None;
        };
        let mut both = ours.seqs.iter().zip(&theirs.seqs);
        (ours.ids == theirs.ids).then(|| both.all(|(ours, theirs)| ours.is_subset(theirs)))
    }

    /// Adds the events of `other` if it has the same origins. Otherwise returns `false` and changes
    /// nothing.
    ///
    /// If `other` contains all our events, the two share their storage afterwards.
    pub(super) fn union_if_same_origins(&mut self, other: &Self) -> bool {
        let (ours, theirs) = match (&self.0, &other.0) {
            _ if self.same(other) => return true,
            (Some(ours), Some(theirs)) if ours.ids == theirs.ids => (&ours.seqs, &theirs.seqs),
            _ => return false,
        };
        let (mut is_superset, mut is_subset) = (true, true);
        for (ours, theirs) in ours.iter().zip(theirs) {
            is_superset = is_superset && theirs.is_subset(ours);
            is_subset = is_subset && ours.is_subset(theirs);
            if !is_superset && !is_subset {
                break;
            }
        }
        if is_subset {
            self.0.clone_from(&other.0);
        } else if !is_superset {
            for (ours, theirs) in self.seqs_mut().iter_mut().zip(theirs) {
                ours.union(theirs);
            }
        }
        true
    }
}
