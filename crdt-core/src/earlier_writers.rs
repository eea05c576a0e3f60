//! Keeps the earlier writers of a path out of an [ordered delta](crate::kernel::OrderedDelta).
//!
//! An overwrite absorbs the tombstone that it replaces, and so names all IDs that have ever written
//! there. The reader of an ordered delta already has that tombstone's event, so the writer leaves
//! those IDs out, and the reader copies them back.
//!
//! The copy only saves memory. Without it, the new tombstone does not absorb the old one, which then
//! stays and still covers the earlier writers. Version 0.1.7 reads the delta that way.
//!
//! One event can therefore have a short and a long tombstone on different replicas, and the
//! [check for reused IDs](crate::reused_id) must never compare their contents.

use alloc::borrow::Cow;

use dd_crdt_encoding::Name;
use dd_crdt_kernel::{DotStore, Tombstone, Unit};

use crate::Context;

/// Number of IDs in a tombstone above which its successor does not repeat them.
const MAX_REPEATED_IDS: usize = 16;

/// Removes the IDs that [`restore`] can copy from the tombstones of `base`.
pub(crate) fn omit(unit: &mut Unit, base: &DotStore) {
    for at_path in unit.tombstones.chunk_by_mut(|one, next| one.0 == next.0) {
        let [(path, new)] = at_path else { continue };
        let Some(old) = replaced(base, path, new) else {
            continue;
        };
        let mut kept = Context::new().with_seals_of(&new.seen);
        for (id, seqs) in new.seen.iter() {
            if old.get(id) != Some(seqs) {
                kept.set(id, seqs.clone());
            }
        }
        new.seen = kept;
    }
}

/// Undoes [`omit`], as far as `store` still has the replaced tombstones.
pub(crate) fn restore<'a>(unit: &'a Unit, store: &DotStore) -> Cow<'a, Unit> {
    let (mut restored, mut at) = (Cow::Borrowed(unit), 0);
    for at_path in unit.tombstones.chunk_by(|one, next| one.0 == next.0) {
        // With one tombstone per path, the IDs move from the old one, and are never multiplied.
        if let [(path, new)] = at_path
            && let Some(old) = replaced(store, path, new).filter(|old| !old.is_subset(&new.seen))
        {
            restored.to_mut().tombstones[at].1.seen.union(&old);
        }
        at += at_path.len();
    }
    restored
}

/// Returns the events that the large tombstones at `path` cover, if the author of `new` saw them.
fn replaced(store: &DotStore, path: &[Name], new: &Tombstone) -> Option<Context> {
    // A counter's resets stay side by side, and reading them all would slow down each one.
    if !new.cuts.is_empty() || store.context().contains(new.dot) {
        return None;
    }
    let mut covered = Context::new();
    for old in store.matching_tombstones_at(path, |dot| new.seen.contains(dot)) {
        let is_large = old.seen.origins() > MAX_REPEATED_IDS;
        if is_large && old.cuts.is_empty() && old.seen.is_subset(store.context()) {
            covered.union(&old.seen);
        }
    }
    (!covered.is_empty()).then_some(covered)
}
