//! Well-formed frames that violate the protocol or exceed value limits must be rejected with a
//! specific error, and must never take effect.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::codec::{DecodeError, Writer};
use crdt_core::kernel::{Cut, CutKey, Dot, Entry, Run, Unit, Value, VersionVector};
use crdt_core::{Context, GCounter, LwwRegister, OrSet, Path, PnCounter, Shape};
use dd_gossip::{Config, FrameError, MAX_KEY, Replica, Time};

use crate::support::craft::{self, COMPARISON, INTERLEAVED, PUSH, SYNC, ScriptedPeer};
use crate::support::{
    assert_invariants, config, incarnation, replica_id, restarted, visible, write,
};

/// Returns a replica with one local event, and a scripted peer.
fn setup() -> (Replica, ScriptedPeer) {
    setup_with(config("b", &["a", "c"]))
}

fn setup_with(config: Config) -> (Replica, ScriptedPeer) {
    let nonce = config.nonce;
    let mut b = Replica::new(config, Time::ZERO);
    write::<OrSet<String>>(&mut b, Time::ZERO, "own", |set| {
        set.insert("own");
    });
    let scripted = ScriptedPeer::connect("a", &mut b, nonce);
    let agreed = craft::dots(&[Dot::new(replica_id("b"), 1)]);
    scripted.agree_on(&mut b, &agreed);
    (b, scripted)
}

/// Returns the dot of the peer's event `seq`.
fn theirs(seq: u64) -> Dot {
    Dot::new(replica_id("a"), seq)
}

/// Returns the dot of the receiver's event `seq`. Only event 1 exists.
fn own(seq: u64) -> Dot {
    Dot::new(replica_id("b"), seq)
}

fn element() -> Path {
    let set = Shape::of::<OrSet<String>>();
    craft::path(&[b"key", set.name().as_bytes(), b"element"])
}

/// Asserts that only the last frame is rejected, and that it changes nothing even if another peer
/// syncs before the connection is closed.
fn assert_rejected(b: &mut Replica, scripted: &ScriptedPeer, frames: &[Bytes], error: &FrameError) {
    let (last, others) = frames.split_last().expect("frames");
    for frame in others {
        assert_eq!(scripted.send(b, frame), Ok(()));
    }
    let before = visible(b);
    let refused = b.counts().frames_refused;
    assert_eq!(scripted.send(b, last).as_ref(), Err(error));
    assert_eq!(b.counts().frames_refused, refused + 1);
    assert_eq!(visible(b), before);
    let mut other = ScriptedPeer::connect("c", b, config("b", &[]).nonce);
    let nothing = craft::end(&VersionVector::new(), &Context::new());
    for frame in other.sync(SYNC, &[nothing]) {
        assert_eq!(other.send(b, &frame), Ok(()));
    }
    assert_eq!(visible(b), before, "the rejected frame took effect");
    b.handle_disconnected(Time::ZERO, &scripted.node);
    assert_eq!(visible(b), before);
    assert_invariants(b);
}

/// Asserts that `unit` is rejected with `error` in every kind of sync.
fn assert_unit_rejected(unit: &Unit, error: &FrameError) {
    let everything: Context = unit.dots().collect();
    let (mut b, mut scripted) = setup();
    let frames = scripted.sync(SYNC, &[craft::unit(unit), vec![]]);
    assert_rejected(&mut b, &scripted, &frames[..1], error);

    let (mut b, mut scripted) = setup();
    let mut after = b.state().context().clone();
    after.union(&everything);
    let message = craft::push(&everything, &after, unit);
    let frames = scripted.sync(PUSH, &[message]);
    assert_rejected(&mut b, &scripted, &frames, error);

    let (mut b, mut scripted) = setup();
    let part = craft::part(&Context::new(), unit);
    let end = craft::end(&VersionVector::new(), &everything);
    let frames = scripted.sync(COMPARISON, &[part, end]);
    assert_rejected(&mut b, &scripted, &frames, error);
}

