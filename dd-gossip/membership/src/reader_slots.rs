//! Tracks the read replicas that a node serves, and defines the messages that they exchange.
//!
//! ```text
//! request  = address
//! response = accepted contact count node*
//! readers  = source count node*
//! node     = name address
//! ```
//!
//! * `request` asks the recipient to be the sender's source. A read replica repeats it every second
//!   while it is being served. `address` is where other read replicas can reach the sender.
//! * `response` says whether the request is accepted, how many milliseconds ago
//!   the responder heard from a member, and which nodes to try, starting with the responder.
//! * `readers` lists the read replicas served by `source`, which is the sender or a read replica
//!   downstream of it. A read replica sends this to its source, and a member to all other members,
//!   so that every member can list all read replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Time};

use crate::roster::{MAX_ADDRESS, text};

/// Maximum number of read replicas that one node serves directly. Additional ones replicate from
/// other read replicas.
pub const MAX_READERS: usize = 32;

/// Message type: a read replica's request for a source. It identifies the sender as a non-member.
pub(super) const SOURCE_REQUEST: u8 = 3;
/// Message type: the response to `SOURCE_REQUEST`.
pub(super) const SOURCE_RESPONSE: u8 = 4;

/// Message type: the list of read replicas that a node serves.
pub(super) const READERS: u8 = 9;

/// Maximum number of sources that one connected node can report. The read replicas of any further
/// sources are not listed.
const MAX_REPORTED_SOURCES: usize = 1024;

/// A read replica loses its slot after being silent for this long.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of alternative sources in a response.
const MAX_ALTERNATIVES: usize = 8;

/// A read replica and the node that it replicates from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[doc(alias("read replica"))]
pub struct FedReader {
    /// The read replica's name.
    pub node: NodeId,
    /// The address that it advertises to other read replicas, or empty if it serves none.
    pub address: String,
    /// The member or read replica that it replicates from.
    pub source: NodeId,
}

/// The read replicas that one node serves, with their addresses.
type Served = BTreeMap<NodeId, String>;

/// The response to a read replica's request for a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceResponse {
    pub(super) accepted: bool,
    /// Time since the responder last heard from a member.
    pub(super) heard: Duration,
    pub(super) others: Vec<(NodeId, String)>,
}

impl SourceResponse {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.byte(SOURCE_RESPONSE);
        w.byte(u8::from(self.accepted));
        w.varint(u64::try_from(self.heard.as_millis()).unwrap_or(u64::MAX));
        w.count(self.others.len());
        for (node, address) in &self.others {
            w.bytes(node.as_str().as_bytes());
            w.bytes(address.as_bytes());
        }
        w.finish()
    }

    /// Decodes the message body that follows the type byte.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        let mut r = Reader::new(bytes);
        let accepted = match r.byte()? {
            0 => false,
            1 => true,
            _ => return Err(DecodeError::Invalid("flag").into()),
        };
        let heard = Duration::from_millis(r.varint()?);
        let count = r.varint()?;
        if count > MAX_ALTERNATIVES as u64 + 1 {
            return Err(FrameError::Limit(
                "number of alternative sources for a read replica",
            ));
        }
        let mut others = Vec::new();
        for _ in 0..count {
            others.push((
                read_node(&mut r)?,
                text(r.bytes()?, MAX_ADDRESS)?.to_owned(),
            ));
        }
        r.finish()?;
        Ok(Self {
            accepted,
            heard,
            others,
        })
    }
}

fn encode_report(source: &NodeId, served: &Served) -> Bytes {
    let mut w = Writer::new();
    w.byte(READERS);
    w.bytes(source.as_str().as_bytes());
    w.count(served.len());
    for (node, address) in served {
        w.bytes(node.as_str().as_bytes());
        w.bytes(address.as_bytes());
    }
    w.finish().into()
}

/// Decodes the body of a `READERS` message into the source and its read replicas.
fn decode_report(bytes: &[u8]) -> Result<(NodeId, Served), FrameError> {
    let mut r = Reader::new(bytes);
    let (source, count) = (read_node(&mut r)?, r.varint()?);
    if count > MAX_READERS as u64 {
        return Err(FrameError::Limit("number of read replicas per node"));
    }
    let mut served = Served::new();
    for _ in 0..count {
        let node = read_node(&mut r)?;
        served.insert(node, text(r.bytes()?, MAX_ADDRESS)?.to_owned());
    }
    r.finish()?;
    Ok((source, served))
}

