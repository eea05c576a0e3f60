//! Writes and reads a whole value.

use alloc::vec::Vec;

use crate::checksummed::Kind;
use crate::collection::Collector;
use crate::context_index::ContextIndex;
use crate::guard::Guard;
use crate::journal::{self, Journal};
use crate::saved_format::{LoadError, check_header};
use crate::sync::Peers;
use crate::types::Crdt;
use crate::types::shape::Shape;
use crate::untyped::{Untyped, decode_contents};
use crate::{Context, ReplicaId};

/// Encodes `value` and `peers` as [`Causal::save`](crate::Causal::save) does.
pub(crate) fn save(value: &Untyped, peers: &Peers, shape: &Shape) -> Vec<u8> {
    Kind::Saved.wrap(shape, |w| {
        let index = ContextIndex::new(value.store.context());
        value.encode(w);
        value.collector.encode(&index, w);
        peers.encode(&index, w);
    })
}

/// Reads the output of `Causal::save` or `Causal::encode`, or the file of `Causal::save_changes`.
pub(crate) fn load<T: Crdt>(
    bytes: &[u8],
    replica: ReplicaId,
    guard: &mut dyn Guard,
) -> Result<(Untyped, Peers, Journal), LoadError> {
    let decode = |bytes: &[u8], guard: &mut dyn Guard| decode::<T>(bytes, replica, guard);
    journal::load(bytes, &Shape::of::<T>(), &decode, guard)
}

/// Reads the output of `Causal::save` or `Causal::encode`.
fn decode<T: Crdt>(
    bytes: &[u8],
    replica: ReplicaId,
    guard: &mut dyn Guard,
) -> Result<(Untyped, Peers), LoadError> {
    let is_saved = bytes.first() == Some(&(Kind::Saved as u8));
    let mut r = match is_saved {
        true => Kind::Saved.open(&Shape::of::<T>(), bytes)?,
        false => check_header::<T>(bytes)?,
    };
    let context = Context::decode(&mut r)?;
    guard.check_whole(r.clone())?;
    let mut value = Untyped::new(decode_contents(context, &mut r)?, replica);
    let mut peers = Peers::default();
    if is_saved {
        let index = ContextIndex::new(value.store.context());
        value.collector = Collector::decode(&index, &mut r)?;
        peers = Peers::decode(&index, &mut r)?;
    }
    r.finish()?;
    Ok((value, peers))
}
