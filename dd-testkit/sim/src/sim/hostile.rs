//! A misbehaving peer that connects normally, then sends corrupt, fabricated, reordered or
//! excessive frames.
//!
//! Replicas trust members' contexts, garbage collection floors, atomic groups and seals, so they
//! believe well-formed claims about events that do not exist. The attack therefore runs against a
//! copy of the victim, and accepted frames do not affect the run. Rejected frames must leave the
//! state unchanged. They are then replayed to the real victim, which must keep working and converge
//! with the others.

use std::fmt::Write as _;
use std::ops::AddAssign;

use bytes::Bytes;
use crdt_core::kernel::{Dot, DotStore, VersionVector};
use crdt_core::{Context, MAX_SEQ, ReplicaId};
use dd_gossip::{ClusterId, Config, NodeId, Replica, Time};
use dd_testkit::Rng;

use crate::sim::op::{Call, Op};

/// Number of frames per attack in each direction, excluding the flood.
const FRAMES: usize = 40;
const FLOOD: usize = 200;
/// Limit on the growth of the victim's memory use, as (bytes per received byte, extra bytes per
/// attack). Memory use is estimated from the length of the `Debug` output.
const GROWTH: (usize, usize) = (64, 64 * 1024);

/// Attack statistics.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) frames: u64,
    pub(super) refused: u64,
}

impl AddAssign for Outcome {
    fn add_assign(&mut self, other: Self) {
        self.frames += other.frames;
        self.refused += other.refused;
    }
}

/// Attacks `victim`. An error describes how the victim misbehaved.
pub(super) fn attack(victim: &mut Replica, now: Time, rng: &mut Rng) -> Result<Outcome, String> {
    let mut attack = Attack::new(victim, now, rng)?;
    for _ in 0..FRAMES {
        attack.round()?;
    }
    attack.flood()?;
    attack.check_still_works()?;
    attack.replay_rejected(victim)?;
    Ok(attack.outcome)
}

struct Attack<'r> {
    now: Time,
    rng: &'r mut Rng,
    name: NodeId,
    victim: Replica,
    /// Produces the valid frames that are then corrupted.
    peer: Replica,
    /// The frames that the victim rejected.
    refused: Vec<Bytes>,
    last: Bytes,
    outcome: Outcome,
}

impl<'r> Attack<'r> {
    fn new(victim: &Replica, now: Time, rng: &'r mut Rng) -> Result<Self, String> {
        let name = "hostile".parse::<NodeId>();
        let name = name.map_err(|error| error.to_string())?;
        let nonce = rng.next_u64();
        let replica = ReplicaId::new(u64::MAX, nonce >> 20);
        let config = Config {
            peers: vec![victim.node().clone()],
            chunk: [dd_gossip::MIN_CHUNK, dd_gossip::MAX_CHUNK][rng.below(2)],
            shared: [1, dd_gossip::MIN_SHARED][rng.below(2)],
            part: [1, dd_gossip::MAX_PART][rng.below(2)],
            ..Config::new(
                "sim"
                    .parse::<ClusterId>()
                    .map_err(|error| error.to_string())?,
                name.clone(),
                replica,
                nonce,
            )
        };
        let mut peer = Replica::restore(config, fabricated_state(victim, rng), now);
        for _ in 0..rng.below(6) {
            let mut call = Call {
                replica: &mut peer,
                now,
                // Sometimes use a timestamp in the far future.
                wall: [1_700_000_000_000, u64::MAX, u64::MAX >> 16][rng.below(3)],
            };
            // Ignore errors: the fabricated state may already be at a limit that rejects writes.
            let _ = Op::random(rng).run(&mut call);
        }
        let mut attack = Self {
            now,
            rng,
            name,
            victim: victim.fork(),
            peer,
            refused: Vec::new(),
            last: Bytes::from_static(&[0]),
            outcome: Outcome::default(),
        };
        attack.connect();
        Ok(attack)
    }

    fn connect(&mut self) {
        let victim = self.victim.node().clone();
        for (replica, other) in [(&mut self.victim, &self.name), (&mut self.peer, &victim)] {
            replica.handle_disconnected(self.now, other);
            replica.handle_connected(self.now, other);
        }
    }

    /// Exchanges one frame in each direction, possibly corrupting the one to the victim.
    fn round(&mut self) -> Result<(), String> {
        let victim = self.victim.node().clone();
        if let Some(frame) = self.victim.poll_transmit(self.now, &self.name) {
            // The victim's responses to corrupt frames may be invalid too.
            let _ = self.peer.handle_frame(self.now, &victim, &frame);
        }
        let Some(frame) = self.peer.poll_transmit(self.now, &victim) else {
            let damaged = damaged(&self.last, self.rng);
            return self.send(damaged);
        };
        let sent = match self.rng.below(3) {
            0 => damaged(&frame, self.rng),
            _ => frame.clone(),
        };
        self.last = frame;
        self.send(sent)
    }

