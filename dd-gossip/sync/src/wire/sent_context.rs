//! A context as the last field of a frame, with or without its seals.
//!
//! ```text
//! sent-context = context sum?
//! ```
//!
//! A context keeps a seal for every node name that has ever written. Sending them all would make
//! each acknowledgement grow with the age of the cluster, until it no longer fits in a frame. An
//! *abridged* context has their `sum` instead, as 8 bytes. The receiver puts back seals that it
//! has, if they have that sum, so no frame depends on another. The seals themselves travel in
//! context reports and syncs, which are split into frames.

use crdt_core::Context;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};

use crate::wire::frame::MAX_CONTEXT;

/// The encoded size of a seal in bytes, at most.
const SEAL_SIZE: usize = 28;

/// A context that may be abridged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentContext {
    context: Context,
    /// The sum of the seals that `context` omits.
    omitted_seals: Option<u64>,
}

impl From<Context> for SentContext {
    fn from(context: Context) -> Self {
        Self {
            context,
            omitted_seals: None,
        }
    }
}

impl SentContext {
    /// Abridges `context`. Only send the result to a peer that has announced support for it.
    pub fn abridged(context: &Context) -> Self {
        Self {
            context: context.unsealed(),
            omitted_seals: (!context.seals().is_empty()).then(|| context.seals().sum()),
        }
    }

    /// Returns whether this fits in a frame.
    pub fn fits(&self) -> bool {
        SEAL_SIZE * self.context.seals().len() <= MAX_CONTEXT
            && self.context.truncated(MAX_CONTEXT) == self.context
    }

    /// Returns the events that the sender has in any case, whatever its seals are.
    pub fn known_part(&self) -> &Context {
        &self.context
    }

    /// Returns the sender's context, unless it is abridged and none of `known` has its seals.
    pub fn expand<'a>(&self, known: impl IntoIterator<Item = &'a Context>) -> Option<Context> {
        let Some(sum) = self.omitted_seals else {
            return Some(self.context.clone());
        };
        let sealed = known.into_iter().find(|it| it.seals().sum() == sum)?;
        Some(self.context.with_seals_of(sealed))
    }

    pub(super) fn encode(&self, w: &mut Writer) {
        self.context.encode(w);
        if let Some(sum) = self.omitted_seals {
            w.raw(&sum.to_be_bytes());
        }
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let context = Context::decode(r)?;
        let omitted_seals = match context.seals().is_empty() && r.remaining() >= size_of::<u64>() {
            true => Some(u64::from_be_bytes(r.array()?)),
            false => None,
        };
        Ok(Self {
            context,
            omitted_seals,
        })
    }
}

#[cfg(test)]
mod tests {
    use crdt_core::ReplicaId;
    use crdt_core::kernel::Dot;

    use super::*;

    fn context(names: u64) -> Context {
        let mut context = Context::new();
        (1..=names).for_each(|name| context.seal(ReplicaId::new(name, 1), name));
        context.insert(Dot::new(ReplicaId::new(0, 1), 1));
        context
    }

    fn encode(sent: &SentContext) -> Vec<u8> {
        let mut w = Writer::new();
        sent.encode(&mut w);
        let bytes = w.finish();
        assert_eq!(
            &SentContext::decode(&mut Reader::new(&bytes)).unwrap(),
            sent
        );
        bytes
    }

    #[test]
    fn an_abridged_context_is_the_unsealed_one_and_eight_bytes() {
        let (all, unsealed) = (context(3000), encode(&context(0).into()));
        assert!(!SentContext::from(all.clone()).fits());
        let abridged = SentContext::abridged(&all);
        let sum = all.seals().sum().to_be_bytes();
        assert_eq!(encode(&abridged), [&unsealed[..], &sum].concat());
        assert_eq!(encode(&SentContext::abridged(&context(0))), unsealed);
    }

    #[test]
    fn only_the_same_seals_are_put_back() {
        let abridged = SentContext::abridged(&context(3));
        assert_eq!(abridged.expand([&context(2), &context(4)]), None);
        assert_eq!(
            abridged.expand([&context(2), &context(3)]),
            Some(context(3))
        );
    }
}
