//! Values that are too large for a single message.

use crdt_core::kernel::{Dot, Entry, Unit, Value};
use crdt_core::{Limits, MvRegister, OrSet};
use dd_gossip::{Config, FrameError, MAX_FRAME, Replica, Time, max_message, max_staged_bytes};

use crate::support::craft::{self, ENDS_MESSAGE, ENDS_SYNC, PUSH, SYNC, ScriptedPeer};
use crate::support::net::Net;
use crate::support::{assert_invariants, config, replica_id};

const MIB: usize = 1024 * 1024;

/// Returns the sizes of the messages sent to `to`.
fn messages_to(net: &Net, to: &str) -> Vec<usize> {
    let (mut sizes, mut open) = (Vec::new(), 0);
    let sent = net.sent.iter().filter(|sent| sent.to.as_str() == to);
    for data in sent.filter_map(|sent| craft::data_frame(&sent.frame)) {
        open += data.chunk.len();
        if data.flags & ENDS_MESSAGE != 0 {
            sizes.push(std::mem::take(&mut open));
        }
    }
    sizes
}

/// Creates a replica with a low payload limit, and a scripted peer that agrees with it on the empty
/// context.
fn setup() -> (Replica, ScriptedPeer, Limits) {
    let limits = Limits {
        payload: MIB,
        ..Limits::default()
    };
    let config = Config {
        limits,
        ..config("b", &["a"])
    };
    let nonce = config.nonce;
    let mut b = Replica::new(config, Time::ZERO);
    let scripted = ScriptedPeer::connect("a", &mut b, nonce);
    scripted.agree_on(&mut b, &Default::default());
    scripted.receive(&mut b);
    (b, scripted, limits)
}

fn payload(seq: u64) -> Unit {
    let dot = Dot::new(replica_id("a"), seq);
    let value = Value::Bytes(vec![0; MIB].into());
    let path = craft::path(&[b"key", b"mv_register"]);
    Unit {
        adds: vec![(path, vec![Entry { dot, value }])],
        ..Unit::default()
    }
}

#[test]
fn incomplete_split_unit_is_not_applied() {
    for kind in [SYNC, PUSH] {
        let (mut b, scripted, _) = setup();
        let first = craft::staged(&craft::add(&path_of("x"), Dot::new(replica_id("a"), 1)));
        let frame = scripted.data(1, 0, kind | ENDS_MESSAGE, &first);
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
        assert!(b.state().context().is_empty());
        // A partial unit of data cannot end a sync, even if its frame has the end flag set.
        let frame = scripted.data(1, 1, kind | ENDS_SYNC, &first);
        let error = FrameError::Untrue("unexpected message for this kind of sync");
        assert_eq!(scripted.send(&mut b, &frame), Err(error));
        assert!(b.state().context().is_empty());
        // A sync also cannot end while a unit is missing its last part.
        let (mut b, scripted, _) = setup();
        let end = craft::end(
            &Default::default(),
            &craft::dots(&[Dot::new(replica_id("a"), 1)]),
        );
        let begin = scripted.data(1, 0, SYNC | ENDS_MESSAGE, &first);
        assert_eq!(scripted.send(&mut b, &begin), Ok(()));
        let end = scripted.data(1, 1, SYNC | ENDS_SYNC, &end);
        let error = FrameError::Untrue("sync ended before the last part of a unit");
        assert_eq!(scripted.send(&mut b, &end), Err(error));
        assert!(b.state().context().is_empty());
        // An incomplete unit is not carried over to the next sync.
        let (mut b, mut scripted, _) = setup();
        assert_eq!(
            scripted.send(&mut b, &frame_of(&scripted, kind, &first)),
            Ok(())
        );
        let _ = scripted.sync(kind, &[first]);
        let second = craft::add(&path_of("y"), Dot::new(replica_id("a"), 2));
        for frame in scripted.sync(SYNC, &[craft::unit(&second)]) {
            let _ = scripted.send(&mut b, &frame);
        }
        let set = b.view::<OrSet<String>>(b"key");
        assert!(!set.contains("x"));
    }
}

fn frame_of(scripted: &ScriptedPeer, kind: u8, message: &[u8]) -> bytes::Bytes {
    scripted.data(1, 0, kind | ENDS_MESSAGE, message)
}

fn path_of(element: &str) -> crdt_core::Path {
    craft::path(&[b"key", b"or_set<str>", element.as_bytes()])
}

mod slow {
    use super::*;

    #[test]
    fn concurrent_writes_larger_than_a_message_apply_atomically() {
        let names = ["a", "b", "c", "d"];
        let mut net = Net::of(&names);
        for (at, name) in names[..3].iter().enumerate() {
            net.write::<MvRegister<String>>(name, "large", |register| {
                register.set(&at.to_string().repeat(5 * MIB));
            });
        }
        for (a, b) in [("a", "b"), ("b", "c"), ("a", "c")] {
            net.connect(a, b);
        }
        net.settle();
        let since = net.sent.len();
        net.connect("c", "d");
        let mut seen = Vec::new();
        while net.deliver_one().is_some() {
            let register = net["d"].view::<MvRegister<String>>(b"large");
            let now = (register.is_empty(), register.conflicts());
            if seen.last() != Some(&now) {
                seen.push(now);
            }
        }
        assert_eq!(
            seen,
            [(true, 0), (false, 2)],
            "the unit is applied atomically"
        );
        net.sent.drain(..since);
        let large: Vec<usize> = messages_to(&net, "d");
        let large: Vec<usize> = large.into_iter().filter(|size| *size > MIB).collect();
        assert_eq!(large.len(), 3, "{large:?}");
        assert!(large.iter().all(|size| *size < 6 * MIB), "{large:?}");
        assert_invariants(&mut net["d"]);
    }

    #[test]
    fn payload_may_reach_the_configured_limit() {
        let limits = Limits {
            payload: 150 * MIB,
            ..Limits::default()
        };
        let names = ["a", "b"];
        let config = |name| Config {
            limits,
            ..config(name, &names)
        };
        let mut net = Net::with(names.map(config).into());
        net.connect_all();
        net.write::<MvRegister<String>>("a", "large", |register| {
            register.set(&"7".repeat(140 * MIB));
        });
        net.settle();
        let values = net["b"].view::<MvRegister<String>>(b"large").values();
        let sizes: Vec<usize> = values.unwrap().iter().map(String::len).collect();
        assert_eq!(sizes, [140 * MIB]);
    }

    #[test]
    fn split_unit_size_is_bounded() {
        let (mut b, scripted, limits) = setup();
        assert_eq!(max_message(&limits), 65 * MIB);
        let most = max_staged_bytes(&limits);
        assert_eq!(most, 32 * 9 * MIB);
        let (mut number, mut bytes) = (0, 0);
        for seq in 1.. {
            let message = craft::staged(&payload(seq));
            let chunks = message.chunks(MAX_FRAME - 64);
            let last = chunks.len() - 1;
            for (at, chunk) in chunks.enumerate() {
                bytes += chunk.len();
                let ends = if at == last { ENDS_MESSAGE } else { 0 };
                let frame = scripted.data(1, number, SYNC | ends, chunk);
                number += 1;
                let said = scripted.send(&mut b, &frame);
                if bytes > most {
                    assert_eq!(said, Err(FrameError::Limit("unit size")));
                    assert!(b.state().context().is_empty());
                    return;
                }
                assert_eq!(said, Ok(()), "after {bytes} bytes");
            }
        }
    }
}
