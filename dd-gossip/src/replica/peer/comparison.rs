//! The state of context comparison with a peer: digests, context reports and queries.

use std::collections::VecDeque;

use crdt_core::Context;

use crate::time::Time;

#[derive(Clone, Debug, Default)]
pub(crate) struct ContextComparison {
    /// The part of our context that we last reported to the peer. The next report builds on it.
    pub(crate) told: Context,
    /// The unsent parts of the report in progress.
    pub(crate) untold: VecDeque<Context>,
    /// The last hash that we sent, with its context.
    pub(crate) digest: Option<(u128, Context)>,
    /// Our latest query for the peer's context. `questions` counts the queries.
    pub(crate) question: Option<ContextQuestion>,
    pub(crate) questions: u64,
    /// The context in the peer's last response, which its next response may build on.
    pub(crate) heard: Option<Context>,
    /// The last context that the peer is known to have received from us in a response. `saying`
    /// holds our latest response, which may have been lost, with its query number.
    pub(crate) said: Option<Context>,
    pub(crate) saying: Option<(u64, Context)>,
    /// Our pending request for the peer to confirm that it has our events.
    pub(crate) confirm: Option<ConfirmQuestion>,
    /// The peer's pending confirmation request: its number and the newest event that we must have.
    pub(crate) awaited: Option<(u64, u64)>,
}

/// A request for a peer to confirm that it has our events up to `newest`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfirmQuestion {
    pub(crate) number: u64,
    pub(crate) newest: u64,
    /// When the request was last sent.
    pub(crate) at: Time,
}

impl ContextComparison {
    /// Records the peer's query `number`. A higher number implies that our previous response
    /// arrived, because the peer has only one query outstanding.
    pub(crate) fn is_asked(&mut self, number: u64) {
        if let Some((_, said)) = self.saying.take_if(|(last, _)| *last < number) {
            self.said = Some(said);
        }
    }
}

/// A query for a peer's context. It is retransmitted unchanged until answered, and no other query
/// is sent in the meantime.
#[derive(Clone, Debug)]
pub(crate) struct ContextQuestion {
    pub(crate) number: u64,
    /// The newest refresh at the time of the query.
    pub(crate) covers: u64,
    /// Our context at the time of the query. `hash` is its hash.
    pub(crate) context: Context,
    pub(crate) hash: u128,
    /// When the query was last sent.
    pub(crate) at: Time,
    pub(crate) answered: bool,
}