fn read_node(r: &mut Reader<'_>) -> Result<NodeId, FrameError> {
    let name = text(r.bytes()?, MAX_NAME)?.parse();
    name.map_err(|_| DecodeError::Invalid("node name").into())
}

#[derive(Clone, Debug)]
struct Slot {
    heard: Time,
    /// Empty if this read replica does not serve others.
    address: String,
}

/// The read replicas that this node serves, and those that other nodes have reported.
#[derive(Clone, Debug, Default)]
pub(super) struct ReaderSlots {
    slots: BTreeMap<NodeId, Slot>,
    /// A rotating offset that spreads read replicas across the alternative sources.
    rotation: usize,
    /// The reports from each connected node: the read replicas of that node and of each source
    /// downstream of it.
    reports: BTreeMap<NodeId, BTreeMap<NodeId, Served>>,
    /// The report that this node last sent, covering itself and the sources downstream of it.
    last_report: BTreeMap<NodeId, Served>,
    /// Whether anything has changed since `last_report` was computed.
    is_dirty: bool,
}

impl ReaderSlots {
    /// Grants or renews a slot for `reader`. Returns `false` if all slots are taken.
    pub(super) fn acquire(
        &mut self,
        now: Time,
        reader: &NodeId,
        address: &[u8],
    ) -> Result<bool, FrameError> {
        let address = text(address, MAX_ADDRESS)?.to_owned();
        let silent = |_: &NodeId, slot: &mut Slot| now.since(slot.heard) >= SILENCE_TIMEOUT;
        self.is_dirty |= self.slots.extract_if(.., silent).count() > 0;
        let accepted = self.slots.contains_key(reader) || self.slots.len() < MAX_READERS;
        if accepted {
            let previous = self.slots.get(reader);
            self.is_dirty |= previous.is_none_or(|slot| slot.address != address);
            let slot = Slot {
                heard: now,
                address,
            };
            self.slots.insert(reader.clone(), slot);
        }
        Ok(accepted)
    }

    /// Records a `READERS` message about `from` or a source downstream of it.
    pub(super) fn handle_report(&mut self, from: &NodeId, bytes: &[u8]) -> Result<(), FrameError> {
        let (source, served) = decode_report(bytes)?;
        let heard = self.reports.entry(from.clone()).or_default();
        if served.is_empty() {
            heard.remove(&source);
        } else if heard.len() < MAX_REPORTED_SOURCES || heard.contains_key(&source) {
            heard.insert(source, served);
        }
        self.is_dirty = true;
        Ok(())
    }

    /// Returns the incremental updates for nodes that have our previous report, or `None` if
    /// nothing has changed.
    pub(super) fn take_updates(&mut self, local: &NodeId) -> Option<Vec<Bytes>> {
        if !std::mem::take(&mut self.is_dirty) {
            return None;
        }
        let downstream = self.reports.iter().filter(|(node, _)| self.has(node));
        let mut now: BTreeMap<NodeId, Served> =
            downstream.flat_map(|(_, heard)| heard.clone()).collect();
        let address = |(node, slot): (&NodeId, &Slot)| (node.clone(), slot.address.clone());
        let served: Served = self.slots.iter().map(address).collect();
        if !served.is_empty() {
            now.insert(local.clone(), served);
        }
        let is_new =
            |(source, served): &(&NodeId, &Served)| self.last_report.get(*source) != Some(*served);
        let new = now.iter().filter(is_new);
        let gone = self
            .last_report
            .keys()
            .filter(|source| !now.contains_key(*source));
        let none = Served::new();
        let updates = new.chain(gone.map(|source| (source, &none)));
        let updates = updates
            .map(|(source, served)| encode_report(source, served))
            .collect();
        self.last_report = now;
        Some(updates)
    }

    /// Returns our full report, for a node that has not received one yet.
    pub(super) fn full_report(&self) -> impl Iterator<Item = Bytes> {
        self.last_report
            .iter()
            .map(|(source, served)| encode_report(source, served))
    }

