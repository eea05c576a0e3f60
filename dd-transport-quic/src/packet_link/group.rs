//! Finds the nodes behind a link's group address, as DNS does for a headless service.
//!
//! A node sends a *call* to the group, and each node that receives it sends an *answer* back.
//! Neither is authenticated. An answer only says where to dial, and only counts while a [`Lookup`]
//! is waiting for it.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dd_gossip_types::MAX_MEMBERS;
use tokio::sync::broadcast;
use tokio::time::{Instant, timeout_at};

use super::{PacketLink, lock};

// Both are shorter than any QUIC packet.
const CALL: &[u8] = b"dd?";
const ANSWER: &[u8] = b"dd!";
/// How long a lookup waits for answers: the longest round trip at which a cluster works.
const LOOKUP_TIME: Duration = Duration::from_secs(1);
/// Time after which a lookup repeats its call, if nobody has answered.
const CALL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of calls that a node answers per second. A caller only needs one node to answer.
const MAX_ANSWERS_PER_SECOND: u32 = 32;
/// Maximum number of answers that wait for a lookup. It misses the oldest if more arrive at once.
const QUEUED_ANSWERS: usize = 64;

pub(super) struct Group {
    pub(super) address: String,
    /// Whether this node answers calls.
    is_listed: bool,
    /// The start of the current second, and the number of calls answered in it.
    answered: Option<(Instant, u32)>,
    /// Passes the senders of answers to the lookups in progress.
    answers: broadcast::Sender<String>,
}

impl Group {
    /// Counts an answer, unless we have sent too many.
    fn try_answer(&mut self, now: Instant) -> bool {
        self.answered
            .take_if(|(since, _)| now - *since >= Duration::from_secs(1));
        let (_, count) = self.answered.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        self.is_listed && *count <= MAX_ANSWERS_PER_SECOND
    }
}

impl PacketLink {
    /// Declares that the pump delivers the packets for `address` to all nodes, for example through
    /// a topic that they all subscribe to. Set the same address on all of them.
    ///
    /// As a seed, `address` then leads to the other running nodes, so their own addresses need not
    /// be known in advance. A cluster of one node can't use it as a seed.
    ///
    /// ```
    /// # use dd_transport_quic::PacketLink;
    /// let (link, outgoing, incoming) = PacketLink::new("web-5f7c9@host-1");
    /// let link = link.with_group("all");
    /// ```
    #[must_use]
    pub fn with_group(self, address: impl Into<String>) -> Self {
        *lock(&self.0.group) = Some(Group {
            address: address.into(),
            is_listed: true,
            answered: None,
            answers: broadcast::Sender::new(QUEUED_ANSWERS),
        });
        self
    }

    /// Returns `true` if `address` is the group address.
    #[doc(hidden)]
    pub fn is_group(&self, address: &str) -> bool {
        let group = lock(&self.0.group);
        group.as_ref().is_some_and(|it| it.address == address)
    }

    /// Sets whether the group leads other nodes to this one.
    #[doc(hidden)]
    pub fn set_listed_in_group(&self, is_listed: bool) {
        if let Some(group) = &mut *lock(&self.0.group) {
            group.is_listed = is_listed;
        }
    }

    /// Starts a lookup, if `address` is the group address.
    pub(crate) fn look_up(&self, address: &str) -> Option<Lookup> {
        let group = lock(&self.0.group);
        let group = group.as_ref().filter(|it| it.address == address)?;
        let now = Instant::now();
        Some(Lookup {
            link: self.clone(),
            group: address.to_owned(),
            answers: group.answers.subscribe(),
            found: HashSet::new(),
            next_call: now,
            end: now + LOOKUP_TIME,
        })
    }

    /// Handles a call or an answer. Returns `false` for any other packet.
    pub(super) fn handle_group_packet(&self, from: &str, packet: &[u8]) -> bool {
        if packet != CALL && packet != ANSWER {
            return false;
        }
        // The group never leads to this node. A clone whose seeds only lead to itself would not
        // look for its original.
        if let Some(group) = &mut *lock(&self.0.group)
            && from != group.address
            && from != self.address()
        {
            if packet == ANSWER {
                // This fails if no lookup is waiting.
                let _ = group.answers.send(from.to_owned());
            } else if group.try_answer(Instant::now()) {
                let answer = (from.to_owned(), Bytes::from_static(ANSWER));
                // If the channel is full, the answer is lost like any other packet.
                let _ = self.0.outgoing.try_send(answer);
            }
        }
        true
    }
}

/// One search for the nodes behind the group address.
pub(crate) struct Lookup {
    link: PacketLink,
    group: String,
    answers: broadcast::Receiver<String>,
    found: HashSet<SocketAddr>,
    next_call: Instant,
    end: Instant,
}

impl Lookup {
    /// Returns the next node that answers, or `None` when the lookup has ended.
    pub(crate) async fn next(&mut self) -> Option<SocketAddr> {
        while Instant::now() < self.end && self.found.len() < MAX_MEMBERS {
            if self.found.is_empty() && self.next_call <= Instant::now() {
                self.next_call = Instant::now() + CALL_INTERVAL;
                let call = (self.group.clone(), Bytes::from_static(CALL));
                // If the pump is stuck or has ended, nobody answers, which the caller reports.
                let _ = timeout_at(self.end, self.link.0.outgoing.send(call)).await;
            }
            let until = match self.found.is_empty() {
                true => self.next_call.min(self.end),
                false => self.end,
            };
            match timeout_at(until, self.answers.recv()).await {
                Ok(Ok(from)) => {
                    let socket = self.link.stand_in(&from);
                    if self.found.insert(socket) {
                        return Some(socket);
                    }
                }
                Ok(Err(broadcast::error::RecvError::Closed)) => break,
                Ok(Err(broadcast::error::RecvError::Lagged(_))) | Err(_) => {}
            }
        }
        None
    }
}
