//! Numbered values of a given size.

use dd_extension::types::LwwRegister;
use dd_extension::{Key, Keys, Store};

pub(crate) const KB: u64 = 1000;
pub(crate) const MB: u64 = 1000 * KB;
pub(crate) const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");

pub(crate) fn key(n: usize) -> Key<LwwRegister<String>> {
    VALUES.key(format_args!("{n:04}"))
}

pub(crate) fn write(store: &Store, n: usize, bytes: u64) {
    let text = "x".repeat(bytes as usize);
    store.update(&key(n), |value| value.set(&text)).unwrap();
}

pub(crate) fn has(store: &Store, n: usize) -> bool {
    store.get(&key(n)).unwrap().exists()
}