#[test]
fn rejects_invalid_logs() {
    let rejects = |unit: &Unit, log: &[u8], error: FrameError| {
        let (mut b, mut scripted) = setup();
        let (news, after) = (craft::dots(&[theirs(1)]), craft::dots(&[own(1), theirs(1)]));
        let frames = scripted.sync(PUSH, &[craft::logged_push(&news, &after, unit, log)]);
        assert_rejected(&mut b, &scripted, &frames, &error);
    };
    let (nothing, untrue) = (Unit::default(), FrameError::Untrue);
    // No origins, and one event that adds a unit value at the path that follows.
    let add = |path: &[u8]| [&[0, 1, 1, 0], path].concat();
    rejects(
        &nothing,
        &add(&[1, 3, b'k']),
        untrue("a path with an invalid key"),
    );
    rejects(
        &nothing,
        &add(&[2, 2, 3, b's']),
        untrue("a path with an invalid key"),
    );
    rejects(
        &nothing,
        &add(&[2, 3, b'k', 3, b'<']),
        untrue("a path with an invalid shape"),
    );
    let beside = craft::add(&element(), theirs(1));
    rejects(
        &beside,
        &[0, 0],
        untrue("a push with events outside of its log"),
    );
    // One removal of the key "k", which has seen the first nine events of the receiver.
    let removal = [1, 4, 0, 1, 3, b'k', 1, 0, 9, 0, 0];
    let log = [&[1], &own(1).replica.to_bytes()[..], &removal].concat();
    rejects(
        &nothing,
        &log,
        untrue("an event that this replica never created"),
    );
}

#[test]
fn rejects_local_events_that_were_never_created() {
    let error = FrameError::Untrue("an event that this replica never created");
    let never = FrameError::Untrue("a context with events that this replica never created");
    let refused = |frame: &dyn Fn(&mut ScriptedPeer) -> Vec<Bytes>| {
        let (mut b, mut scripted) = setup();
        let frames = frame(&mut scripted);
        assert_rejected(&mut b, &scripted, &frames, &never);
    };
    let made_up = craft::dots(&[own(2)]);
    refused(&|scripted| vec![scripted.want(true, &made_up)]);
    refused(&|scripted| vec![scripted.want(false, &made_up)]);
    let end = craft::end(&VersionVector::new(), &made_up);
    refused(&|scripted| scripted.sync(SYNC, std::slice::from_ref(&end)));
    refused(&|scripted| scripted.sync(COMPARISON, std::slice::from_ref(&end)));
    let after = craft::dots(&[own(1), own(2)]);
    let push = craft::push(&made_up, &after, &Unit::default());
    refused(&|scripted| scripted.sync(PUSH, std::slice::from_ref(&push)));

    for unit in [
        craft::add(&element(), own(2)),
        craft::removal(&element(), own(2), Context::new()),
    ] {
        let (mut b, mut scripted) = setup();
        let frames = scripted.sync(SYNC, &[craft::unit(&unit)]);
        // Rebuild the frame so that it does not end the sync.
        let data = craft::data_frame(&frames[0]).expect("data");
        let frame = scripted.data(1, 0, craft::ENDS_MESSAGE, &data.chunk);
        assert_rejected(&mut b, &scripted, &[frame], &error);
        let (mut b, mut scripted) = setup();
        let part = craft::part(&Context::new(), &unit);
        let end = craft::end(&VersionVector::new(), &craft::dots(&[own(1)]));
        let frames = scripted.sync(COMPARISON, &[part, end]);
        assert_rejected(&mut b, &scripted, &frames, &error);
        let (mut b, mut scripted) = setup();
        let news = craft::dots(&[theirs(1)]);
        let push = craft::push(&news, &craft::dots(&[own(1), theirs(1)]), &unit);
        let frames = scripted.sync(PUSH, &[push]);
        assert_rejected(&mut b, &scripted, &frames, &error);
    }
}

