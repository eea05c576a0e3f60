//! What a request may add to a document.

use crdt_core::kernel::{Allowance, Expansion, UntypedValue};

use crate::error::DocumentError;

/// Size in bytes by which the names in a request may exceed the request and the stored value.
/// Only long names that repeat under many keys come near it.
const MAX_EXTRA_NAMES: usize = 64 << 20;

/// Returns the allowance for a request of `len` bytes to the document `stored`. It leaves room for
/// all of that document, which a device may send back.
pub(crate) fn allowance(stored: &UntypedValue, len: usize) -> Allowance {
    Allowance::new(Expansion {
        names: len + stored.heap_bytes() + MAX_EXTRA_NAMES,
    })
}

/// Fails if the names in a request have exceeded `allowance`.
pub(crate) fn check_names(allowance: &Allowance) -> Result<(), DocumentError> {
    let (len, max) = (allowance.used.names, allowance.max.names);
    match len <= max {
        true => Ok(()),
        false => Err(DocumentError::TooLarge { len, max }),
    }
}
