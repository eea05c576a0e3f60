//! The replies of a primary port client that wait for the disks while its later commands run.
//!
//! Without this queue, a connection could only run one batch of writes per fsync.

use std::collections::VecDeque;
use std::future::pending;
use std::mem::take;

use crdt_core::holds;
use dd_primary::{Closed, Gate, Round};
use dd_redis_protocol::Reply;

use crate::state::session::Session;
use crate::state::unfenced::MAX_BATCH;

/// Maximum size in bytes of one connection's writes that no fence has covered yet. They become late
/// writes if the nodes that have received them crash before their fsync.
const MAX_UNACKNOWLEDGED: usize = 1024 * 1024;
/// Size in bytes of the held replies at which a connection stops running commands.
const MAX_HELD: usize = 64 * 1024;

/// Groups of replies, in the order in which they are sent.
#[derive(Default)]
pub(crate) struct HeldReplies {
    groups: VecDeque<Group>,
    /// The total size of the replies.
    len: usize,
    /// The total size of the writes that they acknowledge.
    written: usize,
}

struct Group {
    round: Round,
    /// Empty if the client has turned replies off.
    replies: Vec<u8>,
    written: usize,
}

impl HeldReplies {
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Waits until the first group may be sent. Never completes if there is none.
    pub(crate) async fn released(&self, gate: Option<&Gate>) -> Result<(), Closed> {
        match gate.zip(self.groups.front()) {
            Some((gate, first)) => gate.wait_for(first.round).await,
            None => pending().await,
        }
    }

    /// Waits until a majority has all the writes in memory, so that the next batch may run. Never
    /// completes if a group has to be released first, to make room for that batch.
    pub(crate) async fn admit_batch(&self, gate: &Gate) -> Result<(), Closed> {
        if self.written + MAX_BATCH > MAX_UNACKNOWLEDGED {
            return pending().await;
        }
        match self.groups.iter().rfind(|group| group.written > 0) {
            Some(last) => gate.wait_for_delivery(last.round).await,
            None => Ok(()),
        }
    }
}

impl Session {
    /// Returns `true` if `reply` would wait for this connection's writes, and fits into the queue.
    #[inline]
    pub(crate) fn may_hold(&self, reply: &Reply) -> bool {
        self.unfenced.written + self.held.written > 0
            && self.held.len + reply.bytes().len() < MAX_HELD
            && !reply.is_too_large()
            && holds!("replies-wait-for-a-fence")
    }

    /// Moves `reply` into the queue, and asks for the round that releases it.
    pub(crate) fn hold(&mut self, reply: &mut Reply) {
        let Some(gate) = &self.gate else { return };
        let unfenced = take(&mut self.unfenced);
        self.unfenced.undelivered = unfenced.undelivered + unfenced.written;
        self.held.len += reply.bytes().len();
        self.held.written += unfenced.written;
        self.held.groups.push_back(Group {
            round: unfenced.request_round(gate, reply),
            replies: reply.bytes().to_vec(),
            written: unfenced.written,
        });
        reply.clear();
    }

    /// Removes and returns the replies that may be sent now.
    pub(crate) fn take_released(&mut self) -> Vec<u8> {
        let mut replies = Vec::new();
        while let Some(gate) = &mut self.gate
            && let Some(group) = self
                .held
                .groups
                .pop_front_if(|it| gate.has_passed(it.round))
        {
            gate.record_release(group.round);
            self.held.len -= group.replies.len();
            self.held.written -= group.written;
            replies.extend(group.replies);
        }
        self.unfenced.undelivered = self.unfenced.undelivered.min(self.held.written);
        replies
    }
}
