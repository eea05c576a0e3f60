//! What a restarted node remembers about lost and removed members.

use std::ops::Range;
use std::time::Duration;

use dd_gossip::{Member, MemberNotes, MemberState, Membership, Swim, SwimTiming, Time};
use dd_testkit::members::Members;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);

/// The member list and the notes, as they are on disk.
struct Saved {
    members: Vec<Member>,
    notes: Vec<u8>,
}

impl Saved {
    fn of(swim: &Swim, now: Time) -> Self {
        Self {
            members: swim.members().iter().map(Member::kept).collect(),
            notes: swim.notes(now).expect("SWIM has notes").encode(),
        }
    }

    fn resume(&self, swim: Swim) -> Swim {
        let notes = MemberNotes::decode(&self.notes).expect("the notes are intact");
        swim.resume_with(&self.members, Some(&notes))
    }
}

fn new_swim(generation: u64) -> Swim {
    let timing = SwimTiming::default();
    Swim::new(
        Members::name(0),
        String::new(),
        generation,
        false,
        timing,
        1,
    )
}

/// Creates room for five nodes, with a configured size of three.
fn network() -> Members {
    let mut members = Members::new(5, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    members
}

fn start(members: &mut Members, nodes: Range<usize>) {
    for at in nodes {
        members.start(at, at == 0);
        (0..at).for_each(|other| members.connect(at, other));
    }
    members.pass(2 * MINUTE);
}

fn save(members: &mut Members, at: usize) -> Saved {
    members
        .with(at, |swim, now| Saved::of(swim, now))
        .expect("the node is running")
}

/// Restarts the first nodes together, one for each of `saved`.
fn restart_from(members: &mut Members, saved: &[Saved]) {
    for (at, saved) in saved.iter().enumerate() {
        members.kill(at);
        members.start_as(at, false, saved.members[at].generation + 100);
        members.with(at, |swim, _| {
            *swim = saved.resume(std::mem::replace(swim, new_swim(0)));
        });
    }
    members.connect_known();
    members.pass(2 * MINUTE);
}

/// Restarts the nodes before `lost`, which fails at that moment if it is still running.
fn restart_without(members: &mut Members, lost: usize) {
    let saved: Vec<Saved> = (0..lost).map(|at| save(members, at)).collect();
    members.kill(lost);
    restart_from(members, &saved);
}

#[test]
fn a_member_that_was_lost_before_two_restarts_is_replaced() {
    let mut members = network();
    start(&mut members, 0..3);
    restart_without(&mut members, 2);
    restart_without(&mut members, 2);
    assert_eq!(members.state(0, 2), Some(MemberState::Down));
    start(&mut members, 3..4);
    assert_eq!(members.state(0, 2), Some(MemberState::Removed));
}

#[test]
fn a_member_beyond_the_minimum_size_is_removed_after_a_restart() {
    for (nodes, state) in [(3, MemberState::Removed), (4, MemberState::Down)] {
        let mut members = network();
        start(&mut members, 0..4);
        members.of_nodes = Some(nodes);
        restart_without(&mut members, 3);
        assert_eq!(members.state(0, 3), Some(state));
    }
}

#[test]
fn a_silent_region_is_not_replaced_after_a_restart() {
    let mut members = network();
    members.region_of = |at| if at == 2 { "us" } else { "eu" }.parse().ok();
    start(&mut members, 0..3);
    restart_without(&mut members, 2);
    start(&mut members, 3..4);
    assert_eq!(members.state(0, 2), Some(MemberState::Down));
}

#[test]
fn notes_from_before_a_rollback_are_ignored() {
    let mut saved = removed_for(23 * HOUR);
    // A run of a version without notes has saved only its member list.
    saved.members[0].generation += 1;
    assert!(run_for(&saved, 23 * HOUR).members[1].may_return);
}

#[test]
fn a_lost_member_of_a_running_region_is_replaced_after_a_restart() {
    let mut members = network();
    members.region_of = |_| "eu".parse().ok();
    start(&mut members, 0..4);
    restart_without(&mut members, 3);
    assert_eq!(members.state(0, 3), Some(MemberState::Removed));
}

/// Returns the files of a node that has run for `time` since it removed its only peer.
fn removed_for(time: Duration) -> Saved {
    let peer = Member::new(Members::name(1), String::new(), 7, MemberState::Down);
    let mut swim = new_swim(1).resume(&[peer]);
    let removed_at = Time::from_start(5 * HOUR);
    assert!(swim.remove(removed_at, &Members::name(1)));
    Saved::of(&swim, removed_at + time)
}

/// Starts that node from `saved`, and stops it after `time`.
fn run_for(saved: &Saved, time: Duration) -> Saved {
    let mut swim = saved.resume(new_swim(saved.members[0].generation + 1));
    let end = Time::from_start(time);
    while let Some(due) = swim.poll_timeout().filter(|due| *due <= end) {
        swim.handle_timeout(due);
    }
    Saved::of(&swim, end)
}

#[test]
fn a_grace_period_lasts_one_day_of_running_time() {
    let instant = Duration::from_millis(1);
    let mut saved = removed_for(10 * HOUR);
    for (time, may_return) in [
        (10 * HOUR, Some(true)),
        (4 * HOUR - instant, Some(true)),
        (instant, Some(false)),
        (24 * HOUR - instant, Some(false)),
        (instant, None),
    ] {
        saved = run_for(&saved, time);
        assert_eq!(saved.members.get(1).map(|peer| peer.may_return), may_return);
    }
}

#[test]
fn a_second_removal_does_not_inherit_the_age_of_the_first() {
    let mut saved = removed_for(23 * HOUR);
    saved.members[1].generation += 1;
    assert!(run_for(&saved, 23 * HOUR).members[1].may_return);
}

/// Returns three nodes with a grace period of ten minutes, the last of which has just been removed.
fn after_removal() -> Members {
    let timing = SwimTiming {
        remove_after: 10 * MINUTE,
        ..SwimTiming::default()
    };
    let mut members = Members::new(3, timing, 1);
    start(&mut members, 0..3);
    remove_last(&mut members);
    members
}

fn remove_last(members: &mut Members) {
    members.kill(2);
    let removed = members.with(0, |swim, now| swim.remove(now, &Members::name(2)));
    assert_eq!(removed, Some(true));
}

/// Returns whether each of the first two nodes awaits the last, unless it has forgotten it.
fn awaits_last(members: &Members) -> [Option<bool>; 2] {
    [0, 1].map(|at| members.members(at).get(2).map(|last| last.may_return))
}

#[test]
fn a_grace_period_is_handed_on_by_nodes_without_notes() {
    let mut members = after_removal();
    members.pass(MINUTE / 2);
    for minute in 1..22 {
        members.kill(minute % 2);
        members.start(minute % 2, false);
        members.connect(0, 1);
        members.pass(MINUTE);
        let expected = (minute < 20).then_some(minute < 10);
        assert_eq!(awaits_last(&members), [expected; 2], "minute {minute}");
    }
}

#[test]
fn a_node_that_resumes_without_notes_learns_the_age_from_a_greeting() {
    let saved = removed_for(23 * HOUR);
    let mut old = saved.resume(new_swim(2));
    let (name, timing) = (Members::name(2), SwimTiming::default());
    let mut new =
        Swim::new(name.clone(), String::new(), 1, false, timing, 1).resume(&saved.members);
    old.handle_connected(Time::ZERO, &name);
    while let Some(message) = old.poll_message() {
        let mut handle = |bytes| new.handle_message(Time::ZERO, &Members::name(0), bytes);
        assert!(handle(&message.bytes[..message.bytes.len() - 1]).is_err());
        handle(&message.bytes).unwrap();
    }
    for (time, may_return) in [(HOUR - Duration::from_millis(1), true), (HOUR, false)] {
        new.handle_timeout(Time::from_start(time));
        assert_eq!(new.members()[1].may_return, may_return);
    }
}

#[test]
fn a_peer_reports_only_the_age_of_the_removal_that_it_knows() {
    let mut members = after_removal();
    members.pass(7 * MINUTE);
    members.disconnect(0, 1);
    members.start_as(2, false, 100);
    members.connect(0, 2);
    members.pass(MINUTE);
    remove_last(&mut members);
    members.connect(0, 1);
    members.pass(9 * MINUTE);
    assert_eq!(awaits_last(&members), [Some(true); 2]);
}

#[test]
fn damaged_member_notes_are_rejected() {
    let notes = removed_for(HOUR).notes;
    assert_eq!(MemberNotes::decode(&notes).unwrap().encode(), notes);
    for at in 0..notes.len() {
        assert!(MemberNotes::decode(&notes[..at]).is_none(), "cut at {at}");
        for bit in 0..8 {
            let mut damaged = notes.clone();
            damaged[at] ^= 1 << bit;
            assert!(MemberNotes::decode(&damaged).is_none(), "byte {at}");
        }
    }
}

#[test]
fn member_notes_keep_their_format() {
    let mut members = network();
    members.region_of = |_| "eu".parse().ok();
    start(&mut members, 0..3);
    members.with(0, |swim, now| swim.remove(now, &Members::name(2)));
    let saved = members.with(0, |swim, now| Saved::of(swim, now + MINUTE));
    let current: [&[u8]; 4] = [
        b"\x01\x01\x00\x00",
        b"\x02\x02n1\x02\x02eu\x00\x00\x00",
        b"\x02n2\x03\x02eu\x00\x00\x02\xe0\xd4\x03",
        b"\xdb\x1e\x5a\xb0\x46\x35\xf6\xf3",
    ];
    assert_eq!(saved.unwrap().notes, current.concat());

    // Release 0.1.8 also wrote the cluster's size, and which members each member knew.
    let earlier: [&[u8]; 5] = [
        b"\x01\x01\x03",
        b"\x01\x03\x02n0\x02n1\x02n2",
        b"\x02\x02n1\x02\x02eu\x01\x00\x00",
        b"\x02n2\x03\x02eu\x00\x00\x02\xe0\xd4\x03",
        b"\x4d\xd8\x0c\x85\x13\xf9\xa5\x2a",
    ];
    let notes = MemberNotes::decode(&earlier.concat()).unwrap();
    assert_eq!(notes.encode(), current.concat());
}
