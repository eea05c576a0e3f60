//! Removes the seals that a peer already knows from a context, and puts them back on arrival.

use crdt_core::Context;

/// Returns `context` without the seals that `known` has too. Takes O(1) if they have the same ones.
pub fn omit(context: &Context, known: &Context) -> Context {
    if known.seals().is_empty() {
        return context.clone();
    }
    let mut rest = context.unsealed();
    if context.seals() != known.seals() {
        for (last, digest) in context.seals().iter() {
            if known.seals().digest_of(last) != Some((last, digest)) {
                rest.seal(last, digest);
            }
        }
    }
    rest
}

/// Returns `context` with the seals of `known` added.
pub fn restore(context: &Context, known: &Context) -> Context {
    if known.seals().is_empty() {
        return context.clone();
    }
    let mut whole = context.with_seals_of(known);
    if context.seals() != known.seals() {
        for (last, digest) in context.seals().iter() {
            whole.seal(last, digest);
        }
    }
    whole
}
