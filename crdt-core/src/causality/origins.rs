//! The events seen of each origin, as two lists: the ids, and what was seen beside them.
//!
//! Most contexts of a cluster have the same origins, and share one list of ids. Where many nodes write, everything that
//! replicas do with contexts is a walk over the other lists in step; in a tree it would take ten times as long.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;

use smallvec::{SmallVec, smallvec};

use crate::ReplicaId;
use crate::causality::seqs::Seqs;

/// Up to so many ids are not worth a list of their own.
const FEW: usize = 8;

/// Each push and each tombstone makes contexts. With the origins of a small cluster one takes a single allocation.
type List<T> = SmallVec<[T; 3]>;

/// Origins in order, each with what was seen of it. Cloning is O(1), and so is adding one behind all others. Any other new
/// one moves those behind it.
#[derive(Clone, Default)]
pub(super) struct Origins(Option<Arc<Lists>>);

#[derive(Clone, PartialEq, Eq)]
struct Lists {
    ids: Ids,
    /// As many.
    seqs: List<Seqs>,
}

enum Ids {
    Own(List<ReplicaId>),
    Shared(Arc<List<ReplicaId>>),
}

impl Deref for Ids {
    type Target = List<ReplicaId>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Self::Own(ids) => ids,
            Self::Shared(ids) => ids,
        }
    }
}

impl Clone for Ids {
    fn clone(&self) -> Self {
        match self {
            Self::Own(ids) if ids.len() > FEW => Self::Shared(Arc::new(ids.clone())),
            Self::Own(ids) => Self::Own(List::from_slice(ids)),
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
    fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Shared(a), Self::Shared(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    fn to_mut(&mut self) -> &mut List<ReplicaId> {
        match self {
            Self::Own(ids) => ids,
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
    /// Takes entries in order.
    pub(super) fn from_sorted(ids: Vec<ReplicaId>, seqs: Vec<Seqs>) -> Self {
        debug_assert!(ids.is_sorted_by(|a, b| a < b) && ids.len() == seqs.len());
        let ids = match ids.len() {
            0 => return Self::default(),
            1..=FEW => Ids::Own(ids.into()),
            _ => Ids::Shared(Arc::new(ids.into())),
        };
        let seqs = seqs.into();
        Self(Some(Arc::new(Lists { ids, seqs })))
    }

    #[inline]
    pub(super) fn ids(&self) -> &[ReplicaId] {
        self.0.as_ref().map_or(&[], |lists| &lists.ids[..])
    }

    /// In the order of the ids.
    #[inline]
    pub(super) fn seqs(&self) -> &[Seqs] {
        self.0.as_ref().map_or(&[], |lists| &lists.seqs[..])
    }

    /// Whether both are clones of one and neither was written since. `false` does not say that they differ.
    pub(super) fn same(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ids().len()
    }

    /// The entries from one on.
    pub(super) fn iter_from(&self, at: usize) -> impl Iterator<Item = (ReplicaId, &Seqs)> {
        let ids = self.ids()[at..].iter().copied();
        ids.zip(&self.seqs()[at..])
    }

    /// The entries of a node's incarnations up to this one.
    pub(super) fn up_to(&self, last: ReplicaId) -> impl Iterator<Item = (ReplicaId, &Seqs)> {
        let (Ok(first) | Err(first)) = self.find(ReplicaId::new(last.node(), 0));
        let entries = self.iter_from(first);
        entries.take_while(move |(origin, _)| *origin <= last)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Where an origin stands, or would.
    pub(super) fn find(&self, origin: ReplicaId) -> Result<usize, usize> {
        let ids = self.ids();
        // Most lists are written in order.
        if ids.last().is_none_or(|last| *last < origin) {
            return Err(ids.len());
        }
        ids.binary_search(&origin)
    }

    pub(super) fn get(&self, origin: ReplicaId) -> Option<&Seqs> {
        let Lists { ids, seqs } = self.0.as_deref()?;
        let at = match &ids[..] {
            few if few.len() <= FEW => few.iter().position(|id| *id == origin),
            many => many.binary_search(&origin).ok(),
        };
        seqs.get(at?)
    }

    pub(super) fn get_mut(&mut self, origin: ReplicaId) -> Option<&mut Seqs> {
        let at = self.find(origin).ok()?;
        self.seqs_mut().get_mut(at)
    }

    /// The ids stay as they are.
    pub(super) fn seqs_mut(&mut self) -> &mut [Seqs] {
        let lists = self.0.as_mut().map(Arc::make_mut);
        lists.map_or(&mut [], |lists| &mut lists.seqs[..])
    }

    pub(super) fn insert(&mut self, origin: ReplicaId, seqs: Seqs) {
        let found = self.find(origin);
        let Some(lists) = &mut self.0 else {
            let (ids, seqs) = (Ids::Own(smallvec![origin]), smallvec![seqs]);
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

    /// Shares the ids of another if they are the same: each list of many takes memory.
    pub(super) fn share_ids(&mut self, other: &Self) {
        if let (Some(ours), Some(theirs)) = (&mut self.0, &other.0)
            && matches!(theirs.ids, Ids::Shared(_))
            && !ours.ids.same(&theirs.ids)
            && ours.ids == theirs.ids
        {
            Arc::make_mut(ours).ids = theirs.ids.clone();
        }
    }

    /// Returns true if another with the same origins has all events of this one; `None` if it has others.
    pub(super) fn is_subset_in_step(&self, other: &Self) -> Option<bool> {
        let (Some(ours), Some(theirs)) = (&self.0, &other.0) else {
            return None;
        };
        let mut both = ours.seqs.iter().zip(&theirs.seqs);
        (ours.ids == theirs.ids).then(|| both.all(|(ours, theirs)| ours.is_subset(theirs)))
    }

    /// Takes in the events of another with the same origins. Returns false, and changes nothing, if it has others. If one of
    /// the two has all events of the other, they share them afterwards.
    pub(super) fn join_in_step(&mut self, other: &Self) -> bool {
        let (ours, theirs) = match (&self.0, &other.0) {
            _ if self.same(other) => return true,
            (Some(ours), Some(theirs)) if ours.ids == theirs.ids => (&ours.seqs, &theirs.seqs),
            _ => return false,
        };
        let (mut has_all, mut lacks_none) = (true, true);
        for (ours, theirs) in ours.iter().zip(theirs) {
            has_all = has_all && theirs.is_subset(ours);
            lacks_none = lacks_none && ours.is_subset(theirs);
            if !has_all && !lacks_none {
                break;
            }
        }
        if lacks_none {
            self.0.clone_from(&other.0);
        } else if !has_all {
            for (ours, theirs) in self.seqs_mut().iter_mut().zip(theirs) {
                ours.union(theirs);
            }
        }
        true
    }
}
