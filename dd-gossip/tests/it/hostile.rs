//! Corrupt, truncated, random and misplaced frames must be rejected or ignored without changing the
//! state. `protocol_violations` covers well-formed frames that violate the protocol.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use bytes::Bytes;
use crdt_core::kernel::Dot;
use crdt_core::kernel::codec::{DecodeError, Writer};
use crdt_core::{Context, OrSet};
use dd_gossip::{Event, FRAME_VERSION, FrameError, MAX_FRAME, Replica, Time};

use crate::support::craft::{self, ScriptedPeer};
use crate::support::recording::{Recording, comparison, sync_and_push};
use crate::support::{Rng, assert_invariants, config, node, replica_id, visible};

/// Delivers `frame` in place of frame `at` of `recording`. Checks that a rejection is counted and
/// changes nothing, and that the replica stays consistent through the remaining frames.
fn deliver_damaged(recording: &Recording, at: usize, frame: &Bytes) -> Result<(), FrameError> {
    let mut replica = recording.played(at);
    let before = visible(&mut replica);
    let refused = replica.counts().frames_refused;
    let result = recording.deliver(&mut replica, at, frame);
    if result.is_err() {
        assert_eq!(replica.counts().frames_refused, refused + 1);
        assert_eq!(
            visible(&mut replica),
            before,
            "a rejected frame changed the state"
        );
    }
    assert_invariants(&mut replica);
    for (n, (_, frame)) in recording.frames.iter().enumerate().skip(at + 1) {
        let _ = recording.deliver(&mut replica, n, frame);
    }
    assert_invariants(&mut replica);
    result
}

fn recordings() -> [Recording; 2] {
    [sync_and_push(), comparison()]
}

/// Applies `change` to the body of `frame` and fixes up the length.
fn with_body(frame: &Bytes, change: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let header = if frame[2] < 0x80 { 3 } else { 4 };
    let mut body = frame[header..].to_vec();
    change(&mut body);
    craft::frame(frame[1], &body)
}

#[test]
fn truncated_frames_are_rejected() {
    for recording in recordings() {
        for (at, (_, frame)) in recording.frames.iter().enumerate() {
            for len in 0..frame.len() {
                let result = deliver_damaged(&recording, at, &frame.slice(..len));
                assert_eq!(result, Err(DecodeError::Truncated.into()));
            }
        }
    }
}

#[test]
fn truncated_bodies_are_rejected() {
    for recording in recordings() {
        for (at, (_, frame)) in recording.frames.iter().enumerate() {
            let mut len = 0;
            with_body(frame, |body| len = body.len());
            for shorter in 0..len {
                let frame = with_body(frame, |body| body.truncate(shorter));
                assert!(
                    deliver_damaged(&recording, at, &frame).is_err(),
                    "{frame:?}"
                );
            }
        }
    }
}

#[test]
fn trailing_bytes_are_rejected() {
    for recording in recordings() {
        for (at, (_, frame)) in recording.frames.iter().enumerate() {
            let behind: Bytes = [&frame[..], &[0]].concat().into();
            let inside = with_body(frame, |body| body.push(0));
            for frame in [behind, inside] {
                let result = deliver_damaged(&recording, at, &frame);
                assert_eq!(result, Err(DecodeError::TrailingBytes.into()), "{frame:?}");
            }
        }
    }
}

#[test]
fn random_bytes_change_nothing() {
    let recording = sync_and_push();
    let mut replica = recording.played(4);
    let before = visible(&mut replica);
    let mut rng = Rng(1);
    for _ in 0..50_000 {
        let len = rng.below(200);
        let bytes = rng.bytes(len);
        let _ = recording.deliver(&mut replica, 4, &bytes.into());
    }
    assert_eq!(visible(&mut replica), before);
    assert!(replica.counts().frames_refused > 49_000);
}

#[test]
fn random_bodies_of_every_kind_change_nothing() {
    let mut rng = Rng(2);
    for _ in 0..20 {
        let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
        let scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
        let before = visible(&mut b);
        for _ in 0..2_000 {
            let len = rng.below(80);
            let body = rng.bytes(len);
            let kind = 1 + rng.below(7) as u8;
            let frame = if rng.below(2) == 0 {
                scripted.bound(kind, &body)
            } else {
                craft::frame(kind, &body)
            };
            let _ = scripted.send(&mut b, &frame);
        }
        assert_eq!(visible(&mut b), before);
        assert!(b.counts().frames_refused > 500);
    }
}

