//! The state of context comparison with a peer: digests, context reports and queries.

use std::collections::VecDeque;

use crdt_core::Context;
use dd_gossip_types::Time;

#[derive(Clone, Debug, Default)]
pub(crate) struct ContextComparison {
    /// The part of our context that we last reported to the peer. The next report only contains
    /// what has changed since.
    pub(crate) reported: Context,
    /// The parts of the current context report that have not been sent yet.
    pub(crate) unreported: VecDeque<Context>,
    /// The last context hash that we sent to the peer, and the context that it was computed from.
    pub(crate) digest: Option<(u128, Context)>,
    /// The hash in our last digest, which is kept after the reply.
    pub(crate) sent_hash: u128,
    /// Our latest query for the peer's context. `request_count` counts the queries.
    pub(crate) request: Option<ContextRequest>,
    pub(crate) request_count: u64,
    /// The context in the peer's last response. Its next response may be a delta against this one.
    pub(crate) response: Option<Context>,
    /// The newest refresh that began before we sent the query for `response`.
    pub(crate) response_covers: u64,
    /// The last context that the peer is known to have received from us in a response.
    /// `latest_response` holds our latest response, which may have been lost, with its query
    /// number.
    pub(crate) delivered_response: Option<Context>,
    pub(crate) latest_response: Option<(u64, Context)>,
    /// Our pending request for the peer to confirm that it has our events.
    pub(crate) confirm: Option<ConfirmRequest>,
    /// The peer's pending confirmation request: its number and the newest event that we must have.
    pub(crate) pending: Option<(u64, u64)>,
    /// When to compare again with a member of another region, for a write quorum.
    pub(crate) repeat_at: Option<Time>,
}

/// A request for a peer to confirm that it has our events up to `newest`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfirmRequest {
    pub(crate) number: u64,
    pub(crate) newest: u64,
    /// When the request was last sent.
    pub(crate) at: Time,
}

impl ContextComparison {
    /// Records the peer's query `number`. A higher number implies that our previous response
    /// arrived, because the peer has only one query outstanding.
    pub(crate) fn record_query(&mut self, number: u64) {
        if let Some((_, delivered_response)) =
            self.latest_response.take_if(|(last, _)| *last < number)
        {
            self.delivered_response = Some(delivered_response);
        }
    }
}

/// A query for a peer's context. It is retransmitted unchanged until answered, and no other query
/// is sent in the meantime.
#[derive(Clone, Debug)]
pub(crate) struct ContextRequest {
    pub(crate) number: u64,
    /// The number of the newest quorum read when the query was sent. The response counts for all
    /// reads up to that one.
    pub(crate) covers: u64,
    /// Our context at the time of the query. `hash` is its hash.
    pub(crate) context: Context,
    pub(crate) hash: u128,
    /// When the query was last sent.
    pub(crate) at: Time,
    pub(crate) answered: bool,
}
