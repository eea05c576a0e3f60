//! Recognises the keys of documents, which expiry and eviction must spare.

use crdt_core::kernel::ChildrenRef;

/// The shape of the map in which `dd-documents` keeps a document's records.
const DOCUMENT_SHAPE: &[u8] = b"lww_map<document_record>";

/// Returns whether a key with the values `shapes` holds a document, or the marker of a deleted one.
/// Without that marker, any device would bring the document back.
pub fn is_document(shapes: ChildrenRef<'_>) -> bool {
    shapes.get(DOCUMENT_SHAPE).is_some()
}
