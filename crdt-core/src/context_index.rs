//! Names replica ids by their positions in a context that the reader already has.
//!
//! An id takes 16 bytes, and an old value has thousands. A set of positions takes a few bytes if it
//! has few of them or nearly all, and at worst 1.5 bits per id of the context.
//!
//! ```text
//! positions = length, and that many bytes of (skipped taken)*, padded with zero bits
//! skipped   = the number of positions that are not in the set, plus 1 in the first pair
//! taken     = the number of positions that are
//! context   = positions of the equal entries, positions of the changed ones, their seqs,
//!             and the remaining entries as `Context::encode` writes them
//! ```
//!
//! Both numbers use the gamma code of Elias, *Universal Codeword Sets and Representations of the
//! Integers* (1975), from the highest bit of each byte.

use alloc::vec::Vec;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

use crate::{Context, ReplicaId, Seqs};

const INVALID: DecodeError = DecodeError::Invalid("position of a replica id");

/// The entries of a context, sorted by id.
pub(crate) struct ContextIndex<'a> {
    pub(crate) context: &'a Context,
    ids: &'a [ReplicaId],
    seqs: &'a [Seqs],
}

impl<'a> ContextIndex<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        let (ids, seqs) = context.as_slices();
        Self { context, ids, seqs }
    }

    /// Returns the position of `id` and its events.
    pub(crate) fn find(&self, id: ReplicaId) -> Option<(usize, &'a Seqs)> {
        let at = self.ids.binary_search(&id).ok()?;
        Some((at, &self.seqs[at]))
    }

    /// Writes `positions`, which must ascend.
    pub(crate) fn encode_positions(positions: &[usize], w: &mut Writer) {
        let mut bits = BitWriter::default();
        let mut end = 0;
        for run in positions.chunk_by(|one, next| one + 1 == *next) {
            bits.gamma(run[0] - end + usize::from(end == 0));
            bits.gamma(run.len());
            end = run[0] + run.len();
        }
        w.bytes(&bits.bytes);
    }

    /// Reads a set of positions, and returns the entries at them.
    pub(crate) fn decode_positions(
        &self,
        r: &mut Reader<'_>,
    ) -> Result<Vec<(ReplicaId, &'a Seqs)>, DecodeError> {
        let bytes = r.bytes()?.iter();
        let mut bits = bytes.flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1 == 1));
        let mut found = Vec::new();
        let mut rest = self.ids;
        while let Some(skipped) = read_gamma(&mut bits)? {
            let taken = read_gamma(&mut bits)?.ok_or(INVALID)?;
            rest = rest
                .get(skipped - usize::from(found.is_empty())..)
                .ok_or(INVALID)?;
            let seqs = &self.seqs[self.ids.len() - rest.len()..];
            let ids = rest.split_off(..taken).ok_or(INVALID)?;
            found.extend(ids.iter().copied().zip(seqs));
        }
        Ok(found)
    }

    /// Writes `other` as its differences from the indexed context.
    pub(crate) fn encode_context(&self, other: &Context, w: &mut Writer) {
        let mut equal = Vec::new();
        let mut changed = Vec::new();
        let mut changed_seqs = Writer::new();
        let mut unknown = Context::new().with_seals_of(other);
        for (id, seqs) in other.iter() {
            match self.find(id) {
                Some((at, indexed)) if indexed == seqs => equal.push(at),
                Some((at, _)) => {
                    changed.push(at);
                    seqs.encode(&mut changed_seqs);
                }
                None => unknown.set(id, seqs.clone()),
            }
        }
        Self::encode_positions(&equal, w);
        Self::encode_positions(&changed, w);
        w.raw(changed_seqs.written());
        unknown.encode(w);
    }

    /// Reads the output of [`encode_context`](Self::encode_context).
    pub(crate) fn decode_context(&self, r: &mut Reader<'_>) -> Result<Context, DecodeError> {
        let mut context = self.decode_part(r)?;
        let mut changed = Context::new();
        for (id, _) in self.decode_positions(r)? {
            changed.set(id, Seqs::decode(r)?);
        }
        context.union(&changed);
        context.union(&Context::decode(r)?);
        Ok(context)
    }

    /// Reads a set of positions, and returns that part of the indexed context.
    pub(crate) fn decode_part(&self, r: &mut Reader<'_>) -> Result<Context, DecodeError> {
        let entries = self.decode_positions(r)?;
        if entries.len() == self.ids.len() {
            return Ok(self.context.unsealed());
        }
        Ok(self.context.restrict(entries.into_iter().map(|(id, _)| id)))
    }
}

/// Estimates the heap size of `context` in bytes, as if it shared no memory.
pub(crate) fn heap_bytes(context: &Context) -> usize {
    let gaps: usize = context.iter().map(|(_, seqs)| seqs.gaps()).sum();
    32 * (context.entries() + gaps)
}

#[derive(Default)]
struct BitWriter {
    bytes: Vec<u8>,
    len: usize,
}

impl BitWriter {
    /// Writes `n`, which must not be 0, after one zero for each of its bits but the first.
    fn gamma(&mut self, n: usize) {
        let highest = n.ilog2() as usize;
        self.len += 2 * highest + 1;
        self.bytes.resize(self.len.div_ceil(8), 0);
        for bit in (0..=highest).filter(|bit| n >> bit & 1 == 1) {
            let at = self.len - 1 - bit;
            self.bytes[at / 8] |= 0x80 >> (at % 8);
        }
    }
}

/// Reads one number. Returns `None` if only zeros are left.
fn read_gamma(bits: &mut impl Iterator<Item = bool>) -> Result<Option<usize>, DecodeError> {
    let Some(highest) = bits.position(|bit| bit) else {
        return Ok(None);
    };
    let mut n = 1_usize;
    for _ in 0..highest {
        n = n.checked_mul(2).ok_or(INVALID)? + usize::from(bits.next().ok_or(INVALID)?);
    }
    Ok(Some(n))
}
