//! How soon a handshake over a link retransmits.
//!
//! A broker queues early retransmissions instead of dropping them. When all nodes dial each other
//! over a slow link, that queue would make every handshake time out. Most handshakes therefore wait
//! a second. A starting node can't: it looks for an existing cluster, or for the original that it
//! may be a clone of, and gives up after a second or two. Its dials say so through the length of
//! their first connection ID, so that the answers are retransmitted early too.

use std::time::Duration;

use quinn::Incoming;
use quinn_proto::{ConnectionId, ConnectionIdGenerator, RandomConnectionIdGenerator};

/// Lower bound for the round-trip time that a patient handshake assumes. It waits for three of them.
const PATIENT_RTT: Duration = Duration::from_millis(333);
/// Length of the first connection ID of a prompt dial, in bytes. quinn's own have 20.
const PROMPT_ID_LENGTH: usize = 16;

/// Over UDP, the two paces retransmit equally soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Patient,
    Prompt,
}

impl Pace {
    /// Returns the pace that the dialler of `incoming` asks for.
    pub(crate) fn of(incoming: &Incoming) -> Self {
        match incoming.orig_dst_cid().len() {
            PROMPT_ID_LENGTH => Self::Prompt,
            _ => Self::Patient,
        }
    }

    pub(crate) fn initial_rtt_on_link(self, configured: Duration) -> Duration {
        match self {
            Self::Patient => configured.max(PATIENT_RTT),
            Self::Prompt => configured,
        }
    }
}

pub(crate) fn prompt_connection_id() -> ConnectionId {
    RandomConnectionIdGenerator::new(PROMPT_ID_LENGTH).generate_cid()
}
