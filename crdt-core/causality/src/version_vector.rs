//! Version vectors: one sequence number per origin.

use alloc::vec::Vec;
use core::fmt;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

use crate::collections::cow_map::CowMap;
use crate::context::Context;
use crate::id::ReplicaId;
use crate::seqs::MAX_SEQ;

/// Maps each origin to its highest sequence number. A missing origin counts as 0.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct VersionVector {
    origins: CowMap<ReplicaId, u64>,
}

impl VersionVector {
    /// Creates an empty version vector.
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns `true` if every origin is at 0.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.origins.is_empty()
    }

    /// Returns the sequence number for `origin`, or 0 if it has no entry.
    #[inline]
    pub fn get(&self, origin: ReplicaId) -> u64 {
        self.origins.get(&origin).copied().unwrap_or(0)
    }

    /// Raises the entry for `origin` to at least `seq`.
    pub fn raise(&mut self, origin: ReplicaId, seq: u64) {
        if self.get(origin) < seq {
            self.origins.insert(origin, seq);
        }
    }

    /// Returns the entries that are greater than the corresponding entries in `other`.
    #[must_use]
    pub fn beyond(&self, other: &Self) -> Self {
        let mut out = Self::new();
        for (origin, seq) in self.iter().filter(|(o, seq)| *seq > other.get(*o)) {
            out.raise(origin, seq);
        }
        out
    }

    /// Merges `other` into `self` by taking the maximum for each origin.
    pub fn join(&mut self, other: &Self) {
        for (origin, seq) in other.iter() {
            self.raise(origin, seq);
        }
    }

    /// Removes the entries for origins that `context` has sealed, that is, recorded as departed
    /// with all their events seen.
    pub fn drop_sealed(&mut self, context: &Context) {
        if context.seals().is_empty() {
            return;
        }
        let sealed = self.iter().filter(|(origin, _)| context.is_sealed(*origin));
        let sealed: Vec<ReplicaId> = sealed.map(|(origin, _)| origin).collect();
        for origin in sealed {
            self.origins.remove(&origin);
        }
    }

    /// Iterates over the origins and their sequence numbers, ordered by origin.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, u64)> {
        self.origins.iter().map(|(origin, seq)| (*origin, *seq))
    }

    /// Writes the canonical encoding to `w`.
    pub fn encode(&self, w: &mut Writer) {
        w.count(self.origins.len());
        for (origin, seq) in self.iter() {
            w.raw(&origin.to_bytes());
            w.varint(seq);
        }
    }

    /// Decodes a version vector written by [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the input is not a canonical encoding.
    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut out = Self::new();
        let mut last = None;
        for _ in 0..r.count()? {
            let origin = ReplicaId::from_bytes(r.array()?);
            let seq = r.varint()?;
            if last >= Some(origin) || seq == 0 {
                return Err(DecodeError::NotCanonical);
            }
            if seq > MAX_SEQ {
                return Err(DecodeError::Limit("sequence number"));
            }
            last = Some(origin);
            out.origins.insert(origin, seq);
        }
        Ok(out)
    }
}

impl fmt::Debug for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.origins.fmt(f)
    }
}
