//! Decides whether the values at a key indicate that applications disagree about its type.

use dd_gossip::Replica;

/// Sets of shapes that together form one value. Nodes without a Redis server store them too.
const COMPANIONS: [&[&str]; 2] = [
    // A Redis string, and the bits that were written to it individually.
    &["counted_register", "record<redis_bits>"],
    // The same under a long key, which wraps each value in a map from the key's whole name.
    &[
        "or_map<bytes,counted_register>",
        "or_map<bytes,record<redis_bits>>",
    ],
];

/// Returns `true` if `key` has values of several types.
pub(crate) fn has_type_conflict(replica: &Replica, key: &[u8]) -> bool {
    if !replica.has_several_shapes(key) {
        return false;
    }
    let shapes = replica.shapes(key);
    !COMPANIONS.iter().any(|parts| {
        let is_part = |name: &[u8]| parts.iter().any(|part| part.as_bytes() == name);
        shapes.iter().all(|shape| is_part(shape.name().as_bytes()))
    })
}
