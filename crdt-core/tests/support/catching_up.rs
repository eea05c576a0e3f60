//! Helpers that reconcile one store with another and observe the resulting changes.

use std::collections::BTreeMap;

use crdt_core::kernel::{ChangeObserver, Comparison, Dot, DotStore, Entry, EntryRef};
use crdt_core::{Context, Name, Path};

/// Returns the comparison that `to` would receive from `from` during reconciliation, ready to
/// commit.
pub(crate) fn staged(from: &DotStore, to: &DotStore) -> Comparison {
    let mut comparison = Comparison::default();
    let parts = from.compare(to.context());
    parts.for_each(|part| comparison.stage(part));
    comparison
}

/// Returns the dots that are live in the store `of` but that the sender has removed: they are in
/// the sender's context `seen`, and its `comparison` does not list them as live.
fn unconfirmed(of: &DotStore, comparison: &Comparison, seen: &Context) -> Vec<(Path, Dot)> {
    let mut out = Vec::new();
    of.root().visit(&mut Vec::new(), &mut |path, entry| {
        if seen.contains(entry.dot) && !comparison.kept().contains(entry.dot) {
            out.push((path.into(), entry.dot));
        }
    });
    out
}

/// Applies `comparison`, which `from` sent, to the store `to`.
pub(crate) fn commit(
    to: &mut DotStore,
    comparison: &Comparison,
    from: &DotStore,
    follow: &mut dyn ChangeObserver,
) {
    let unconfirmed = unconfirmed(to, comparison, from.context());
    to.commit(
        comparison,
        from.context(),
        from.floor(),
        unconfirmed,
        follow,
    );
}

/// Returns the state of `to` after reconciling with `from`, and asserts that the observer was
/// notified of every change.
pub(crate) fn caught_up(from: &DotStore, to: &DotStore) -> DotStore {
    let (mut out, mut followed) = (to.clone(), ObservedEntries::of(to));
    let comparison = staged(from, to);
    commit(&mut out, &comparison, from, &mut followed);
    assert_eq!(followed, ObservedEntries::of(&out));
    out
}

/// A copy of the live entries, maintained only from change notifications.
#[derive(Debug, PartialEq)]
struct ObservedEntries(BTreeMap<(Path, Dot), Entry>);

impl ObservedEntries {
    fn of(store: &DotStore) -> Self {
        let mut live = BTreeMap::new();
        store.root().visit(&mut Vec::new(), &mut |path, entry| {
            live.insert((path.into(), entry.dot), entry.to_entry());
        });
        Self(live)
    }
}

impl ChangeObserver for ObservedEntries {
    fn follow(
        &mut self,
        path: &[Name],
        gone: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        if let Some(entry) = gone {
            let was = self.0.remove(&(path.into(), entry.dot));
            assert_eq!(was, Some(entry.to_entry()), "{path:?}");
        }
        if let Some(entry) = new {
            let was = self.0.insert((path.into(), entry.dot), entry.to_entry());
            assert_eq!(was, None, "{path:?}");
        }
        0
    }
}

/// Counts the notifications that change an entry.
impl ChangeObserver for Changes {
    fn follow(
        &mut self,
        _: &[Name],
        gone: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        self.0 += usize::from(gone != new);
        0
    }
}

/// The number of changes observed.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Changes(pub(crate) usize);
