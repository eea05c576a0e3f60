//! Tracks the read replicas that a node serves, and defines the messages that they exchange.
//!
//! ```text
//! looks   = address
//! feeds   = takes heard count node*
//! readers = source count node*
//! node    = name address
//! ```
//!
//! * `looks` asks the recipient to be the sender's source. A read replica repeats it every second
//!   while it is being served. `address` is where other read replicas can reach the sender.
//! * `feeds` is the response. It says whether the request is accepted, how many milliseconds ago
//!   the responder heard from a member, and which nodes to try, starting with the responder.
//! * `readers` lists the read replicas served by `source`, which is the sender or a read replica
//!   downstream of it. A read replica sends this to its source, and a member to all other members,
//!   so that every member can list all read replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::codec::{DecodeError, Reader, Writer};

use crate::{FrameError, MAX_ADDRESS, MAX_NAME, NodeId, Time};

/// Maximum number of read replicas that one node serves directly. Additional ones replicate from
/// other read replicas.
pub const MAX_READERS: usize = 32;

/// Message type: a read replica's request for a source. It identifies the sender as a non-member.
pub(super) const LOOKS: u8 = 3;
/// Message type: the response to `LOOKS`.
pub(super) const FEEDS: u8 = 4;

/// Message type: the list of read replicas that a node serves.
pub(super) const READERS: u8 = 9;

/// Maximum number of sources that one connected node can report. The read replicas of any further
/// sources are not listed.
const MAX_LISTED: usize = 1024;

/// A read replica loses its slot after being silent for this long.
pub(super) const SILENCE: Duration = Duration::from_secs(5);
/// Maximum number of alternative sources in a response.
const MAX_NAMED: usize = 8;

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
type Fed = BTreeMap<NodeId, String>;

/// The response to a read replica's request for a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) takes: bool,
    /// Time since the responder last heard from a member.
    pub(super) heard: Duration,
    pub(super) others: Vec<(NodeId, String)>,
}

impl Answer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.byte(FEEDS);
        w.byte(u8::from(self.takes));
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
        let takes = match r.byte()? {
            0 => false,
            1 => true,
            _ => return Err(DecodeError::Invalid("flag").into()),
        };
        let heard = Duration::from_millis(r.varint()?);
        let count = r.varint()?;
        if count > MAX_NAMED as u64 + 1 {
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
            takes,
            heard,
            others,
        })
    }
}

fn say_fed(source: &NodeId, fed: &Fed) -> Bytes {
    let mut w = Writer::new();
    w.byte(READERS);
    w.bytes(source.as_str().as_bytes());
    w.count(fed.len());
    for (node, address) in fed {
        w.bytes(node.as_str().as_bytes());
        w.bytes(address.as_bytes());
    }
    w.finish().into()
}

/// Decodes the body of a `READERS` message into the source and its read replicas.
fn read_fed(bytes: &[u8]) -> Result<(NodeId, Fed), FrameError> {
    let mut r = Reader::new(bytes);
    let (source, count) = (read_node(&mut r)?, r.varint()?);
    if count > MAX_READERS as u64 {
        return Err(FrameError::Limit("number of read replicas per node"));
    }
    let mut fed = Fed::new();
    for _ in 0..count {
        let node = read_node(&mut r)?;
        fed.insert(node, text(r.bytes()?, MAX_ADDRESS)?.to_owned());
    }
    r.finish()?;
    Ok((source, fed))
}

fn read_node(r: &mut Reader<'_>) -> Result<NodeId, FrameError> {
    let name = text(r.bytes()?, MAX_NAME)?.parse();
    name.map_err(|_| DecodeError::Invalid("name of a node").into())
}

/// Decodes a name or address of up to `most` bytes.
pub(super) fn text(bytes: &[u8], most: usize) -> Result<&str, FrameError> {
    if bytes.len() > most {
        return Err(FrameError::Limit("length of a member's name or address"));
    }
    std::str::from_utf8(bytes).map_err(|_| DecodeError::Invalid("text").into())
}