    fn send(&mut self, frame: Bytes) -> Result<(), String> {
        self.outcome.frames += 1;
        if rejects(&mut self.victim, self.now, &self.name, &frame)? {
            self.outcome.refused += 1;
            self.refused.push(frame);
            self.connect();
        }
        Ok(())
    }

    /// Floods the victim with repeated, sometimes corrupted frames, and checks that its memory use
    /// stays bounded.
    fn flood(&mut self) -> Result<(), String> {
        let (before, mut received) = (size(&self.victim), 0);
        for _ in 0..FLOOD {
            let frame = match self.rng.below(4) {
                0 => damaged(&self.last, self.rng),
                _ => self.last.clone(),
            };
            received += frame.len();
            self.send(frame)?;
        }
        let (after, max) = (size(&self.victim), before + received * GROWTH.0 + GROWTH.1);
        if after > max {
            return Err(format!(
                "receiving {received} bytes grew a replica from {before} to {after}"
            ));
        }
        Ok(())
    }

    /// Checks that the victim still works with whatever it accepted.
    fn check_still_works(&mut self) -> Result<(), String> {
        let now = self.now;
        self.victim.handle_disconnected(now, &self.name);
        let mut call = Call {
            replica: &mut self.victim,
            now,
            wall: 1_700_000_000_000,
        };
        // Ignore errors: fabricated events may, for example, have pushed a counter to its limit.
        let _ = Op::random(self.rng).run(&mut call);
        self.victim.handle_timeout(now);
        let kept = self.victim.status().fingerprint;
        if self.victim.recompute_fingerprint() != kept {
            return Err("a hostile peer corrupted the stored fingerprint".to_owned());
        }
        Ok(())
    }

    /// Replays the rejected frames to the real victim.
    fn replay_rejected(&mut self, victim: &mut Replica) -> Result<(), String> {
        for frame in &self.refused {
            victim.handle_connected(self.now, &self.name);
            if rejects(&mut victim.fork(), self.now, &self.name, frame)? {
                rejects(victim, self.now, &self.name, frame)?;
            }
            victim.handle_disconnected(self.now, &self.name);
        }
        Ok(())
    }
}

/// Delivers `frame` and returns true if it was rejected. Fails if a rejected frame changed the
/// state.
fn rejects(victim: &mut Replica, now: Time, from: &NodeId, frame: &Bytes) -> Result<bool, String> {
    let (before, kept) = (victim.state(), victim.status().fingerprint);
    if victim.handle_frame(now, from, frame).is_ok() {
        return Ok(false);
    }
    if victim.state() != before || victim.status().fingerprint != kept {
        return Err(format!("a rejected frame changed the state: {frame:02x?}"));
    }
    Ok(true)
}

/// Builds a replica state with made-up events, seals of dead incarnations, and garbage collection
/// floors.
fn fabricated_state(victim: &Replica, rng: &mut Rng) -> DotStore {
    let mut state = match rng.below(2) {
        0 => DotStore::new(),
        _ => victim.state(),
    };
    let known: Vec<ReplicaId> = victim.context().iter().map(|(origin, _)| origin).collect();
    let mut claimed = Context::new();
    for _ in 0..rng.below(4) {
        let origin = match rng.pick(&known) {
            Some(origin) if rng.chance(70) => *origin,
            _ => ReplicaId::new(rng.next_u64(), rng.next_u64()),
        };
        let seq = [1, 7, 1 << 40, MAX_SEQ][rng.below(4)];
        claimed.insert(Dot::new(origin, seq));
        if rng.chance(30) {
            claimed.seal(origin, rng.next_u64());
        }
    }
    let mut floor = VersionVector::new();
    if rng.chance(30)
        && let Some(origin) = rng.pick(&known)
    {
        floor.raise(*origin, [1, 1 << 40][rng.below(2)]);
    }
    state.merge_context(&claimed, &floor);
    state
}

fn damaged(frame: &[u8], rng: &mut Rng) -> Bytes {
    let mut bytes = frame.to_vec();
    match rng.below(6) {
        0 => bytes.truncate(1 + rng.below(bytes.len())),
        1 => bytes.extend((0..1 + rng.below(64)).map(|_| 0xFF)),
        2 => {
            bytes = (0..1 + rng.below(200))
                .map(|_| rng.next_u64() as u8)
                .collect()
        }
        3 => {
            // Produce overlong varints.
            let at = rng.below(bytes.len());
            let end = bytes.len().min(at + 10);
            bytes[at..end].fill(0xFF);
        }
        _ => {
            for _ in 0..1 + rng.below(3) {
                let at = rng.below(bytes.len());
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << rng.below(8);
                }
            }
        }
    }
    Bytes::from(bytes)
}

/// Estimates a replica's memory use from the length of its `Debug` output.
fn size(replica: &Replica) -> usize {
    struct Length(usize);
    impl std::fmt::Write for Length {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            self.0 += text.len();
            Ok(())
        }
    }
    let mut length = Length(0);
    let _ = write!(length, "{replica:?}");
    length.0
}
