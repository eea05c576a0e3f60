//! Tests what becomes of a key whose TTL is changed on both sides of a partition.

use dd_sim::sim::machines::KeyCommand::{self, Add, Del, Expect, Expire, Incr, Persist, Rem, Set};
use dd_sim::sim::machines::KeyState::{self, Expires, Gone, Persistent};
use dd_sim::sim::machines::Step::{self, Heal, Pass};
use dd_sim::sim::machines::{Command, Node, play_on_pair, run_expiry};

const CUT: Step = Step::Cut(Node::B);
/// Outlasts a `SHORT` TTL, but not a `LONG` one.
const LATER: Step = Pass(80);
const SHORT: u64 = 45;
const LONG: u64 = 201;

const fn a(command: KeyCommand) -> Step {
    Step::At(Node::A, Command::Contended(command))
}

const fn b(command: KeyCommand) -> Step {
    Step::At(Node::B, Command::Contended(command))
}

#[rustfmt::skip]
const CASES: &[(&str, &[Step], KeyState)] = &[
    ("emptied, then written", &[a(Add), a(Expire(SHORT)), a(Rem), a(Add)], Persistent),
    ("EXPIRE concurrent with DEL", &[a(Add), CUT, b(Expire(LONG)), a(Del), Heal], Gone),
    ("EXPIRE concurrent with DEL, then written", &[a(Add), CUT, b(Expire(LONG)), a(Del), Heal, b(Add)], Persistent),
    ("EXPIRE concurrent with a later DEL and a new value", &[a(Add), CUT, b(Expire(LONG)), a(Del), a(Add), Heal], Persistent),
    ("EXPIRE concurrent with an earlier DEL and a new value", &[a(Add), CUT, a(Del), a(Add), b(Expire(LONG)), Heal], Expires),
    ("EXPIRE concurrent with a later SET", &[a(Add), CUT, b(Expire(SHORT)), LATER, a(Set(None)), Heal], Persistent),
    ("EXPIRE concurrent with a write", &[a(Add), CUT, b(Expire(LONG)), a(Add), Heal], Expires),
    ("a long EXPIRE after a short one", &[a(Add), CUT, a(Expire(SHORT)), b(Expire(LONG)), LATER, Heal], Expires),
    ("a short EXPIRE after a long one", &[a(Add), CUT, a(Expire(LONG)), b(Expire(SHORT)), LATER, Heal], Gone),
    ("EXPIRE, then PERSIST", &[a(Add), a(Expire(LONG + 20)), CUT, a(Expire(LONG)), b(Persist), Heal], Persistent),
    ("PERSIST, then EXPIRE", &[a(Add), a(Expire(LONG + 20)), CUT, b(Persist), a(Expire(LONG)), Heal], Expires),
    ("DEL concurrent with a write", &[a(Add), a(Expire(LONG)), CUT, a(Del), b(Add), Heal], Expires),
    ("a write from before the deadline arrives late", &[a(Add), a(Expire(SHORT)), CUT, b(Add), LATER, Heal], Gone),
    ("a late write whose writer had not seen the EXPIRE", &[a(Add), CUT, a(Expire(SHORT)), b(Add), LATER, Heal], Gone),
    ("a late write after a new value was written", &[a(Add), a(Expire(SHORT)), CUT, b(Add), LATER, a(Add), Heal], Persistent),
    ("a late write after the key was SET again", &[a(Add), CUT, a(Set(Some(SHORT))), b(Add), LATER, Heal], Gone),
    ("TTL extended on one side of a partition", &[a(Add), a(Expire(SHORT)), CUT, a(Expire(LONG)), LATER, Heal], Expires),
    ("EXPIRE concurrent with a later value that was deleted", &[CUT, b(Add), b(Expire(LONG)), a(Add), a(Del), Heal], Expires),
    ("two concurrent first INCRs, each with its EXPIRE", &[CUT, a(Incr), b(Incr), a(Expire(LONG)), b(Expire(LONG)), Heal], Expires),
    ("DEL between INCR and its EXPIRE, concurrent with a write", &[a(Add), CUT, b(Add), a(Del), a(Expire(LONG)), Heal], Persistent),
];

#[test]
fn concurrent_commands_leave_the_expected_ttl() {
    for (name, case, state) in CASES {
        let mut steps = Vec::new();
        for step in *case {
            steps.push(*step);
            // Let the nodes notice that the network has changed.
            steps.extend(matches!(*step, CUT | Heal).then_some(Pass(20)));
        }
        steps.push(a(Expect(*state)));
        if let Err(log) = play_on_pair(&steps) {
            panic!("{name}:\n{log}");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_latest_decision_about_a_ttl_wins() {
        for seed in 0..60 {
            if let Err(failure) = run_expiry(seed) {
                panic!("{failure}");
            }
        }
    }
}