#[derive(Clone, Debug)]
struct Seat {
    heard: Time,
    /// Empty if this read replica does not serve others.
    address: String,
}

/// The read replicas that this node serves, and those that other nodes have reported.
#[derive(Clone, Debug, Default)]
pub(super) struct Seats {
    seats: BTreeMap<NodeId, Seat>,
    /// A rotating offset that spreads read replicas across the alternative sources.
    turn: usize,
    /// The reports from each connected node: the read replicas of that node and of each source
    /// downstream of it.
    heard: BTreeMap<NodeId, BTreeMap<NodeId, Fed>>,
    /// The report that this node last sent, covering itself and the sources downstream of it.
    said: BTreeMap<NodeId, Fed>,
    /// Whether anything has changed since `said` was computed.
    has_news: bool,
}

impl Seats {
    /// Grants or renews a slot for `reader`. Returns `false` if all slots are taken.
    pub(super) fn ask(
        &mut self,
        now: Time,
        reader: &NodeId,
        address: &[u8],
    ) -> Result<bool, FrameError> {
        let address = text(address, MAX_ADDRESS)?.to_owned();
        let silent = |_: &NodeId, seat: &mut Seat| now.since(seat.heard) >= SILENCE;
        self.has_news |= self.seats.extract_if(.., silent).count() > 0;
        let takes = self.seats.contains_key(reader) || self.seats.len() < MAX_READERS;
        if takes {
            let former = self.seats.get(reader);
            self.has_news |= former.is_none_or(|seat| seat.address != address);
            let seat = Seat {
                heard: now,
                address,
            };
            self.seats.insert(reader.clone(), seat);
        }
        Ok(takes)
    }

    /// Records a `READERS` message about `from` or a source downstream of it.
    pub(super) fn hear(&mut self, from: &NodeId, said: &[u8]) -> Result<(), FrameError> {
        let (source, fed) = read_fed(said)?;
        let heard = self.heard.entry(from.clone()).or_default();
        if fed.is_empty() {
            heard.remove(&source);
        } else if heard.len() < MAX_LISTED || heard.contains_key(&source) {
            heard.insert(source, fed);
        }
        self.has_news = true;
        Ok(())
    }

    /// Returns the incremental updates for nodes that have our previous report, or `None` if
    /// nothing has changed.
    pub(super) fn news(&mut self, own: &NodeId) -> Option<Vec<Bytes>> {
        if !std::mem::take(&mut self.has_news) {
            return None;
        }
        let behind = self.heard.iter().filter(|(node, _)| self.has(node));
        let mut now: BTreeMap<NodeId, Fed> = behind.flat_map(|(_, heard)| heard.clone()).collect();
        let address = |(node, seat): (&NodeId, &Seat)| (node.clone(), seat.address.clone());
        let fed: Fed = self.seats.iter().map(address).collect();
        if !fed.is_empty() {
            now.insert(own.clone(), fed);
        }
        let is_new = |(source, fed): &(&NodeId, &Fed)| self.said.get(*source) != Some(*fed);
        let new = now.iter().filter(is_new);
        let gone = self.said.keys().filter(|source| !now.contains_key(*source));
        let none = Fed::new();
        let news = new.chain(gone.map(|source| (source, &none)));
        let news = news.map(|(source, fed)| say_fed(source, fed)).collect();
        self.said = now;
        Some(news)
    }

    /// Returns our full report, for a node that has not received one yet.
    pub(super) fn all(&self) -> impl Iterator<Item = Bytes> {
        self.said.iter().map(|(source, fed)| say_fed(source, fed))
    }

