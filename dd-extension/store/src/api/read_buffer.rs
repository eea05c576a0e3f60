//! The buffer into which a thread copies a value, so that its closure runs without the replica lock.
//!
//! Each thread keeps its buffer between reads. A read then allocates nothing, and writes to no shared
//! memory but the lock.

use std::any::TypeId;
use std::cell::Cell;

use crdt_core::Crdt;
use crdt_core::kernel::{NodeBuffer, NodeRef};

use crate::error::StoreError;
use crate::state::Inner;
use crate::state::reads::OnMismatch;

thread_local! {
    static BUFFER: Cell<Option<Box<ReadBuffer>>> = const { Cell::new(None) };
}

#[derive(Default)]
struct ReadBuffer {
    /// The type that this thread read last.
    type_id: Option<TypeId>,
    /// The shape (type name) of that type.
    shape: String,
    node: NodeBuffer,
}

/// Passes a copy of the value at `key` to `read`.
#[inline]
pub(super) fn read<T: Crdt, R>(
    store: &Inner,
    key: &[u8],
    read: impl FnOnce(T::View<'_>) -> R,
) -> Result<R, StoreError> {
    // The thread-local is empty inside the closure of another read, and gone if a destructor reads
    // while the thread exits.
    let kept = BUFFER.try_with(Cell::take).ok().flatten();
    let mut buffer = kept.unwrap_or_default();
    if buffer.type_id != Some(TypeId::of::<T>()) {
        buffer.type_id = Some(TypeId::of::<T>());
        buffer.shape.clear();
        T::shape(&mut buffer.shape);
    }
    let result = read(T::view(buffer.copy(store, key)?));
    buffer.node.release();
    BUFFER.try_with(|kept| kept.set(Some(buffer))).unwrap_or(());
    Ok(result)
}

impl ReadBuffer {
    /// Copies the value at `key`. This is not generic, so it is only compiled once.
    fn copy(&mut self, store: &Inner, key: &[u8]) -> Result<Option<NodeRef<'_>>, StoreError> {
        let (shape, buffer) = (self.shape.as_bytes(), &mut self.node);
        // `if_loaded` would move the large result twice more.
        let load = store.last_load()?;
        store.look_up(key, shape, OnMismatch::Report, move |stored| {
            store.check_no_load_since(load)?;
            stored.check_type()?;
            Ok(stored.visible().map(move |node| buffer.copy(node)))
        })
    }
}