#[test]
fn rejects_a_removal_of_local_events_that_were_never_created() {
    // Removing an event that this replica has not created yet would delete its next write on all
    // other replicas.
    let error = FrameError::Untrue("an event that this replica never created");
    let saw = craft::dots(&[own(1), own(2)]);
    assert_unit_rejected(&craft::removal(&element(), theirs(1), saw), &error);
    let counter = Shape::of::<GCounter>();
    let path = craft::path(&[b"key", counter.name().as_bytes()]);
    let mut unit = craft::removal(&path, theirs(1), Context::new());
    let key = CutKey {
        path,
        replica: replica_id("b"),
        start: 2,
    };
    let cut = Cut {
        newest: 9,
        total: 1,
    };
    unit.tombstones[0].1.cuts = [(key, cut)].into_iter().collect();
    assert_unit_rejected(&unit, &error);
}

#[test]
fn rejects_a_floor_beyond_the_context() {
    let error = FrameError::Untrue("a floor above the context");
    let mut floor = VersionVector::new();
    floor.raise(replica_id("a"), 2);
    let end = craft::end(&floor, &craft::dots(&[theirs(1)]));
    for kind in [SYNC, COMPARISON] {
        let (mut b, mut scripted) = setup();
        let frames = scripted.sync(kind, std::slice::from_ref(&end));
        assert_rejected(&mut b, &scripted, &frames, &error);
    }
}

#[test]
fn rejects_a_floor_with_local_events_that_were_never_created() {
    let (mut b, mut scripted) = setup();
    let error = FrameError::Untrue("collected tombstones that this replica never created");
    let mut floor = VersionVector::new();
    floor.raise(b.replica_id(), 1 << 40);
    let end = craft::end(&VersionVector::new(), &craft::dots(&[theirs(1)]));
    let frames = scripted.sync(SYNC, &[craft::begin(&floor), end]);
    assert_rejected(&mut b, &scripted, &frames[..1], &error);
}

#[test]
fn rejects_an_acknowledgement_of_an_unsent_sync() {
    let (mut b, scripted) = setup();
    let error = FrameError::Untrue("acknowledgement of a sync that was not sent");
    let ack = scripted.ack(1);
    assert_rejected(&mut b, &scripted, &[ack], &error);
    let (mut b, scripted) = setup();
    assert_eq!(scripted.send(&mut b, &scripted.ack(0)), Ok(()));
}

#[test]
fn rejects_paths_without_a_valid_key() {
    let error = FrameError::Untrue("a path with an invalid key");
    let set = Shape::of::<OrSet<String>>();
    let shape = set.name().as_bytes();
    let long = vec![b'k'; MAX_KEY + 1];
    for names in [&[][..], &[&b"key"[..]], &[b"", shape], &[&long, shape]] {
        assert_unit_rejected(&craft::add(&craft::path(names), theirs(1)), &error);
    }
    for names in [&[][..], &[&b""[..]], &[&long[..], shape]] {
        let removal = craft::removal(&craft::path(names), theirs(1), Context::new());
        assert_unit_rejected(&removal, &error);
    }
}

#[test]
fn rejects_paths_without_a_valid_shape() {
    let error = FrameError::Untrue("a path with an invalid shape");
    for shape in [
        &b""[..],
        b"Or_Set",
        b"or_set<",
        b"or_set<u8>>",
        b"a b",
        b"\xff",
    ] {
        let path = craft::path(&[b"key", shape]);
        assert_unit_rejected(&craft::add(&path, theirs(1)), &error);
        let removal = craft::removal(&path, theirs(1), Context::new());
        assert_unit_rejected(&removal, &error);
    }
}

#[test]
fn rejects_one_event_at_two_paths() {
    let error = FrameError::Untrue("the same event at two paths");
    let other = craft::path(&[b"another", b"or_set<str>", b"element"]);
    let mut unit = craft::add(&other, theirs(1));
    unit.extend(craft::add(&element(), theirs(1)));
    unit.normalize();
    assert_unit_rejected(&unit, &error);
    // The same event in two parts of a reconciliation, at different paths or the same path.
    for path in [other, element()] {
        let (mut b, mut scripted) = setup();
        let parts = [&element(), &path].map(|path| {
            let unit = craft::add(path, theirs(1));
            craft::part(&Context::new(), &unit)
        });
        let end = craft::end(&VersionVector::new(), &craft::dots(&[theirs(1)]));
        let [first, second] = parts;
        let frames = scripted.sync(COMPARISON, &[first, second, end]);
        assert_rejected(&mut b, &scripted, &frames, &error);
    }
}