#[test]
fn impossible_length_is_rejected() {
    let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
    let scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
    for length in [1, 1_000, u64::from(u32::MAX), u64::MAX] {
        for kind in 1..=7 {
            let mut w = Writer::new();
            w.byte(FRAME_VERSION);
            w.byte(kind);
            w.varint(length);
            let result = scripted.send(&mut b, &w.finish().into());
            assert_eq!(result, Err(DecodeError::Truncated.into()));
        }
    }
    // Send a context whose entry count is larger than the number of bytes that follow.
    let mut w = Writer::new();
    w.byte(1);
    w.varint(u64::MAX);
    let frame = scripted.bound(craft::WANT, &w.finish());
    let result = scripted.send(&mut b, &frame);
    assert_eq!(result, Err(DecodeError::Truncated.into()));
}

#[test]
fn frame_length_limit_is_exact() {
    let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
    let scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
    let unknown = craft::frame(200, &vec![0; MAX_FRAME - 5]);
    assert_eq!(unknown.len(), MAX_FRAME);
    assert_eq!(scripted.send(&mut b, &unknown), Ok(()));
    let longer = craft::frame(200, &vec![0; MAX_FRAME - 4]);
    let result = scripted.send(&mut b, &longer);
    assert_eq!(result, Err(FrameError::TooLong(MAX_FRAME + 1)));
}

#[test]
fn unsupported_version_is_rejected_and_reported() {
    let recording = sync_and_push();
    for version in (0..=255).filter(|version| *version != FRAME_VERSION) {
        let mut frame = recording.frames[1].1.to_vec();
        frame[0] = version;
        let result = deliver_damaged(&recording, 1, &frame.into());
        assert_eq!(result, Err(FrameError::Version(version)));
    }
    let message = FrameError::Version(9).to_string();
    assert!(
        message.contains('9') && message.contains("upgrade"),
        "{message}"
    );
}

#[test]
fn unknown_frame_kinds_are_ignored() {
    let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
    let scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
    let before = visible(&mut b);
    let received = b.counts().frames_received;
    let known = [
        1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12, 13, 14, 17, 18, 19, 20, 21, 22, 23,
    ];
    for kind in (0..=255).filter(|kind| !known.contains(kind)) {
        let frame = craft::frame(kind, b"from the future");
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
    }
    assert_eq!(b.counts().frames_received, received + 236);
    assert_eq!(visible(&mut b), before);
    assert_eq!(scripted.receive(&mut b), Vec::<Bytes>::new());
}

#[test]
fn frames_from_unconnected_nodes_are_rejected() {
    let recording = sync_and_push();
    let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
    for (at, (_, frame)) in recording.frames.iter().enumerate() {
        let result = recording.deliver(&mut b, at, frame);
        assert_eq!(result, Err(FrameError::NotConnected));
    }
    assert_eq!(b.counts().frames_refused, recording.frames.len() as u64);
    assert!(b.state().context().is_empty());
}

#[test]
fn frame_before_the_handshake_gets_a_hello() {
    let recording = sync_and_push();
    let mut b = recording.receiver();
    let hello = b
        .poll_transmit(Time::ZERO, &node("a"))
        .expect("a hello frame");
    let before = visible(&mut b);
    for (at, (_, frame)) in recording.frames.iter().enumerate().skip(1) {
        assert_eq!(recording.deliver(&mut b, at, frame), Ok(()));
    }
    assert_eq!(visible(&mut b), before);
    // Node b sends its hello again, because the first one appears to have been lost.
    assert_eq!(b.poll_transmit(Time::ZERO, &node("a")), Some(hello));
    assert_eq!(b.poll_transmit(Time::ZERO, &node("a")), None);
}

#[test]
fn peer_with_the_local_identity_is_rejected() {
    let own = config("b", &["a"]);
    let hellos = [
        craft::hello(own.nonce, replica_id("a"), true),
        craft::hello(1, own.replica, true),
    ];
    for hello in hellos {
        let mut b = Replica::new(own.clone(), Time::ZERO);
        b.handle_connected(Time::ZERO, &node("a"));
        let result = b.handle_frame(Time::ZERO, &node("a"), &hello);
        let expected = FrameError::Untrue("hello with this process's own identity");
        assert_eq!(result, Err(expected));
        assert_eq!(b.poll_event(), None);
    }
}

