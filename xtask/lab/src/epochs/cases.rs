//! The searches: those that must hold, and controls that must fail without one rule.

use super::rules::Goal::*;
use super::rules::Rule::*;
use super::rules::{Case, Goal, Rule};
use super::world::Budget;

/// A name, whether the case must hold, and the case.
pub(super) type Search = (&'static str, bool, Case);

/// Returns a case with three nodes, which `change` adjusts.
fn case(terms: u8, writes: u8, goal: Goal, change: fn(&mut Case)) -> Case {
    let mut case = Case {
        nodes: 3,
        terms,
        budget: Budget {
            writes,
            ..Budget::default()
        },
        without: None,
        goal,
        starts_mixed: false,
    };
    change(&mut case);
    case
}

fn without(rule: Rule, case: Case) -> Case {
    let without = Some(rule);
    Case { without, ..case }
}

fn half_upgraded(case: &mut Case) {
    (case.starts_mixed, case.budget.version_changes) = (true, 1);
}

fn with_local_write(case: &mut Case) {
    half_upgraded(case);
    case.budget.local_writes = 1;
}

/// Returns the searches that have at most some hundred thousand states.
#[rustfmt::skip]
pub(super) fn small() -> Vec<Search> {
    let plain = |terms, writes, goal| case(terms, writes, goal, |_| {});
    let (one_write, two_writes) = (plain(3, 1, Linearizable), plain(3, 2, Linearizable));
    let crash = |goal| case(3, 1, goal, |it| it.budget.crashes = 1);
    let returns = |terms| case(terms, 1, AlwaysAvailable, |it| it.budget.returns = 1);
    let images = case(3, 1, KeepsRecorded, |it| it.budget.old_images = 1);
    let mixed = case(3, 1, Durable, half_upgraded);
    vec![
        ("0.1.8 is linearizable", false, without(Epochs, plain(2, 2, Linearizable))),
        ("0.1.8 is durable", true, without(Epochs, crash(Durable))),
        ("0.1.8 is always available", true, without(Epochs, plain(3, 1, AlwaysAvailable))),
        ("no fence before the epoch", false, without(FirstFence, two_writes)),
        ("no fence after it", false, without(SecondFence, one_write)),
        ("older epochs are merged", false, without(Refusal, two_writes)),
        ("nobody discards", false, without(Discard, two_writes)),
        ("partial syncs between epochs", false, without(WholeSyncAcross, one_write)),
        ("partial syncs within one", false, without(WholeSyncWithin, two_writes)),
        ("commands outlast the epoch", false, without(Closing, two_writes)),
        ("a discard loads any data", false, without(Floor, crash(Linearizable))),
        ("an empty node answers", false, without(Silence, case(3, 1, Linearizable, |it| it.budget.lost_disks = 1))),
        ("an empty node votes", false, without(VoteLoss, two_writes)),
        ("a claim is forgotten", false, without(CarriedTerm, two_writes)),
        ("the vote does not return", false, without(VoteReturn, plain(2, 1, AvailableOnceServed))),
        ("no return to the disk", false, without(ReturnToDisk, returns(2))),
        ("the events of 0.1.8 are discarded", false, without(Provenance, mixed)),
        ("an active-active write is discarded", false, without(Provenance, case(2, 1, Durable, with_local_write))),
        ("an epoch without its basis", false, without(Basis, mixed)),
        ("old images, and no records", false, without(Records, images)),
        ("three writes", true, plain(3, 3, Linearizable)),
        ("available once an epoch is served", true, plain(3, 1, AvailableOnceServed)),
        ("heals", true, plain(3, 1, Heals)),
        ("any majority is always available", true, returns(3)),
        ("old images", true, images),
        ("half upgraded", true, mixed),
        ("a node rolls back", true, case(3, 1, Durable, |it| it.budget.version_changes = 1)),
    ]
}

/// Returns the other searches, which all must hold.
#[rustfmt::skip]
pub(super) fn large() -> Vec<Search> {
    let cases = [
        ("two returns to the disk", case(3, 2, Linearizable, |it| it.budget.returns = 2)),
        ("an active-active write", case(3, 1, Durable, with_local_write)),
        ("an active-active write, and two version changes", case(2, 1, Durable, |it| {
            with_local_write(it);
            it.budget.version_changes = 2;
        })),
        ("a node rolls back and is upgraded again", case(3, 1, Durable, |it| it.budget.version_changes = 2)),
        ("two crashes", case(3, 2, Linearizable, |it| it.budget.crashes = 2)),
        ("a lost disk", case(3, 2, Linearizable, |it| it.budget.lost_disks = 1)),
        ("a lost disk and a crash", case(3, 1, Linearizable, |it| (it.budget.lost_disks, it.budget.crashes) = (1, 1))),
        ("a delayed transfer", case(3, 2, Linearizable, |it| it.budget.delays = 1)),
        ("four terms", case(4, 2, Linearizable, |_| {})),
        ("five nodes", case(3, 2, Linearizable, |it| it.nodes = 5)),
        ("five nodes, and a lost disk", case(2, 2, Linearizable, |it| (it.nodes, it.budget.lost_disks) = (5, 1))),
    ];
    Vec::from(cases.map(|(name, case)| (name, true, case)))
}