#[test]
fn rejects_reconciliation_events_beyond_the_sender_context() {
    let error = FrameError::Untrue("an event outside of the context");
    for unit in [
        craft::add(&element(), theirs(2)),
        craft::removal(&element(), theirs(2), Context::new()),
    ] {
        let (mut b, mut scripted) = setup();
        let part = craft::part(&Context::new(), &unit);
        let end = craft::end(&VersionVector::new(), &craft::dots(&[theirs(1)]));
        let frames = scripted.sync(COMPARISON, &[part, end]);
        assert_rejected(&mut b, &scripted, &frames, &error);
    }
}

#[test]
fn rejects_messages_of_the_wrong_sync_kind() {
    let error = FrameError::Untrue("unexpected message for this kind of sync");
    let unit = craft::unit(&craft::add(&element(), theirs(1)));
    let part = craft::part(&Context::new(), &craft::add(&element(), theirs(1)));
    let end = craft::end(&VersionVector::new(), &craft::dots(&[theirs(1)]));
    let news = craft::dots(&[theirs(1)]);
    let push = craft::push(&news, &craft::dots(&[own(1), theirs(1)]), &Unit::default());
    let messages = [(0, unit), (1, part), (2, end), (3, push)];
    let fit = [
        (SYNC, 0, false),
        (SYNC, 2, true),
        (PUSH, 0, false),
        (PUSH, 3, true),
        (COMPARISON, 1, false),
        (COMPARISON, 2, true),
    ];
    for kind in [SYNC, PUSH, COMPARISON] {
        for (which, message) in &messages {
            for ends in [false, true] {
                let (mut b, scripted) = setup();
                let flag = if ends {
                    craft::ENDS_SYNC
                } else {
                    craft::ENDS_MESSAGE
                };
                let frame = scripted.data(1, 0, kind | flag, message);
                if fit.contains(&(kind, *which, ends)) {
                    assert_eq!(scripted.send(&mut b, &frame), Ok(()));
                } else {
                    assert_rejected(&mut b, &scripted, &[frame], &error);
                }
            }
        }
    }
}

#[test]
fn rejects_unknown_flags() {
    for flags in [3, 8, 9, 20, 24, 28, 32, 33, 40, 64, 128, 255] {
        let (mut b, scripted) = setup();
        let frame = scripted.data(1, 0, flags, &[0]);
        let what = if flags & 3 == 3 {
            "sync kind"
        } else {
            "data frame flags"
        };
        let error = DecodeError::Invalid(what).into();
        assert_rejected(&mut b, &scripted, &[frame], &error);
    }
}

#[test]
fn only_units_and_floors_may_be_interleaved() {
    let unit = craft::unit(&craft::add(&element(), theirs(1)));
    let end = craft::end(&VersionVector::new(), &Context::new());
    let error = FrameError::Untrue("this kind of message cannot be interleaved");
    for (kind, message) in [
        (SYNC, &end),
        (SYNC, &craft::staged(&craft::add(&element(), theirs(1)))),
        (PUSH, &unit),
        (COMPARISON, &unit),
    ] {
        let (mut b, scripted) = setup();
        let first = scripted.data(1, 0, kind, &[0]);
        let aside = scripted.data(1, 1, kind | INTERLEAVED, message);
        assert_rejected(&mut b, &scripted, &[first, aside], &error);
    }
    // An interleaved message is not applied if it is truncated or follows a gap.
    let (mut b, scripted) = setup();
    let first = scripted.data(1, 0, SYNC, &[0]);
    let cut = scripted.data(1, 1, SYNC | INTERLEAVED, &unit[..unit.len() - 1]);
    let error = DecodeError::Truncated.into();
    assert_rejected(&mut b, &scripted, &[first.clone(), cut], &error);
    let (mut b, scripted) = setup();
    let late = scripted.data(1, 2, SYNC | INTERLEAVED, &unit);
    for frame in [first, late] {
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
    }
    assert!(!b.state().context().contains(theirs(1)));
}