    /// Returns all known read replicas, sorted by name.
    pub(super) fn list(&self) -> Vec<FedReader> {
        let all = self.reports.values().flatten().chain(&self.last_report);
        let readers = all.flat_map(|(source, served)| {
            served.iter().map(|(node, address)| FedReader {
                node: node.clone(),
                address: address.clone(),
                source: source.clone(),
            })
        });
        // Deduplicate: indirect read replicas appear in both `reports` and `last_report`.
        readers.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn has(&self, reader: &NodeId) -> bool {
        self.slots.contains_key(reader)
    }

    /// Releases the slot and drops the reports of a disconnected node.
    pub(super) fn release(&mut self, node: &NodeId) {
        self.is_dirty |= self.reports.remove(node).is_some() | self.slots.remove(node).is_some();
    }

    /// Suggests alternative sources for `reader`: a few of our own read replicas and a few nodes
    /// from `more`.
    pub(super) fn alternatives(
        &mut self,
        reader: &NodeId,
        more: &[(NodeId, String)],
    ) -> Vec<(NodeId, String)> {
        let served = self.slots.iter();
        let served = served.map(|(node, slot)| (node.clone(), slot.address.clone()));
        let served: Vec<_> = served.collect();
        self.rotation = self.rotation.wrapping_add(MAX_ALTERNATIVES / 2);
        let some = |all: &[(NodeId, String)]| {
            let is_usable =
                |(node, address): &&(NodeId, String)| node != reader && !address.is_empty();
            let begin = self.rotation % all.len().max(1);
            let rotated = all[begin..].iter().chain(&all[..begin]);
            let some = rotated
                .filter(is_usable)
                .take(MAX_ALTERNATIVES / 2)
                .cloned();
            some.collect::<Vec<_>>()
        };
        let mut others = some(&served);
        others.extend(some(more));
        others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: usize) -> NodeId {
        format!("r{n:02}").parse().unwrap()
    }

    #[test]
    fn full_node_rejects_read_replicas_and_suggests_alternatives() {
        let (mut slots, now) = (ReaderSlots::default(), Time::ZERO);
        for n in 0..MAX_READERS {
            assert_eq!(slots.acquire(now, &node(n), b"10.0.0.1:1"), Ok(true));
        }
        assert_eq!(slots.acquire(now, &node(99), b""), Ok(false));
        assert_eq!(
            slots.acquire(now, &node(0), b""),
            Ok(true),
            "an existing slot is renewed"
        );
        let members = [(node(50), "10.0.0.2:1".to_owned())];
        let named = slots.alternatives(&node(99), &members);
        assert_eq!(named.len(), MAX_ALTERNATIVES / 2 + 1);
        assert_ne!(
            slots.alternatives(&node(99), &members),
            named,
            "the suggestions rotate"
        );
        slots.release(&node(3));
        assert_eq!(slots.acquire(now, &node(99), b""), Ok(true));
        assert_eq!(
            slots.acquire(now + SILENCE_TIMEOUT, &node(98), b""),
            Ok(true)
        );
        assert_eq!(
            slots.slots.len(),
            1,
            "silent read replicas lose their slots"
        );
    }

    #[test]
    fn reports_round_trip_and_are_bounded() {
        let mut served: Served = (0..MAX_READERS).map(|n| (node(n), "a:1".into())).collect();
        let read = |served: &Served| decode_report(&encode_report(&node(99), served)[1..]);
        assert_eq!(read(&served), Ok((node(99), served.clone())));
        served.insert(node(50), String::new());
        assert!(matches!(read(&served), Err(FrameError::Limit(_))));
        let mut slots = ReaderSlots::default();
        for n in 0..2 * MAX_REPORTED_SOURCES {
            let source = format!("s{n}").parse().unwrap();
            let one = Served::from([(node(1), String::new())]);
            slots
                .handle_report(&node(0), &encode_report(&source, &one)[1..])
                .unwrap();
        }
        assert_eq!(slots.list().len(), MAX_REPORTED_SOURCES);
    }

    #[test]
    fn source_responses_round_trip_and_are_bounded() {
        let others = (0..=MAX_ALTERNATIVES).map(|n| (node(n), "a".repeat(MAX_ADDRESS)));
        let mut response = SourceResponse {
            accepted: true,
            heard: Duration::from_millis(70),
            others: others.collect(),
        };
        let read = |response: &SourceResponse| SourceResponse::decode(&response.encode()[1..]);
        assert_eq!(read(&response), Ok(response.clone()));
        response.others[0].1.push('a');
        assert!(matches!(read(&response), Err(FrameError::Limit(_))));
        response.others[0].1.clear();
        response.others.push((node(20), String::new()));
        assert!(matches!(read(&response), Err(FrameError::Limit(_))));
    }
}
