//! Read-only snapshots of a standalone value.

use core::fmt;
use core::marker::PhantomData;

use dd_crdt_kernel::Node;

use crate::types::Crdt;

/// A value as it was when [`Causal::snapshot`](crate::Causal::snapshot) was called.
///
/// It shares its memory with the value, and keeps alive the parts that have changed since.
///
/// ```
/// use crdt_core::{Causal, LwwMap, ReplicaId, Timestamp};
///
/// let now = Timestamp::from_millis(1);
/// let mut ann = Causal::<LwwMap<u32, String>>::new(ReplicaId::new(1, 1));
/// let mut bob = Causal::<LwwMap<u32, String>>::new(ReplicaId::new(2, 1));
/// ann.update_at(now, |notes| notes.insert(&1, "milk"))?;
/// bob.update_at(now, |notes| notes.insert(&2, "bread"))?;
///
/// let before = ann.snapshot();
/// ann.merge(&bob)?;
/// let changed = before.view().differences(&ann.view());
/// assert!(changed.map(|(key, _old, _new)| key).eq([2]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct CausalSnapshot<T> {
    root: Node,
    value: PhantomData<T>,
}

impl<T> CausalSnapshot<T> {
    pub(crate) fn new(root: &Node) -> Self {
        Self {
            root: root.clone(),
            value: PhantomData,
        }
    }
}

impl<T: Crdt> CausalSnapshot<T> {
    /// Returns a read-only view of the value.
    pub fn view(&self) -> T::View<'_> {
        T::view((!self.root.is_empty()).then(|| self.root.as_ref()))
    }
}

impl<T> Clone for CausalSnapshot<T> {
    fn clone(&self) -> Self {
        Self::new(&self.root)
    }
}

impl<T: Crdt> fmt::Debug for CausalSnapshot<T>
where
    for<'a> T::View<'a>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CausalSnapshot").field(&self.view()).finish()
    }
}