#[test]
fn frames_bound_to_another_process_are_ignored() {
    let recording = sync_and_push();
    let mut config = config("b", &["a"]);
    config.nonce += 1;
    let mut b = Replica::new(config, Time::ZERO);
    b.handle_connected(Time::ZERO, &node("a"));
    let before = visible(&mut b);
    for (at, (_, frame)) in recording.frames.iter().enumerate() {
        assert_eq!(recording.deliver(&mut b, at, frame), Ok(()));
    }
    assert_eq!(visible(&mut b), before);
    assert_eq!(b.poll_event(), Some(Event::PeerUp(node("a"))));
    assert_eq!(b.poll_event(), None);
}

/// Returns the frames of a sync: `padding` empty messages, three messages with data, and the end
/// marker.
fn sync_frames(scripted: &mut ScriptedPeer, padding: usize) -> Vec<Bytes> {
    let a = scripted.replica;
    let set = crdt_core::Shape::of::<OrSet<String>>();
    // With enough empty messages at the start, the sync is too long to be buffered, and is applied
    // message by message.
    let mut messages = vec![craft::unit(&Default::default()); padding];
    for n in 1..=3 {
        let path = craft::path(&[b"key", set.name().as_bytes(), &[b'0' + n as u8]]);
        messages.push(craft::unit(&craft::add(&path, Dot::new(a, n))));
    }
    let mut context = Context::new();
    context.insert_range(a, 1, 5);
    messages.push(craft::end(&Default::default(), &context));
    scripted.sync(craft::SYNC, &messages)
}

#[test]
fn duplicate_frames_are_ignored() {
    let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
    let mut scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
    let frames = sync_frames(&mut scripted, 0);
    for at in 0..frames.len() {
        for repeated in frames[..=at].iter().rev() {
            assert_eq!(scripted.send(&mut b, repeated), Ok(()));
        }
        for repeated in &frames[..=at] {
            assert_eq!(scripted.send(&mut b, repeated), Ok(()));
        }
    }
    assert_eq!(b.counts().exchanges_received, 1);
    assert_eq!(b.counts().sessions_broken, 0);
    assert_eq!(b.view::<OrSet<String>>(b"key").len(), 3);
    assert_eq!(b.state().context().len(), 5);
    assert_invariants(&mut b);
}

#[test]
fn duplicate_message_chunks_are_ignored() {
    let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
    let scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
    let path = craft::path(&[b"key", b"or_set<str>", b"element"]);
    let unit = craft::unit(&craft::add(&path, Dot::new(scripted.replica, 1)));
    let last = unit.len() as u64 - 1;
    let frames: Vec<Bytes> = (0..)
        .zip(unit.chunks(1))
        .map(|(number, chunk)| {
            let ends = if number == last {
                craft::ENDS_MESSAGE
            } else {
                0
            };
            scripted.data(1, number, craft::SYNC | ends, chunk)
        })
        .collect();
    for at in 0..frames.len() {
        for frame in [&frames[at], &frames[at], &frames[0], &frames[at / 2]] {
            assert_eq!(scripted.send(&mut b, frame), Ok(()));
        }
    }
    assert_eq!(b.counts().sessions_broken, 0);
    assert!(b.view::<OrSet<String>>(b"key").contains("element"));
}

#[test]
fn lost_frame_aborts_the_sync_without_adopting_its_context() {
    let cases = [0, craft::SHORT_SYNC_FRAMES].map(|padding| [0, 1, 2].map(|lost| (padding, lost)));
    for (padding, lost) in cases.into_iter().flatten() {
        let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
        let mut scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
        let mut frames = sync_frames(&mut scripted, padding);
        let late = frames.remove(padding + lost);
        for frame in frames.iter().chain([&late]) {
            assert_eq!(scripted.send(&mut b, frame), Ok(()));
        }
        assert_eq!(b.counts().sessions_broken, 1);
        assert_eq!(b.counts().exchanges_received, 0);
        // A long sync applies the events before the lost frame, and a short one applies nothing. No
        // other events are marked as seen.
        let applied = if padding > 0 { lost } else { 0 };
        assert_eq!(b.view::<OrSet<String>>(b"key").len(), applied);
        assert_eq!(b.state().context().len(), applied as u64);
        let kinds: Vec<u8> = scripted
            .receive(&mut b)
            .iter()
            .map(|f| craft::kind(f))
            .collect();
        // A starting replica also asks for the context of the sender of a long sync.
        let expected: &[u8] = match (padding, applied) {
            (0, _) => &[craft::WANT],
            (_, 0) => &[craft::WANT, craft::QUERY],
            _ => &[craft::FEATURES, craft::WANT, craft::QUERY],
        };
        assert_eq!(kinds, expected, "the receiver requests a new sync");
        assert_invariants(&mut b);
    }
}