    /// Returns all known read replicas, sorted by name.
    pub(super) fn list(&self) -> Vec<FedReader> {
        let all = self.heard.values().flatten().chain(&self.said);
        let readers = all.flat_map(|(source, fed)| {
            fed.iter().map(|(node, address)| FedReader {
                node: node.clone(),
                address: address.clone(),
                source: source.clone(),
            })
        });
        // Deduplicate: indirect read replicas appear in both `heard` and `said`.
        readers.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn has(&self, reader: &NodeId) -> bool {
        self.seats.contains_key(reader)
    }

    /// Releases the slot and drops the reports of a disconnected node.
    pub(super) fn leave(&mut self, node: &NodeId) {
        self.has_news |= self.heard.remove(node).is_some() | self.seats.remove(node).is_some();
    }

    /// Suggests alternative sources for `reader`: a few of our own read replicas and a few nodes
    /// from `more`.
    pub(super) fn others(
        &mut self,
        reader: &NodeId,
        more: &[(NodeId, String)],
    ) -> Vec<(NodeId, String)> {
        let fed = self.seats.iter();
        let fed = fed.map(|(node, seat)| (node.clone(), seat.address.clone()));
        let fed: Vec<_> = fed.collect();
        self.turn = self.turn.wrapping_add(MAX_NAMED / 2);
        let some = |all: &[(NodeId, String)]| {
            let may_be =
                |(node, address): &&(NodeId, String)| node != reader && !address.is_empty();
            let begin = self.turn % all.len().max(1);
            let turned = all[begin..].iter().chain(&all[..begin]);
            let some = turned.filter(may_be).take(MAX_NAMED / 2).cloned();
            some.collect::<Vec<_>>()
        };
        let mut others = some(&fed);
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
    fn a_node_feeds_so_many_readers_and_names_others() {
        let (mut seats, now) = (Seats::default(), Time::ZERO);
        for n in 0..MAX_READERS {
            assert_eq!(seats.ask(now, &node(n), b"10.0.0.1:1"), Ok(true));
        }
        assert_eq!(seats.ask(now, &node(99), b""), Ok(false));
        assert_eq!(seats.ask(now, &node(0), b""), Ok(true), "it has a seat");
        let members = [(node(50), "10.0.0.2:1".to_owned())];
        let named = seats.others(&node(99), &members);
        assert_eq!(named.len(), MAX_NAMED / 2 + 1);
        assert_ne!(seats.others(&node(99), &members), named, "they take turns");
        seats.leave(&node(3));
        assert_eq!(seats.ask(now, &node(99), b""), Ok(true));
        assert_eq!(seats.ask(now + SILENCE, &node(98), b""), Ok(true));
        assert_eq!(seats.seats.len(), 1, "the others were silent");
    }

    #[test]
    fn readers_are_read_as_they_were_written_and_bounded() {
        let mut fed: Fed = (0..MAX_READERS).map(|n| (node(n), "a:1".into())).collect();
        let read = |fed: &Fed| read_fed(&say_fed(&node(99), fed)[1..]);
        assert_eq!(read(&fed), Ok((node(99), fed.clone())));
        fed.insert(node(50), String::new());
        assert!(matches!(read(&fed), Err(FrameError::Limit(_))));
        let mut seats = Seats::default();
        for n in 0..2 * MAX_LISTED {
            let source = format!("s{n}").parse().unwrap();
            let one = Fed::from([(node(1), String::new())]);
            seats.hear(&node(0), &say_fed(&source, &one)[1..]).unwrap();
        }
        assert_eq!(seats.list().len(), MAX_LISTED);
    }

    #[test]
    fn answers_are_read_as_they_were_written() {
        let others = (0..=MAX_NAMED).map(|n| (node(n), "a".repeat(MAX_ADDRESS)));
        let mut answer = Answer {
            takes: true,
            heard: Duration::from_millis(70),
            others: others.collect(),
        };
        let read = |answer: &Answer| Answer::decode(&answer.encode()[1..]);
        assert_eq!(read(&answer), Ok(answer.clone()));
        answer.others[0].1.push('a');
        assert!(matches!(read(&answer), Err(FrameError::Limit(_))));
        answer.others[0].1.clear();
        answer.others.push((node(20), String::new()));
        assert!(matches!(read(&answer), Err(FrameError::Limit(_))));
    }
}