#[test]
fn rejects_values_beyond_the_limits() {
    let mut config = config("b", &["a", "c"]);
    config.limits.depth = 4;
    config.limits.element = 40;
    config.limits.payload = 50;
    let shape = Shape::of::<LwwRegister<u64>>();
    let at = |names: &[&[u8]], payload: usize| {
        let key_and_shape = [b"key", shape.name().as_bytes()];
        let path = craft::path(&[&key_and_shape[..], names].concat());
        let value = Value::Bytes(vec![0; payload].into());
        let entry = Entry {
            dot: theirs(1),
            value,
        };
        craft::unit(&Unit {
            adds: vec![(path, vec![entry])],
            ..Unit::default()
        })
    };
    let within = [at(&[b"x", b"y"], 0), at(&[&[b'x'; 40]], 0), at(&[], 50)];
    // The end marker carries an empty context, so the receiver's context only grows if the data is
    // applied.
    let end = craft::end(&VersionVector::new(), &Context::new());
    for message in within {
        let (mut b, mut scripted) = setup_with(config.clone());
        for frame in scripted.sync(SYNC, &[message, end.clone()]) {
            assert_eq!(scripted.send(&mut b, &frame), Ok(()));
        }
        assert!(b.state().context().contains(theirs(1)));
    }
    let beyond = [
        (at(&[b"x", b"y", b"z"], 0), "depth of a path"),
        (at(&[&[b'x'; 41]], 0), "length of a path component"),
        (at(&[], 51), "length of a payload"),
    ];
    for (message, what) in beyond {
        let (mut b, scripted) = setup_with(config.clone());
        let frame = scripted.data(1, 0, craft::ENDS_MESSAGE, &message);
        let error = DecodeError::Limit(what).into();
        assert_rejected(&mut b, &scripted, &[frame], &error);
    }
    // The limits for values from peers may be higher than for local writes.
    let accepted = crdt_core::Limits {
        element: 41,
        payload: 51,
        depth: 64,
    };
    let names = |depth: usize| vec![&b"x"[..]; depth - 2];
    for (message, taken) in [
        (at(&[&[b'x'; 41]], 0), true),
        (at(&[&[b'x'; 42]], 0), false),
        (at(&[], 51), true),
        (at(&[], 52), false),
        (at(&names(64), 0), true),
        (at(&names(65), 0), false),
    ] {
        let (mut b, scripted) = setup_with(config.clone());
        b.accept_values(accepted);
        let mut b = b.reset(incarnation("b", 2), config.nonce, Time::ZERO);
        let scripted = ScriptedPeer::connect(scripted.node.as_str(), &mut b, config.nonce);
        let frame = scripted.data(1, 0, craft::ENDS_MESSAGE, &message);
        assert_eq!(scripted.send(&mut b, &frame).is_ok(), taken);
        let frame = scripted.data(1, 1, craft::ENDS_SYNC, &end);
        assert_eq!(scripted.send(&mut b, &frame), Ok(()));
        assert_eq!(b.state().context().contains(theirs(1)), taken);
        assert_invariants(&mut b);
    }
}

