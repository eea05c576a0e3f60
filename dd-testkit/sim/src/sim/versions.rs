//! Mixed versions, enabled in some runs. Some processes act as a newer version, as during a rolling
//! upgrade.
//!
//! The only new traffic that a newer version may send to a peer with frame version 1 is what that
//! peer ignores: unknown frame kinds and unknown membership messages. It may also write values with
//! unknown shapes. These must be stored and forwarded intact, which the oracle checks regardless of
//! shape.
//!
//! New message kinds within a sync, new flags, extra bytes in known frames and new leaf kinds would
//! be rejected, so the simulated processes do not send them.
//!
//! In every run, a quarter of the processes also act as a version without event logs.

use std::sync::Arc;

use bytes::Bytes;
use crdt_core::kernel::codec::Writer;
use crdt_core::kernel::{Cursor, NodeRef, Value};
use crdt_core::{Crdt, Name};
use dd_gossip::{FIRST_UNKNOWN_FRAME, FRAME_VERSION, UpdateError, membership_frame};
use dd_testkit::Rng;

use crate::sim::world::World;

const KEYS: [&str; 3] = ["k", "l", "later"];
const NAMES: [&str; 3] = ["x", "y", "a name that is not stored inline"];

pub(super) struct Versions {
    rng: Rng,
    /// Whether each node's process runs the newer version.
    later: Vec<bool>,
}

impl Versions {
    pub(super) fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: Rng::new(seed.rotate_left(16) ^ !0),
            later: vec![false; nodes],
        }
    }
}

/// A data type that only the newer version knows, with leaves of every kind at any depth.
struct NewerType;

impl Crdt for NewerType {
    type View<'a> = Option<NodeRef<'a>>;
    type Edit<'a> = Cursor<'a>;

    fn shape(out: &mut String) {
        out.push_str("later_tree<str,later_leaf<u128>>");
    }

    fn view(node: Option<NodeRef<'_>>) -> Self::View<'_> {
        node
    }

    fn edit(cursor: Cursor<'_>) -> Self::Edit<'_> {
        cursor
    }
}

/// Makes a random change `levels` levels below `cursor`.
fn change(mut cursor: Cursor<'_>, levels: usize, rng: &mut Rng) {
    if levels > 0 {
        let name = Name::from(NAMES[rng.below(NAMES.len())]);
        return change(cursor.child(name), levels - 1, rng);
    }
    match rng.below(6) {
        0 => cursor.write(Value::Unit),
        1..=2 => {
            let bytes: Vec<u8> = (0..rng.below(100)).map(|_| rng.next_u64() as u8).collect();
            cursor.write(Value::Bytes(Arc::from(bytes)));
        }
        3..=4 => cursor.count([1, 7, -2][rng.below(3)]),
        _ => drop(cursor.remove()),
    }
}

impl World {
    /// Picks a version for a process that is starting.
    pub(super) fn choose_version(&mut self, at: usize) {
        if let Some(Versions { rng, later }) = &mut self.versions {
            later[at] = rng.chance(50);
        }
    }

    /// Occasionally has a newer process write an unknown shape or send an unknown frame.
    pub(super) fn maybe_use_newer_feature(&mut self) -> Result<(), String> {
        let Some(Versions { rng, later }) = &mut self.versions else {
            return Ok(());
        };
        let at = rng.below(self.nodes.len());
        if !later[at] || !rng.chance(25) {
            return Ok(());
        }
        if rng.chance(50) {
            self.write_newer_value(at)
        } else {
            self.send_newer_frame(at);
            Ok(())
        }
    }

    fn write_newer_value(&mut self, at: usize) -> Result<(), String> {
        let (now, wall) = (self.now, self.wall(at));
        let (Some(Versions { rng, .. }), Some(replica)) =
            (&mut self.versions, self.nodes[at].writable())
        else {
            return Ok(());
        };
        let before = replica.state();
        let key = KEYS[rng.below(KEYS.len())].as_bytes();
        let levels = rng.below(4);
        replica
            .update::<NewerType, _, UpdateError>(now, wall, key, |cursor| {
                change(cursor.reborrow(), levels, rng);
                Ok(())
            })
            .map_err(|error| format!("a value of a newer type was rejected: {error}"))?;
        let made = self.record_new_events(at, &before)?;
        self.tally.later_values += made.len() as u64;
        self.pump(at, "a write of a newer type")
    }

    fn send_newer_frame(&mut self, at: usize) {
        let Some(Versions { rng, .. }) = &mut self.versions else {
            return;
        };
        let to = rng.below(self.nodes.len());
        if to == at || !self.network.has_room(at, to) || self.nodes[at].replica.is_none() {
            return;
        }
        let body: Vec<u8> = (0..rng.below(200)).map(|_| rng.next_u64() as u8).collect();
        let frame = if self.members.is_some() && rng.chance(30) {
            // Send a membership message of a kind that this version does not know. Kinds are
            // numbered from zero.
            membership_frame(&[&[128 + rng.below(128) as u8], body.as_slice()].concat())
        } else {
            let mut w = Writer::new();
            w.byte(FRAME_VERSION);
            w.byte(
                FIRST_UNKNOWN_FRAME
                    + rng.below(usize::from(u8::MAX - FIRST_UNKNOWN_FRAME) + 1) as u8,
            );
            w.bytes(&body);
            Bytes::from(w.finish())
        };
        self.network.send(self.now, at, to, frame, rng);
        self.tally.later_frames += 1;
    }
}
