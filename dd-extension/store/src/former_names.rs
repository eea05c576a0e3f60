//! Deprecated aliases that keep code written against earlier releases compiling.
#![allow(missing_docs, reason = "the deprecation notes name the replacements")]

use crdt_core::Limits;

use crate::{OpenBudgets, Store, StoreError};

// A re-export, because the variants of an enum cannot be imported through a type alias.
pub use crate::RestoreSource as Former;

#[deprecated(note = "renamed to `DEFAULT_ACCEPTED_LIMITS`")]
pub const ACCEPTED: Limits = crate::DEFAULT_ACCEPTED_LIMITS;

#[deprecated(note = "renamed to `CHUNK_SIZE`")]
pub const CHUNK: usize = crate::CHUNK_SIZE;

#[deprecated(note = "renamed to `MAX_PENDING_KEYS`")]
pub const MAX_DUE: usize = crate::MAX_PENDING_KEYS;

#[doc(hidden)]
impl Store {
    #[deprecated(note = "renamed to `publish_profile`")]
    pub async fn tell_profile(&self) {
        self.publish_profile().await;
    }
}

#[doc(hidden)]
impl OpenBudgets {
    #[deprecated(note = "renamed to `leased`")]
    pub fn in_hand(&self, name: &str) -> Result<u64, StoreError> {
        self.leased(name)
    }
}
