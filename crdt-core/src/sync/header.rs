//! The start of a sync message, inside its [envelope](crate::checksummed).
//!
//! ```text
//! message = flags sent received known_events context_hash digest entries [changes | value]
//! flags   = the sum of: 1 if the sender wants an answer
//!                       2 if it wants the whole value, or 4 if it has found a divergence
//!                       8 if changes follow, or 16 if its whole value follows
//! value   = floor unit, as in `Causal::encode`
//! sent, received = session (4 bytes), number
//! ```

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

use crate::checksummed::{hash, short_hash};
use crate::{Context, ReplicaId};

/// A hash of a replica id, which tells the starts of one peer apart.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Session([u8; 4]);

impl Session {
    pub(super) fn of(replica: ReplicaId) -> Self {
        Self(short_hash(&replica.to_bytes()))
    }
}

/// Identifies a message among those that one replica sends to one peer. Numbers start at 1.
#[derive(Clone, Copy, Default)]
pub(super) struct MessageId {
    pub(super) session: Session,
    pub(super) number: u64,
}

impl MessageId {
    fn encode(self, w: &mut Writer) {
        w.raw(&self.session.0);
        w.varint(self.number);
    }

    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            session: Session(r.array()?),
            number: r.varint()?,
        })
    }
}

/// What one replica has concluded about the other's value.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing suggests a contradiction.
    #[default]
    Consistent = 0,
    /// Its changes or its digest did not fit, so it has to send its whole value.
    Suspect = 1,
    /// The two values contradict each other, so no more data is exchanged.
    Diverged = 2,
}

/// What follows the header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Body {
    Empty = 0,
    Changes = 1,
    Whole = 2,
}

pub(super) struct Header {
    pub(super) wants_answer: bool,
    pub(super) verdict: Verdict,
    pub(super) body: Body,
    pub(super) sent: MessageId,
    /// The newest message that the sender has received.
    pub(super) received: MessageId,
    /// The number of events in the receiver's context as the sender knows it, or 0 if it doesn't.
    pub(super) known_events: u64,
    /// The [hash](hash_context) of the sender's context.
    pub(super) context_hash: [u8; 8],
    /// The [digest](crate::digest) of the sender's value.
    pub(super) digest: u64,
    /// The entries of the sender's context that the receiver may not know. Before a whole value,
    /// these are all of them.
    pub(super) entries: Context,
}

impl Header {
    pub(super) fn encode(&self, w: &mut Writer) {
        w.byte(u8::from(self.wants_answer) | (self.verdict as u8) << 1 | (self.body as u8) << 3);
        self.sent.encode(w);
        self.received.encode(w);
        w.varint(self.known_events);
        w.raw(&self.context_hash);
        w.raw(&self.digest.to_le_bytes());
        self.entries.encode(w);
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const INVALID: DecodeError = DecodeError::Invalid("flags of a sync message");
        let flags = r.byte()?;
        Ok(Self {
            wants_answer: flags & 1 == 1,
            verdict: match flags >> 1 & 3 {
                0 => Verdict::Consistent,
                1 => Verdict::Suspect,
                2 => Verdict::Diverged,
                _ => return Err(INVALID),
            },
            body: match flags >> 3 {
                0 => Body::Empty,
                1 => Body::Changes,
                2 => Body::Whole,
                _ => return Err(INVALID),
            },
            sent: MessageId::decode(r)?,
            received: MessageId::decode(r)?,
            known_events: r.varint()?,
            context_hash: r.array()?,
            digest: u64::from_le_bytes(r.array()?),
            entries: Context::decode(r)?,
        })
    }

    /// Returns the sender's context, if adding the listed entries to `known` produces it.
    pub(super) fn complete(&self, known: &Context) -> Option<Context> {
        let mut context = known.clone();
        context.union(&self.entries);
        (hash_context(&context) == self.context_hash).then_some(context)
    }
}

pub(super) fn hash_context(context: &Context) -> [u8; 8] {
    let mut w = Writer::with_room(20 * context.entries() + 1);
    context.encode(&mut w);
    hash(w.written())
}
