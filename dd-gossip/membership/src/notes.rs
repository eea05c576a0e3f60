//! What a node has observed about the members, beyond the member list, and needs after a restart.
//!
//! ```text
//! notes  = 1 generation nodes count set* count member* check
//! set    = count name*
//! member = name generation region knew is_exempt gone age?
//! ```
//!
//! * `nodes` is the configured cluster size, or 0.
//! * `region` is empty if the member has none.
//! * `knew` is the number of a set, counted from 1, or 0. Most members share one set.
//! * `gone` is 0 for a member, 1 for a node that is permanently gone, and 2 for one that may
//!   return. Unless it is 0, `age` follows, in milliseconds of running time.
//! * `check` is the SipHash-2-4 of all preceding bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::codec::{DecodeError, Reader, Writer};
use crdt_core::holds;
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Region, Time};
use siphasher::sip::SipHasher24;

use crate::region_message;
use crate::roster::{Age, text};

const FORMAT: u8 = 1;

/// How far the saved age of a departure may fall behind. A crash extends a grace period by this
/// much, and an idle node writes this often until it has forgotten the departed node.
const MAX_AGE_LAG: Duration = Duration::from_secs(60);

/// The observations from which a node decides when to replace a member, and when to stop waiting
/// for a removed one. See [`Swim::resume_with`](crate::Swim::resume_with).
#[derive(Clone, Debug)]
pub struct MemberNotes {
    /// The generation of the node that took the notes.
    pub(crate) generation: u64,
    /// Its configured cluster size.
    pub(crate) nodes: Option<usize>,
    pub(crate) taken_at: Time,
    pub(crate) members: BTreeMap<NodeId, Note>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) generation: u64,
    pub(crate) region: Option<Region>,
    /// The members that this one was last seen to know.
    pub(crate) knew: Option<Arc<BTreeSet<NodeId>>>,
    /// Whether only an operator may remove it, because it was part of an oversized cluster.
    pub(crate) is_exempt: bool,
    pub(crate) departed: Option<Age>,
    pub(crate) may_return: bool,
}

impl MemberNotes {
    /// Returns whether these notes differ enough from the `saved` ones to be saved in their place.
    pub fn supersede(&self, saved: &Self) -> bool {
        let has_aged = self.taken_at.since(saved.taken_at) >= MAX_AGE_LAG
            && self.members.values().any(|note| note.departed.is_some())
            && holds!("removal-age-is-saved-periodically");
        has_aged || self.generation != saved.generation || self.members != saved.members
    }

    /// Returns the stored form of the notes.
    pub fn encode(&self) -> Vec<u8> {
        let sets = self.members.values().filter_map(|note| note.knew.as_ref());
        let sets = Vec::from_iter(sets.collect::<BTreeSet<_>>());
        let mut w = Writer::new();
        w.byte(FORMAT);
        w.varint(self.generation);
        w.count(self.nodes.unwrap_or(0));
        w.count(sets.len());
        for set in &sets {
            w.count(set.len());
            for node in set.iter() {
                w.bytes(node.as_str().as_bytes());
            }
        }
        w.count(self.members.len());
        for (node, note) in &self.members {
            w.bytes(node.as_str().as_bytes());
            w.varint(note.generation);
            w.bytes(note.region.as_ref().map_or("", Region::as_str).as_bytes());
            let set = sets.iter().position(|set| Some(*set) == note.knew.as_ref());
            w.count(set.map_or(0, |index| index + 1));
            w.byte(u8::from(note.is_exempt));
            w.byte(note.departed.map_or(0, |_| 1 + u8::from(note.may_return)));
            if let Some(age) = note.departed {
                w.varint(u64::try_from(age.at(self.taken_at).as_millis()).unwrap_or(u64::MAX));
            }
        }
        let check = checksum(w.written());
        w.raw(&check);
        w.finish()
    }

    /// Reads the result of [`encode`](Self::encode). Returns `None` if `bytes` are damaged or have
    /// an unknown format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, check) = bytes.split_last_chunk()?;
        if checksum(body) != *check && holds!("member-notes-have-checksum") {
            return None;
        }
        Self::read(Reader::new(body.strip_prefix(&[FORMAT])?)).ok()
    }

    fn read(mut r: Reader<'_>) -> Result<Self, FrameError> {
        let generation = r.varint()?;
        let nodes = usize::try_from(r.varint()?).ok().filter(|nodes| *nodes > 0);
        let mut sets = BTreeMap::new();
        for number in 1..=r.varint()? {
            let names = (0..r.varint()?).map(|_| read_name(&mut r));
            sets.insert(number, Arc::new(names.collect::<Result<BTreeSet<_>, _>>()?));
        }
        let mut members = BTreeMap::new();
        for _ in 0..r.varint()? {
            let node = read_name(&mut r)?;
            let generation = r.varint()?;
            let region = Some(r.bytes()?).filter(|name| !name.is_empty());
            let knew = sets.get(&r.varint()?).cloned();
            let is_exempt = r.byte()? != 0;
            let gone = r.byte()?;
            let departed = match gone {
                0 => None,
                _ => Some(Age::resumed(Duration::from_millis(r.varint()?))),
            };
            let note = Note {
                generation,
                region: region.map(region_message::read).transpose()?,
                knew,
                is_exempt,
                departed,
                may_return: gone == 2,
            };
            members.insert(node, note);
        }
        r.finish()?;
        Ok(Self {
            generation,
            nodes,
            taken_at: Time::ZERO,
            members,
        })
    }
}

fn read_name(r: &mut Reader<'_>) -> Result<NodeId, FrameError> {
    let name = text(r.bytes()?, MAX_NAME)?.parse();
    name.map_err(|_| DecodeError::Invalid("node name").into())
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    let mut hasher = SipHasher24::new();
    hasher.write(bytes);
    hasher.finish().to_le_bytes()
}
