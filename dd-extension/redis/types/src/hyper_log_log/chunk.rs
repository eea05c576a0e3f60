//! A chunk of packed HyperLogLog registers.
//!
//! The chunk's tree node holds the values of all its registers. Concurrent writes leave several
//! versions of these values, which are merged by taking the maximum of each register. A few
//! *recent* register updates are stored as children of the node. Rewriting the whole chunk replaces
//! both the versions and the recent updates.
//!
//! Most additions therefore replicate two bytes instead of a whole chunk. If the key is deleted
//! concurrently, such an addition restores only its own register.

use crdt_core::kernel::{Cursor, NodeRef, Value, ValueRef};
use crdt_core::{Crdt, Name};

/// Number of registers in a chunk.
pub(super) const CHUNK_LEN: usize = 128;
/// Maximum number of register updates stored next to a chunk before the chunk is rewritten. This
/// many take about as much memory as the chunk itself.
const MAX_RECENT: usize = 6;
/// Size in bytes of a chunk's short encoding: one byte for the minimum value, then four bits per
/// register for its difference from the minimum.
const SHORT_LEN: usize = 1 + CHUNK_LEN / 2;

/// The values of the registers in a chunk.
type Values = [u8; CHUNK_LEN];

/// Neighbouring registers of a HyperLogLog, which merge by maximum.
#[derive(Debug)]
pub struct Chunk(());

/// Read access to a [`Chunk`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ChunkView<'a>(Option<NodeRef<'a>>);

/// Write access to a [`Chunk`].
#[derive(Debug)]
pub struct ChunkEdit<'a>(Cursor<'a>);

impl Crdt for Chunk {
    type View<'a> = ChunkView<'a>;
    type Edit<'a> = ChunkEdit<'a>;

    fn shape(out: &mut String) {
        out.push_str("redis_hll_chunk");
    }

    fn view(node: Option<NodeRef<'_>>) -> ChunkView<'_> {
        ChunkView(node)
    }

    fn edit(cursor: Cursor<'_>) -> ChunkEdit<'_> {
        ChunkEdit(cursor)
    }
}

impl ChunkView<'_> {
    /// Returns the greatest value of each register. Malformed parts are ignored.
    pub(super) fn values(self) -> Values {
        let mut values = [0; CHUNK_LEN];
        let Some(node) = self.0 else {
            return values;
        };
        let versions = node.entries().filter_map(|entry| match entry.value {
            ValueRef::Bytes(bytes) => decode(bytes),
            _ => None,
        });
        for version in versions {
            for (value, other) in values.iter_mut().zip(version) {
                *value = other.max(*value);
            }
        }
        for (name, _) in node.children() {
            if let &[offset, recent] = name
                && let Some(value) = values.get_mut(usize::from(offset))
            {
                *value = recent.max(*value);
            }
        }
        values
    }

    /// Returns whether `count` more register updates can be stored next to the chunk. If there
    /// would be too many, or if concurrent writes left several versions, the chunk should be
    /// rewritten instead.
    pub(super) fn has_room_for(self, count: usize) -> bool {
        let recent = self.0.map_or(0, |node| node.children().len());
        let versions = self.0.map_or(0, |node| node.entries().count());
        recent + count <= MAX_RECENT && versions <= 1
    }
}

impl ChunkEdit<'_> {
    /// Raises the register at `offset` to at least `value`.
    pub(super) fn add_recent(&mut self, offset: usize, value: u8) {
        let name = Name::new(&[offset as u8, value]);
        self.0.child(name).write(Value::Unit);
    }

    /// Overwrites the whole chunk with `values` in a single event, replacing any concurrent
    /// versions and separately stored updates.
    pub(super) fn replace(&mut self, values: &Values) {
        self.0.write(Value::Bytes(encode(values).into()));
    }
}

/// Encodes `values` with four bits per register if their range allows it, as it nearly always does,
/// and with one byte per register otherwise.
fn encode(values: &Values) -> Vec<u8> {
    let least = values.iter().copied().min().unwrap_or(0);
    if values.iter().any(|value| value - least > 0xf) {
        return values.to_vec();
    }
    let (pairs, _) = values.as_chunks::<2>();
    let excess = pairs.iter().map(|[a, b]| (a - least) << 4 | (b - least));
    [least].into_iter().chain(excess).collect()
}

fn decode(bytes: &[u8]) -> Option<Values> {
    if bytes.len() != SHORT_LEN {
        return bytes.try_into().ok();
    }
    let mut values = [bytes[0]; CHUNK_LEN];
    for ([a, b], excess) in values.as_chunks_mut::<2>().0.iter_mut().zip(&bytes[1..]) {
        *a = a.saturating_add(excess >> 4);
        *b = b.saturating_add(excess & 0xf);
    }
    Some(values)
}
