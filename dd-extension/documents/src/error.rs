//! The errors of document calls.

use std::fmt;

use crdt_core::{EditError, LoadError};
use dd_store::{ErrorKind, StoreError};

/// Maximum number of [unmerged](Unmerged) records with which a document accepts writes.
///
/// Nodes never remove such records. A few can be left after a crash or a restored key, but this
/// many mean that the node is missing a large part of the document.
pub const MAX_UNMERGED_RECORDS: usize = 1024;

/// The reason why a call of [`Documents`](crate::Documents) failed. It changed nothing, so a device
/// keeps its edits and sends them again with a later request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DocumentError {
    /// The store is not [ready](dd_store::Store::ready), so it may not have the document yet.
    #[error("this node is still catching up: retry later, or use another node")]
    NotReady,
    /// The document has been [deleted](crate::Documents::delete).
    #[error(
        "the document was deleted, and its name can't be used again: keep the device's copy for \
         the user, and stop syncing it"
    )]
    Deleted,
    /// The device's copy has synced with another document, which this one has not
    /// [adopted](crate::Documents::adopt).
    #[error(
        "this copy belongs to another document: keep it for the user, and sync an empty one with \
         this name. If the document has moved to this name, call `Documents::adopt`"
    )]
    OtherDocument,
    /// The key holds a document of another type, or a value that is not a document.
    #[error("the key holds {stored}, not a document of the type {requested}: use another prefix")]
    OtherType {
        /// The [shape](crdt_core::Shape) of the stored value.
        stored: String,
        /// The shape of the documents that the caller expects.
        requested: String,
    },
    /// The record with the document's whole value is damaged, or from a later version.
    #[error(
        "the stored document can't be read ({0}): upgrade this node if others are newer. \
         Otherwise restore the key from a backup, or sync the devices to a new name that adopts it"
    )]
    Unreadable(#[source] LoadError),
    /// A request or a saved value is damaged, has another type, or reuses a replica ID.
    #[error("the request or saved value was refused: {0}")]
    Invalid(#[source] LoadError),
    /// A request or a saved value is longer than
    /// [`max_request_size`](crate::Documents::max_request_size).
    #[error("the request has {len} bytes, and the maximum is {max}: split the document")]
    RequestTooLarge {
        /// The length of the request in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The change would make the document larger than its
    /// [size limit](crate::Documents::with_max_size) or the store's payload limit. Or its keys and
    /// elements would take 64 MiB more memory than the request and the stored document together.
    #[error(
        "the document would have {len} bytes, and the maximum is {max}: `Documents::size` tells \
         whether removing data can help. Otherwise split the document, or raise \
         `Documents::with_max_size` or the payload limit in `StoreConfig::limits`"
    )]
    TooLarge {
        /// The size in bytes that the document would have.
        len: usize,
        /// The maximum size in bytes.
        max: usize,
    },
    /// The document has more than [`MAX_UNMERGED_RECORDS`], and can only be read.
    #[error(
        "the document has {0}, and accepts writes with at most {MAX_UNMERGED_RECORDS}: {REMEDY}"
    )]
    TooManyUnmerged(Unmerged),
    /// The closure of an [update](crate::Documents::update) exceeded a limit, or wrote an invalid
    /// payload.
    #[error(transparent)]
    Edit(#[from] EditError),
    /// The operating system provided no random number for a replica ID. Contains its message.
    #[error("failed to generate a replica ID: {0}")]
    Random(String),
    /// The store is full, stopped or a read replica, or the name is too long for a key.
    #[error(transparent)]
    Store(StoreError),
}

impl From<StoreError> for DocumentError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotReady => Self::NotReady,
            error => Self::Store(error),
        }
    }
}

impl DocumentError {
    /// Returns whether a retry can help.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotReady => ErrorKind::Unavailable,
            Self::Deleted
            | Self::OtherDocument
            | Self::Invalid(_)
            | Self::RequestTooLarge { .. }
            | Self::TooLarge { .. }
            | Self::Edit(_) => ErrorKind::Invalid,
            Self::OtherType { .. }
            | Self::Unreadable(_)
            | Self::TooManyUnmerged(_)
            | Self::Random(_) => ErrorKind::Other,
            Self::Store(error) => error.kind(),
        }
    }
}

/// The advice for a document with unmerged records.
pub(crate) const REMEDY: &str = "let all nodes connect, upgrade this node if others are newer, and \
    let the devices sync. If that does not help, move the document to a new name";

/// The numbers of a document's stored records that its value on this node does not include.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unmerged {
    /// Records that build on one that is missing or unreadable. They are merged when it arrives,
    /// and no longer count once a device has sent their edits again.
    pub waiting: usize,
    /// Records that are damaged, or from a later version.
    pub unreadable: usize,
}

impl Unmerged {
    pub(crate) fn total(self) -> usize {
        self.waiting + self.unreadable
    }
}

impl fmt::Display for Unmerged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (waiting, unreadable) = (self.waiting, self.unreadable);
        write!(f, "{waiting} waiting and {unreadable} unreadable records")
    }
}