#[test]
fn rejects_contexts_with_fewer_ranges_than_announced() {
    let (mut b, scripted) = setup();
    let want = |ranges: usize| {
        let mut w = Writer::new();
        w.byte(1);
        w.count(1);
        w.raw(&replica_id("z").to_bytes());
        w.varint(0);
        w.count(ranges);
        let mut body = w.finish();
        body.resize(body.len() + 2 * ranges, 0);
        body
    };
    // Any number of ranges that fits in one frame is accepted.
    let frame = scripted.bound(craft::WANT, &want(32_000));
    assert_eq!(scripted.send(&mut b, &frame), Ok(()));
    // A message that announces more ranges than it holds is rejected.
    let mut context = want(crdt_core::MAX_RANGES + 1).split_off(1);
    context.truncate(context.len() - 2);
    let mut end = vec![2, 0];
    end.append(&mut context);
    let mut frames = Vec::new();
    for (number, chunk) in end.chunks(60_000).enumerate() {
        let last = (number + 1) * 60_000 >= end.len();
        let flags = if last { craft::ENDS_SYNC } else { 0 };
        frames.push(scripted.data(1, number as u64, SYNC | flags, chunk));
    }
    let error = DecodeError::Truncated.into();
    assert_rejected(&mut b, &scripted, &frames, &error);
}

#[test]
fn rejects_invalid_want_requests() {
    for ask in [&[2, 2, 2][..], &[2, 0, 0], &[6]] {
        let (mut b, scripted) = setup();
        let what = if ask[0] == 2 {
            "part number"
        } else {
            "request kind"
        };
        let frame = scripted.ask(ask, &Context::new());
        assert_rejected(
            &mut b,
            &scripted,
            &[frame],
            &DecodeError::Invalid(what).into(),
        );
    }
}

/// Checks how the sync requests of older versions are handled. Those versions request one share of
/// the data from each of several peers, and the rest from one. We answer a request for a share with
/// all data, and ignore the other kinds of request.
#[test]
fn handles_want_requests_of_older_versions() {
    for (ask, answers) in [
        (&[2, 1, 32][..], true),
        (&[3], false),
        (&[4], false),
        (&[5], false),
    ] {
        let (mut b, scripted) = setup();
        assert_eq!(
            scripted.send(&mut b, &scripted.ask(ask, &Context::new())),
            Ok(())
        );
        let now = Time::ZERO;
        let frames = std::iter::from_fn(|| b.poll_transmit(now, &scripted.node));
        let data = frames
            .filter(|frame| craft::kind(frame) == craft::DATA)
            .count();
        assert_eq!(data > 0, answers, "{ask:?}");
    }
}

#[test]
fn rejects_out_of_range_numbers() {
    let (mut b, scripted) = setup();
    let mut context = Context::new();
    context.insert_range(replica_id("z"), 1, crdt_core::MAX_SEQ + 1);
    let want = scripted.want(true, &context);
    let error = DecodeError::Limit("sequence number").into();
    assert_rejected(&mut b, &scripted, &[want], &error);
    let run = Run {
        start: 2,
        total: 1,
        cut_seq: 0,
        cut_total: 0,
    };
    let entry = Entry {
        dot: theirs(1),
        value: Value::Run(run),
    };
    let path = craft::path(&[b"key", Shape::of::<GCounter>().name().as_bytes()]);
    let unit = Unit {
        adds: vec![(path, vec![entry])],
        ..Unit::default()
    };
    let (mut b, scripted) = setup();
    let frame = scripted.data(1, 0, craft::ENDS_MESSAGE, &craft::unit(&unit));
    let error = DecodeError::Invalid("run of a counter").into();
    assert_rejected(&mut b, &scripted, &[frame], &error);
}

#[test]
fn push_on_a_different_base_triggers_a_sync() {
    let (mut b, mut scripted) = setup();
    let news = craft::dots(&[theirs(1)]);
    let unit = craft::add(&element(), theirs(1));
    // Send a push whose context hash does not match, because it omits the receiver's event, which
    // is in the agreed base context.
    let frames = scripted.sync(PUSH, &[craft::push(&news, &news, &unit)]);
    let before = visible(&mut b);
    scripted.receive(&mut b);
    assert_eq!(scripted.send(&mut b, &frames[0]), Ok(()));
    assert_eq!(visible(&mut b), before);
    assert_eq!(b.counts().sessions_broken, 1);
    let kinds: Vec<u8> = scripted
        .receive(&mut b)
        .iter()
        .map(|f| craft::kind(f))
        .collect();
    assert_eq!(kinds, [craft::WANT]);
}

