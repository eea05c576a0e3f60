//! The sizes of a peer's backlog at which the protocol changes how it sends events.

use crate::core::pushes::MAX_PUSH_EVENTS;

/// Maximum backlog of a read replica for which its source keeps tombstones. A million keys take
/// about two seconds to reconcile, so this allows for 30,000 writes per second.
const MAX_FED_EVENTS: u64 = 16 * MAX_PUSH_EVENTS;

/// The limits that a replica uses. Only simulators change them, because their runs have too few
/// events to reach the defaults.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct BacklogLimits {
    /// Replaces [`MAX_PUSH_EVENTS`].
    pub push_events: u64,
    /// Replaces `MAX_FED_EVENTS`.
    pub fed_events: u64,
}

impl Default for BacklogLimits {
    fn default() -> Self {
        Self {
            push_events: MAX_PUSH_EVENTS,
            fed_events: MAX_FED_EVENTS,
        }
    }
}
