//! Ties the copies on devices to their document, although a sync message does not name one.
//!
//! A *mark* is an event without data, whose replica ID is derived from a document's key. Each node
//! adds it to the value that it loads, and devices save and send it with their context, in any
//! version. All nodes add the same event, so it needs no write.
//!
//! An *adoption* is a stored event of the same kind. Its ID is derived from the document's key and
//! another one's mark, so it means nothing in a third document. Both IDs are part of a stored format.

use crdt_core::kernel::UntypedValue;
use crdt_core::{Context, ReplicaId, holds};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::DocumentError;

/// The node halves of the IDs of marks and of adoptions.
const MARK: u64 = u64::from_be_bytes(*b"doc-mark");
const ADOPTION: u64 = u64::from_be_bytes(*b"adoption");

fn mark_of(key: &str) -> ReplicaId {
    ReplicaId::new(MARK, xxh3_64(key.as_bytes()))
}

fn adoption_of(key: &str, mark: ReplicaId) -> ReplicaId {
    let hash = xxh3_64_with_seed(key.as_bytes(), mark.incarnation());
    ReplicaId::new(ADOPTION, hash)
}

fn marks_in(context: &Context) -> impl Iterator<Item = ReplicaId> {
    let ids = context.iter().map(|(id, _)| id);
    ids.filter(|id| id.node() == MARK)
}

/// Marks `value` as the document at `key`, unless it is empty. A device that has only polled an unused
/// name has nothing to protect.
pub(crate) fn mark(value: &mut UntypedValue, key: &str) {
    if !value.context().is_empty() && holds!("documents-are-marked") {
        value.add_mark(mark_of(key));
    }
}

/// Returns `value` without the mark of the document at `key`, to be stored.
pub(crate) fn unmarked(value: &UntypedValue, key: &str) -> UntypedValue {
    let mut value = value.clone();
    value.remove_mark(mark_of(key));
    value
}

/// Lets the document at `key`, whose value is `value`, accept the copies of that at `old_key`.
pub(crate) fn adopt(value: &mut UntypedValue, key: &str, old_key: &str) {
    value.add_mark(adoption_of(key, mark_of(old_key)));
    // A viewer can't bring its old mark, and would never be in sync without it.
    value.add_mark(mark_of(old_key));
}

/// Removes the marks of `value` that `kept` lacks. An export would otherwise let the devices of one
/// document sync with all its copies.
pub(crate) fn remove_marks(value: &mut UntypedValue, kept: &Context) {
    for id in Vec::from_iter(marks_in(value.context())) {
        if kept.get(id).is_none() && holds!("exports-have-no-marks") {
            value.remove_mark(id);
        }
    }
}

/// Fails if `sender` is the context of a copy that only belongs to other documents than that at `key`,
/// whose stored context is `ours`.
pub(crate) fn check(sender: &Context, ours: &Context, key: &str) -> Result<(), DocumentError> {
    let own = mark_of(key);
    let is_accepted = |mark| mark == own || ours.get(adoption_of(key, mark)).is_some();
    let mut marks = marks_in(sender).peekable();
    match marks.peek().is_none() || marks.any(is_accepted) {
        true => Ok(()),
        false => Err(DocumentError::OtherDocument),
    }
}