#[test]
fn rejects_a_response_to_an_unsent_query() {
    let (mut b, scripted) = setup();
    // Query 1 was issued when the two sides agreed on a context, so use number 2.
    let frames = [scripted.answer(2, true, &Context::new())];
    let error = FrameError::Untrue("response to a request that was not sent");
    assert_rejected(&mut b, &scripted, &frames, &error);
}

#[test]
fn rejects_a_response_with_local_events_that_were_never_created() {
    let (mut b, scripted) = setup();
    scripted.receive(&mut b); // includes the query
    let frames = [scripted.answer(1, true, &craft::dots(&[own(2)]))];
    let error = FrameError::Untrue("a context with events that this replica never created");
    assert_rejected(&mut b, &scripted, &frames, &error);
}

#[test]
fn rejects_seal_responses_that_match_no_request() {
    // After a restart, `a` asks whether all peers have seen the same events from its previous
    // incarnation.
    let mut former = Replica::new(config("a", &["b"]), Time::ZERO);
    write::<PnCounter>(&mut former, Time::ZERO, "hits", |hits| hits.add(1));
    let again = restarted("a", 2, &["b"]);
    let (nonce, gone) = (again.nonce, former.replica_id());
    let mut a = Replica::restore(again, former.state(), Time::ZERO);
    let scripted = ScriptedPeer::connect("b", &mut a, nonce);
    let ask = |a: &mut Replica, minutes: u64| {
        a.handle_timeout(Time::from_start(Duration::from_secs(60 * minutes)));
        let heard = scripted.receive(a);
        assert!(
            heard
                .iter()
                .any(|frame| craft::kind(frame) == craft::SEAL_REQUEST)
        );
    };
    ask(&mut a, 2);
    let before = visible(&mut a);
    let two = scripted.seal_response(1, &[Some(1), Some(2)]);
    let refused = Err(FrameError::Untrue(
        "seal response with the wrong number of digests",
    ));
    assert_eq!(scripted.send(&mut a, &two), refused);
    let many = vec![None; dd_gossip::MAX_SEALS + 1];
    let many = scripted.seal_response(1, &many);
    assert!(matches!(
        scripted.send(&mut a, &many),
        Err(FrameError::Limit(_))
    ));
    let many = vec![gone; dd_gossip::MAX_SEALS + 1];
    let many = scripted.seal_request(1, &many);
    assert!(matches!(
        scripted.send(&mut a, &many),
        Err(FrameError::Limit(_))
    ));
    // An unsolicited response, a mismatched digest or an abstention does not seal (finalize) the
    // previous incarnation.
    for (number, digest) in [(9, Some(1)), (1, Some(1)), (1, None)] {
        let answer = scripted.seal_response(number, &[digest]);
        assert_eq!(scripted.send(&mut a, &answer), Ok(()));
    }
    assert_eq!(visible(&mut a), before);
    // The correct digest is ignored too if it comes from a different process than the one that was
    // asked.
    let digest = Some(a.context().digest_up_to(gone));
    ask(&mut a, 4);
    a.handle_disconnected(Time::ZERO, &scripted.node);
    let other = ScriptedPeer::connect_as("b", incarnation("b", 2), &mut a, nonce);
    assert_eq!(
        other.send(&mut a, &other.seal_response(2, &[digest])),
        Ok(())
    );
    assert_eq!(
        other.send(&mut a, &other.seal_response(3, &[digest])),
        Ok(())
    );
    assert!(!a.context().is_sealed(gone));
    // The correct digest from the process that was asked seals the previous incarnation (closes it
    // to further events), after two rounds of requests.
    ask(&mut a, 6);
    assert_eq!(
        other.send(&mut a, &other.seal_response(3, &[digest])),
        Ok(())
    );
    assert!(!a.context().is_sealed(gone));
    assert_eq!(
        other.send(&mut a, &other.seal_response(4, &[digest])),
        Ok(())
    );
    assert!(a.context().is_sealed(gone));
}
