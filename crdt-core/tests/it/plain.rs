//! Reading and writing CRDTs as plain values.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::{
    Causal, Crdt, DwFlag, EditError, EwFlag, GCounter, GSet, Joined, Lattice, LwwMap, LwwRegister,
    MaxRegister, MinRegister, OrMap, OrSet, Payload, PayloadError, Plain, PnCounter, RemoveWinsSet,
    Timestamp, record,
};
use proptest::collection::{btree_map, btree_set};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::support::{empty, merged, property, replica, update};

#[derive(Clone, Debug, Default, PartialEq)]
struct GoalData {
    title: String,
    target: Option<i64>,
    saved: i64,
    done: bool,
    shared: bool,
    tags: BTreeSet<u8>,
    viewers: BTreeSet<u8>,
    notes: BTreeMap<u8, u8>,
}

record! {
    struct Goal: "goal", GoalView, GoalEdit for self::GoalData {
        title: LwwRegister<String> as "name",
        target: LwwRegister<i64>,
        saved: PnCounter,
        done: EwFlag,
        shared: DwFlag,
        tags: OrSet<u8>,
        viewers: RemoveWinsSet<u8>,
        notes: LwwMap<u8, u8>,
    }
}

type Goals = OrMap<u8, Goal>;

fn goals() -> impl Strategy<Value = BTreeMap<u8, GoalData>> {
    let (small, set) = (|| 0..3_u8, || btree_set(0..4_u8, 0..4));
    let saved = prop_oneof![Just(0), Just(i64::MIN), Just(i64::MAX), -5..5_i64];
    let fields = (
        ("[ab]?", prop::option::of(0..2_i64), saved),
        any::<(bool, bool)>(),
        (set(), set(), btree_map(small(), small(), 0..3)),
    );
    let goal = fields.prop_map(
        |((title, target, saved), (done, shared), (tags, viewers, notes))| GoalData {
            title,
            target,
            saved,
            done,
            shared,
            tags,
            viewers,
            notes,
        },
    );
    btree_map(small(), goal, 0..3)
}

fn write<T: Plain<P>, P>(
    value: &mut Causal<T>,
    before: Option<&P>,
    after: &P,
) -> Result<u64, EditError> {
    let events = value.context().len();
    value.update_at(Timestamp::from_millis(1), |it| T::write(it, before, after))?;
    Ok(value.context().len() - events)
}

#[test]
fn a_value_reads_as_it_was_written_and_an_unchanged_one_writes_nothing() {
    property(128, prop::collection::vec(goals(), 1..5), |versions| {
        let (mut value, mut before) = (empty::<Goals>(1), None);
        for after in versions {
            write(&mut value, before.as_ref(), &after)?;
            prop_assert_eq!(Goals::read(value.view()), Ok(after.clone()));
            prop_assert_eq!(write(&mut value, Some(&after), &after), Ok(0));
            before = Some(after);
        }
        Ok(())
    });
}

#[test]
fn concurrent_writes_merge_in_either_order() {
    property(64, (goals(), goals(), goals()), |(start, ours, theirs)| {
        let mut a = empty::<Goals>(1);
        write(&mut a, None, &start)?;
        let mut b = a.fork(replica(2))?;
        write(&mut a, Some(&start), &ours)?;
        write(&mut b, Some(&start), &theirs)?;
        let read = |value: Causal<Goals>| -> Result<BTreeMap<u8, GoalData>, _> {
            Goals::read(value.view())
        };
        prop_assert_eq!(read(merged(&a, &b)), read(merged(&b, &a)));
        Ok(())
    });
}

#[test]
fn a_write_keeps_the_changes_that_arrived_since_the_read() {
    let start = GoalData {
        title: "Bike".into(),
        target: Some(900),
        saved: 10,
        tags: [1].into(),
        ..GoalData::default()
    };
    let mut a = empty::<Goal>(1);
    write(&mut a, None, &start).unwrap();
    let mut b = a.fork(replica(2)).unwrap();
    let mut theirs = start.clone();
    (theirs.target, theirs.saved, theirs.done, theirs.tags) = (None, 17, true, [].into());
    assert_eq!(write(&mut b, Some(&start), &theirs), Ok(4));
    a.merge(&b).unwrap();

    let mut ours = start.clone();
    (ours.title, ours.saved) = ("Car".into(), 15);
    assert_eq!(write(&mut a, Some(&start), &ours), Ok(2));
    (theirs.title, theirs.saved) = ("Car".into(), 22);
    assert_eq!(Goal::read(a.view()), Ok(theirs));
}

#[test]
fn a_type_that_only_grows_refuses_the_other_direction() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Highest(u8);
    impl Payload for Highest {}
    impl Lattice for Highest {
        const NAME: &'static str = "highest";
        fn join(&mut self, other: Self) {
            self.0 = self.0.max(other.0);
        }
    }
    fn check<T: Crdt + Plain<P>, P: PartialEq + std::fmt::Debug>(
        name: &'static str,
        [from, to]: [P; 2],
    ) {
        let mut value = empty::<T>(1);
        write(&mut value, None, &from).unwrap();
        assert_eq!(write(&mut value, Some(&from), &to), Ok(1));
        assert_eq!(write(&mut value, Some(&to), &to), Ok(0));
        let back = write(&mut value, Some(&to), &from);
        assert_eq!(back, Err(EditError::OnlyGrows(name)));
        assert_eq!(T::read(value.view()), Ok(to));
    }
    check::<GCounter, _>("GCounter", [3, 5]);
    check::<GSet<u8>, _>("GSet", [[1].into(), [1, 2].into()]);
    check::<MaxRegister<u8>, _>("MaxRegister", [Some(3), Some(5)]);
    check::<MaxRegister<u8>, _>("MaxRegister", [None, Some(5)]);
    check::<MinRegister<u8>, _>("MinRegister", [Some(5), Some(3)]);
    check::<Joined<Highest>, _>("Joined", [Highest(3), Highest(5)]);
}

#[test]
fn a_counter_that_does_not_fit_is_an_error() {
    let mut counter = empty::<PnCounter>(1);
    update(&mut counter, |it| (it.add(i64::MAX), it.add(1)));
    let read = PnCounter::read(counter.view());
    assert_eq!(read, Err(PayloadError::CounterOverflow));
}

#[test]
fn a_struct_with_a_register_needs_the_time_whichever_field_changes() {
    let (before, mut after) = (GoalData::default(), GoalData::default());
    after.saved = 1;
    let written = empty::<Goal>(1).update(|it| Goal::write(it, Some(&before), &after));
    assert_eq!(written.err(), Some(EditError::NoTime));
}
