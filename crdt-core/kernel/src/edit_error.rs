//! The error type for rejected local updates.

use dd_crdt_encoding::Name;

use crate::size_limits::Limits;

/// Number of bytes by which a list position can be longer than its neighbours, rounded up.
const MAX_POSITION_GROWTH: usize = 64;

/// The reason why an update was rejected. None of its changes were applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EditError {
    /// A set element, a map key or the position of a list element is too long.
    #[error(
        "element or map key is too long: {len} bytes, the maximum is {max}{}",
        position_hint(*.len, *.max)
    )]
    ElementTooLong {
        /// Encoded length of the element or key, in bytes.
        len: usize,
        /// Maximum allowed length, in bytes.
        max: usize,
    },
    /// A payload is too long.
    #[error(
        "payload is too large: {len} bytes, the maximum is {max}; split the value over several \
         keys"
    )]
    PayloadTooLong {
        /// Encoded length of the payload, in bytes.
        len: usize,
        /// Maximum allowed length, in bytes.
        max: usize,
    },
    /// A removal covers more counter shares than one tombstone can list.
    #[error(
        "removal covers too many counter shares: {count}, the maximum is {max}; remove the \
         counters in smaller batches"
    )]
    TooManyCounters {
        /// Number of shares at and below the removed path. A counter has one share for each replica
        /// that changed it. Includes the shares in uncollected tombstones at and above the path.
        count: usize,
        /// Maximum allowed number of shares.
        max: usize,
    },
    /// The names of the counters that a removal covers do not fit in one tombstone.
    #[error(
        "the names of the removed counters total {bytes} bytes, the maximum is {max}; remove the \
         counters in smaller batches"
    )]
    CounterNamesTooLong {
        /// Total length in bytes of the counters' names below the removed path, counted once for
        /// each replica that changed the counter.
        bytes: usize,
        /// Maximum allowed total length, in bytes.
        max: usize,
    },
    /// A transaction writes to too many keys.
    #[error(
        "transaction writes to {count} keys, the maximum is {max}; update fewer keys atomically"
    )]
    TooManyKeys {
        /// Number of keys that the transaction writes to.
        count: usize,
        /// Maximum allowed number of keys.
        max: usize,
    },
    /// This replica id has run out of sequence numbers, or merged state claims that it has.
    #[error(
        "this replica id has run out of sequence numbers; load the value with a new replica id"
    )]
    Exhausted,
    /// Maps are nested too deeply.
    #[error("nesting is too deep: {depth} levels, the maximum is {max}")]
    TooDeep {
        /// The requested nesting depth.
        depth: usize,
        /// Maximum allowed depth.
        max: usize,
    },
    /// The update has no time, which a last-writer-wins write needs.
    #[error(
        "this write needs the time, so that the later of two concurrent writes wins: call \
         `update_at` or `try_update_at`"
    )]
    NoTime,
    /// A plain value was changed in a direction that its type, which this names, does not allow.
    #[error(
        "a `{0}` only changes in one direction, and this write goes in the other: use a \
         `PnCounter`, an `OrSet` or an `LwwRegister` for such data"
    )]
    OnlyGrows(&'static str),
    /// A payload could not be encoded.
    #[error("cannot encode the payload: {0}")]
    Payload(#[from] dd_crdt_encoding::payload::PayloadError),
}

/// Names the other possible cause, if a name of `len` bytes can be a list position that has just
/// outgrown `max`.
fn position_hint(len: usize, max: usize) -> &'static str {
    match len.saturating_sub(max) <= MAX_POSITION_GROWTH {
        true => {
            "; in a list, this is the position after thousands of insertions between the two latest \
             elements: use one list per section"
        }
        false => "",
    }
}

impl Limits {
    /// Checks the limits for an event with `payload` bytes at `path`, or at its child `below`.
    pub(crate) fn check(
        &self,
        path: &[Name],
        below: Option<&Name>,
        payload: usize,
    ) -> Result<(), EditError> {
        let depth = path.len() + usize::from(below.is_some());
        let names = path.iter().chain(below).map(|name| name.len());
        let longest = names.max().unwrap_or(0);
        if depth > self.depth {
            let max = self.depth;
            Err(EditError::TooDeep { depth, max })
        } else if longest > self.element {
            let (len, max) = (longest, self.element);
            Err(EditError::ElementTooLong { len, max })
        } else if payload > self.payload {
            let (len, max) = (payload, self.payload);
            Err(EditError::PayloadTooLong { len, max })
        } else {
            Ok(())
        }
    }
}
