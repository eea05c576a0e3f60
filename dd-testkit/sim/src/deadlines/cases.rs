//! Concurrent commands on two nodes, with the expected state of the key after the partition heals.

use crate::deadlines::world::{Command, State, Step};

/// A short history and its expected outcome.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// A description of the scenario.
    pub title: &'static str,
    /// The steps to run.
    pub steps: &'static [Step],
    /// The expected outcome.
    pub left: Outcome,
}

/// The final state of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The key does not exist.
    Gone,
    /// The key has a value with a TTL.
    Expires,
    /// The key has a value without a TTL.
    Persistent,
}

impl Outcome {
    pub(super) fn of(state: &State) -> Self {
        match (state.is_visible, state.has_deadline) {
            (false, _) => Self::Gone,
            (true, true) => Self::Expires,
            (true, false) => Self::Persistent,
        }
    }
}

const fn a(command: Command) -> Step {
    Step::At(0, command)
}

const fn b(command: Command) -> Step {
    Step::At(1, command)
}

/// Partitions node b.
const CUT: Step = Step::Cut(1);
const HEAL: Step = Step::Heal;
const LATER: Step = Step::Sleep(20);

macro_rules! cases {
    ($($title:literal: $($step:expr),+ => $left:ident;)+) => {
        /// All hand-written cases.
        pub const CASES: &[Case] = &[$(Case {
            title: $title,
            steps: &[$($step),+],
            left: Outcome::$left,
        }),+];
    };
}

use Command::{Add, Del, Expire, Incr, Persist, Rem, Set, SetFor};

cases! {
    "emptied, then written": a(Add), a(Expire(9)), a(Rem), a(Add) => Persistent;
    "EXPIRE concurrent with DEL": a(Add), CUT, b(Expire(90)), a(Del), HEAL => Gone;
    "EXPIRE concurrent with DEL, then written": a(Add), CUT, b(Expire(90)), a(Del), HEAL, b(Add) => Persistent;
    "EXPIRE concurrent with a later DEL and a new value": a(Add), CUT, b(Expire(90)), a(Del), a(Add), HEAL => Persistent;
    "EXPIRE concurrent with an earlier DEL and a new value": a(Add), CUT, a(Del), a(Add), b(Expire(90)), HEAL => Expires;
    "EXPIRE concurrent with a later SET": a(Add), CUT, b(Expire(9)), LATER, a(Set), HEAL => Persistent;
    "EXPIRE concurrent with a write": a(Add), CUT, b(Expire(90)), a(Add), HEAL => Expires;
    "a long EXPIRE after a short one": a(Add), CUT, a(Expire(9)), b(Expire(90)), LATER, HEAL => Expires;
    "a short EXPIRE after a long one": a(Add), CUT, a(Expire(90)), b(Expire(9)), LATER, HEAL => Gone;
    "EXPIRE, then PERSIST": a(Add), a(Expire(99)), CUT, a(Expire(90)), b(Persist), HEAL => Persistent;
    "PERSIST, then EXPIRE": a(Add), a(Expire(99)), CUT, b(Persist), a(Expire(90)), HEAL => Expires;
    "DEL concurrent with a write": a(Add), a(Expire(90)), CUT, a(Del), b(Add), HEAL => Expires;
    "a write from before the deadline arrives late": a(Add), a(Expire(9)), CUT, b(Add), LATER, HEAL => Gone;
    "a late write whose writer had not seen the EXPIRE": a(Add), CUT, a(Expire(9)), b(Add), LATER, HEAL => Gone;
    "a late write after a new value was written": a(Add), a(Expire(9)), CUT, b(Add), LATER, a(Add), HEAL => Persistent;
    "a late write after the key was SET again": a(Add), CUT, a(SetFor(9)), b(Add), LATER, HEAL => Gone;
    "TTL extended on one side of a partition": a(Add), a(Expire(9)), CUT, a(Expire(90)), LATER, HEAL => Expires;
    "EXPIRE concurrent with a later value that was deleted": CUT, b(Add), b(Expire(90)), a(Add), a(Del), HEAL => Expires;
    "two concurrent first INCRs, each with its EXPIRE": CUT, a(Incr), b(Incr), a(Expire(90)), b(Expire(90)), HEAL => Expires;
    "DEL between INCR and its EXPIRE, concurrent with a write": a(Add), CUT, b(Add), a(Del), a(Expire(90)), HEAL => Persistent;
}
