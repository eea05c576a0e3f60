//! Decides whether the values at a key indicate that applications disagree about its type.

use dd_gossip::Replica;

/// Groups of shapes (value types) that together form one Redis value, and so are not a type
/// conflict. Nodes without a Redis server store these values too.
const COMPANIONS: [&[&str]; 2] = [
    // A Redis string, and the bits that were written to it individually.
    &["counted_register", "record<redis_bits>"],
    // A Redis string and its bits under a very long key name. Each value is then wrapped in a map
    // that is keyed by the full name.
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
