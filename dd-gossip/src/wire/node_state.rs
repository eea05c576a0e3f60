//! Optional fields behind the bits of a features frame, where older versions skip them.

use crdt_core::ReplicaId;
use crdt_core::codec::{DecodeError, Reader, Writer};

use crate::sync::unsettled::Unsettled;

/// Feature bit: a list of unsettled origins follows.
const UNSETTLED: u64 = 1 << 16;
/// Maximum number of unsettled origins that are sent, so that they fit in a frame.
const MAX_UNSETTLED: usize = 2048;

/// The sender's current state. Each features frame replaces the previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeState {
    /// Applies to the data and digests that follow.
    pub(crate) unsettled: Unsettled,
}

impl NodeState {
    /// Writes the feature bits, followed by the fields that are set.
    pub(super) fn encode(&self, mut features: u64, w: &mut Writer) {
        if !self.unsettled.is_empty() {
            features |= UNSETTLED;
        }
        w.varint(features);
        if !self.unsettled.is_empty() {
            let origins = self.unsettled.0.iter().take(MAX_UNSETTLED);
            w.count(origins.len());
            for (origin, settled) in origins {
                w.raw(&origin.to_bytes());
                w.varint(*settled);
            }
        }
    }

    /// Reads the fields that `features` announces.
    pub(super) fn decode(features: u64, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut state = Self::default();
        if features & UNSETTLED != 0 {
            for _ in 0..r.varint()? {
                let origin = ReplicaId::from_bytes(r.array()?);
                state.unsettled.0.insert(origin, r.varint()?);
            }
        }
        Ok(state)
    }
}