#[test]
fn end_without_a_sync_is_not_adopted() {
    for (padding, applied) in [(0, 0), (craft::SHORT_SYNC_FRAMES, 1)] {
        let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
        let mut scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
        let old = sync_frames(&mut scripted, padding);
        let new = sync_frames(&mut scripted, padding);
        for frame in old[..=padding].iter().chain(&new[..=padding]) {
            assert_eq!(scripted.send(&mut b, frame), Ok(()));
        }
        // The last frame of the older sync comes late.
        assert_eq!(scripted.send(&mut b, &old[padding + 3]), Ok(()));
        assert_eq!(b.counts().exchanges_received, 0);
        assert_eq!(b.state().context().len(), applied);
        for frame in &new[padding + 1..] {
            assert_eq!(scripted.send(&mut b, frame), Ok(()));
        }
        assert_eq!(b.counts().exchanges_received, 1);
        assert_eq!(b.state().context().len(), 5);
    }
}

mod slow {
    use super::*;

    #[test]
    fn corrupting_any_single_byte_is_harmless() {
        let (refused, accepted) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let recordings = recordings();
        let frames = recordings.iter().flat_map(|recording| {
            let frames = recording.frames.iter().enumerate();
            frames.map(move |(at, (_, frame))| (recording, at, frame))
        });
        let places = frames.flat_map(|(recording, at, frame)| {
            (0..frame.len()).map(move |position| (recording, at, frame, position))
        });
        let places: Vec<_> = places.collect();
        let next = AtomicUsize::new(0);
        let damage = || {
            while let Some((recording, at, frame, position)) =
                places.get(next.fetch_add(1, Ordering::Relaxed))
            {
                // Try a fifth of all masks, varying the subset by position.
                for mask in (1..=255).skip(position % 5).step_by(5) {
                    let mut damaged = frame.to_vec();
                    damaged[*position] ^= mask;
                    let count = match deliver_damaged(recording, *at, &damaged.into()) {
                        Ok(()) => &accepted,
                        Err(_) => &refused,
                    };
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        // Use all cores, or this slow test would keep running on one after the others finish.
        thread::scope(|scope| {
            let others = thread::available_parallelism().map_or(0, |cores| cores.get() - 1);
            (0..others).for_each(|_| drop(scope.spawn(damage)));
            damage();
        });
        let (refused, accepted) = (refused.into_inner(), accepted.into_inner());
        // Some changes are accepted: payloads are opaque, and frames for another process are ignored.
        assert!(
            refused > 10_000 && accepted > 10_000,
            "{refused}, {accepted}"
        );
    }

    #[test]
    fn random_messages_preserve_invariants() {
        let mut rng = Rng(3);
        let (mut refused, mut changed) = (0, 0);
        for _ in 0..10_000 {
            let mut b = Replica::new(config("b", &["a"]), Time::ZERO);
            let mut scripted = ScriptedPeer::connect("a", &mut b, config("b", &[]).nonce);
            for _ in 0..4 {
                // Use small byte values so that some messages decode.
                let len = rng.below(60);
                let mut message: Vec<u8> = (0..len).map(|_| rng.below(4) as u8).collect();
                message.insert(0, rng.below(4) as u8);
                for frame in scripted.sync(rng.below(3) as u8, &[message]) {
                    let _ = scripted.send(&mut b, &frame);
                }
            }
            assert_invariants(&mut b);
            refused += b.counts().frames_refused;
            changed += u64::from(!b.state().context().is_empty());
        }
        assert!(refused > 10_000 && changed > 10, "{refused}, {changed}");
    }
}
