//! Releases the spare capacity of vectors.
//!
//! These functions move the items to a new allocation, because an allocator may ignore a request to
//! shrink in place. mimalloc does so if most of the allocation stays in use.

use alloc::vec::Vec;

/// Minimum spare capacity in bytes that is worth releasing after a removal.
const MIN_RELEASED_BYTES: usize = 512;

/// Reduces the capacity of `items` to `capacity`, or to its length if that is greater.
#[inline]
pub fn shrink_to<T>(items: &mut Vec<T>, capacity: usize) {
    let capacity = capacity.max(items.len());
    if items.capacity() > capacity {
        let mut exact = Vec::with_capacity(capacity);
        exact.append(items);
        *items = exact;
    }
}

/// Reduces the capacity of `items` to its length.
#[inline]
pub fn shrink_to_fit<T>(items: &mut Vec<T>) {
    shrink_to(items, 0);
}

/// Shrinks `bytes` if it is more than a third empty, so that removals free memory.
#[inline]
pub fn shrink_if_sparse(bytes: &mut Vec<u8>) {
    if bytes.capacity() - bytes.len() > MIN_RELEASED_BYTES.max(bytes.len() / 2) {
        shrink_to_fit(bytes);
    }
}
