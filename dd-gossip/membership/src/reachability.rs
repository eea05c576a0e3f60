//! Tracks which members of a static list can be reached through other members.
//!
//! A lost connection does not show that a member has failed, because only that link may be broken.
//! Each node therefore reports to its peers which members it reaches, and over how many links. This
//! is a distance-vector protocol, as in RIP. Older versions ignore the reports and send none.
//!
//! ```text
//! report = 10 (name hops)*
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Time};

use crate::Message;
use crate::roster::text;

/// The message type. It differs from those of `Swim`, so each ignores the other's messages.
pub(super) const REPORT: u8 = 10;

/// Maximum number of links over which a member counts as reachable. This bounds counting to
/// infinity: after a failure, the survivors keep learning stale routes from each other, one link
/// longer each round.
const MAX_HOPS: u8 = 4;
/// Minimum time between two rounds of reports, so that a burst of connection changes costs only a
/// few messages.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of members in a report. With the longest names, this still fits in a frame.
const MAX_REPORTED: usize = 960;

/// The number of links to each reachable member.
type Distances = BTreeMap<NodeId, u8>;

#[derive(Clone, Debug)]
pub(super) struct Reachability {
    /// The other members, sorted by name.
    others: Vec<NodeId>,
    /// The latest report of each connected member. It is empty until one arrives.
    reports: BTreeMap<NodeId, Distances>,
    /// Our own distances, derived from `reports`.
    distances: Distances,
    /// The connected members that are to be sent `distances` now.
    unsent: Vec<NodeId>,
    /// Whether `distances` has changed since the last round of reports.
    has_changed: bool,
    /// The earliest time for the next round of reports.
    next_round: Time,
}

impl Reachability {
    /// Creates the state for a node that is not connected to any of the sorted `others` yet.
    pub(super) fn new(others: Vec<NodeId>) -> Self {
        Self {
            others,
            reports: BTreeMap::new(),
            distances: Distances::new(),
            unsent: Vec::new(),
            has_changed: false,
            next_round: Time::ZERO,
        }
    }

    /// Returns the members that are reachable, but only through other members.
    pub(super) fn indirect(&self) -> Vec<NodeId> {
        let indirect = self.distances.iter().filter(|(_, hops)| **hops > 1);
        indirect.map(|(node, _)| node.clone()).collect()
    }

    pub(super) fn handle_connected(&mut self, node: &NodeId) {
        // With only one other member, there is no third node to report on.
        if self.others.len() < 2 || !self.is_member(node) {
            return;
        }
        self.reports.insert(node.clone(), Distances::new());
        // Send our report immediately, so that the peer learns which members are alive before it
        // receives the keys that they own.
        if !self.unsent.contains(node) {
            self.unsent.push(node.clone());
        }
        self.update_distances();
    }

    pub(super) fn handle_disconnected(&mut self, node: &NodeId) {
        self.unsent.retain(|peer| peer != node);
        if self.reports.remove(node).is_some() {
            self.update_distances();
        }
    }

    /// Handles a report from `from`. `body` is the message without its type byte.
    pub(super) fn handle_report(&mut self, from: &NodeId, body: &[u8]) -> Result<(), FrameError> {
        let mut r = Reader::new(body);
        let mut report = Distances::new();
        while r.remaining() > 0 {
            let node = text(r.bytes()?, MAX_NAME)?.parse();
            let node: NodeId = node.map_err(|_| DecodeError::Invalid("node name"))?;
            let hops = r.byte()?;
            if self.is_member(&node) && (1..MAX_HOPS).contains(&hops) {
                report.insert(node, hops);
            }
        }
        if let Some(known) = self.reports.get_mut(from) {
            *known = report;
            self.update_distances();
        }
        Ok(())
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.has_changed.then_some(self.next_round)
    }

    /// Starts a round of reports if one is due.
    pub(super) fn handle_timeout(&mut self, now: Time) {
        if self.has_changed && self.next_round <= now {
            self.has_changed = false;
            self.next_round = now + REPORT_INTERVAL;
            self.unsent = self.reports.keys().cloned().collect();
        }
    }

    pub(super) fn poll_message(&mut self) -> Option<Message> {
        let to = self.unsent.pop()?;
        let mut w = Writer::new();
        w.byte(REPORT);
        for (node, hops) in self.distances.iter().take(MAX_REPORTED) {
            w.bytes(node.as_str().as_bytes());
            w.byte(*hops);
        }
        Some(Message {
            to,
            bytes: Bytes::from(w.finish()),
            lossy: false,
        })
    }

    fn is_member(&self, node: &NodeId) -> bool {
        self.others.binary_search(node).is_ok()
    }

    fn update_distances(&mut self) {
        let distance = |node: &NodeId| {
            if self.reports.contains_key(node) {
                return Some((node.clone(), 1));
            }
            let reported = self.reports.values().filter_map(|report| report.get(node));
            Some((node.clone(), reported.min()? + 1))
        };
        let distances: Distances = self.others.iter().filter_map(distance).collect();
        self.has_changed |= distances != self.distances;
        self.distances = distances;
    }
}

const _: () = assert!(
    MAX_REPORTED * (MAX_NAME + 2) < dd_gossip_types::MAX_CHUNK,
    "a report must fit in one message"
);
