//! Random places.

/// A number below `end`; 0 if there is none.
pub(super) fn below(end: usize) -> usize {
    // Without randomness of the system the first is as good as any.
    let random = dd_store::host::random().unwrap_or(0);
    ((u128::from(random) * end as u128) >> 64) as usize
}
