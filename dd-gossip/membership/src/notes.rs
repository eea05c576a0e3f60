//! What a node has observed about the members, beyond the member list, and needs after a restart.
//!
//! ```text
//! notes  = 1 generation nodes count set* count member* check
//! set    = count name*
//! member = name generation region knew is_exempt gone age?
//! ```
//!
//! * `region` is empty if the member has none.
//! * `nodes`, the sets, `knew` and `is_exempt` are unused. They are skipped, and written as zeros.
//! * `gone` is 0 for a member, 1 for a node that is permanently gone, and 2 for one that may
//!   return. Unless it is 0, `age` follows, in milliseconds of running time.
//! * `check` is the SipHash-2-4 of all preceding bytes.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::time::Duration;

use crdt_core::holds;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Region, Time};
use siphasher::sip::SipHasher24;

use crate::region_message;
use crate::roster::{Age, text};

const FORMAT: u8 = 1;
/// Two adjacent unused fields.
const UNUSED: [u8; 2] = [0; 2];

/// How far the saved age of a departure may fall behind. A crash extends a grace period by this
/// much, and an idle node writes this often until it has forgotten the departed node.
const MAX_AGE_LAG: Duration = Duration::from_secs(60);

/// The regions of the members, and how long ago each departed node left or was removed. A driver
/// saves them with the member list. See [`Swim::resume_with`](crate::Swim::resume_with).
#[derive(Clone, Debug)]
pub struct MemberNotes {
    /// The generation of the node that took the notes.
    pub(crate) generation: u64,
    pub(crate) taken_at: Time,
    pub(crate) members: BTreeMap<NodeId, Note>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) generation: u64,
    pub(crate) region: Option<Region>,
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
        let mut w = Writer::new();
        w.byte(FORMAT);
        w.varint(self.generation);
        w.raw(&UNUSED);
        w.count(self.members.len());
        for (node, note) in &self.members {
            w.bytes(node.as_str().as_bytes());
            w.varint(note.generation);
            w.bytes(note.region.as_ref().map_or("", Region::as_str).as_bytes());
            w.raw(&UNUSED);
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
        r.varint()?;
        for _set in 0..r.varint()? {
            for _name in 0..r.varint()? {
                read_name(&mut r)?;
            }
        }
        let mut members = BTreeMap::new();
        for _ in 0..r.varint()? {
            let node = read_name(&mut r)?;
            let generation = r.varint()?;
            let region = Some(r.bytes()?).filter(|name| !name.is_empty());
            r.varint()?;
            r.byte()?;
            let gone = r.byte()?;
            let departed = match gone {
                0 => None,
                _ => Some(Age::resumed(Duration::from_millis(r.varint()?))),
            };
            let note = Note {
                generation,
                region: region.map(region_message::read).transpose()?,
                departed,
                may_return: gone == 2,
            };
            members.insert(node, note);
        }
        r.finish()?;
        Ok(Self {
            generation,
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
