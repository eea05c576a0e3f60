//! Documents that devices edit offline, and sync through any node.
//!
//! A device keeps a document as a [`Causal`](crdt_core::Causal) value, and sends its sync messages
//! to your service. The service passes them to [`Documents::sync`] on whichever node got the
//! request. `dd_extension::guide::documents` has the whole recipe.
//!
//! Requires the `documents` feature of `dd-extension`.

// The modules, each of which only uses those below it. `docs/design/documents.md` has the rules.
//
// * `documents` and `subscription` are the public API.
// * `large_requests` runs the large requests of the process one at a time.
// * `shared_reads` reads a document once for all of its subscribers.
// * `janitor` drops the late records of deleted documents, and merges concurrent compactions.
// * `untyped` opens a document for one call, and stores what the call has changed.
// * `cache` keeps the working copies, and `reports` their problems.
// * `working_copy` follows the records of one document, and turns a change into a new one.
// * `limits` decides what a request may add, and `merged` computes a value from records.
// * `marks` recognizes the copies of other documents.
// * `stored` reads and writes a document's key, and `record` is the format.

mod cache;
mod documents;
mod error;
mod janitor;
mod large_requests;
mod limits;
mod marks;
mod merged;
mod record;
mod reports;
mod shared_reads;
mod stored;
mod subscription;
mod untyped;
mod working_copy;

pub use documents::{Documents, ReadOnlyResponse};
pub use error::{DocumentError, MAX_UNMERGED_RECORDS, Unmerged};
pub use limits::{DEFAULT_MAX_SIZE, DocumentSize};
pub use subscription::DocumentSubscription;

const LOG_TARGET: &str = "dd_extension::documents";
