//! `MovableList`, against a model that only knows which operations each replica has seen.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use std::collections::BTreeSet;

use crdt_core::{
    ApplyError, Causal, CausalState, Context, Delta, EditError, ItemId, LwwRegister, MovableList,
    MovableListEdit, OrSet, PnCounter, Shape, Timestamp,
};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::support::{copy, empty, merged, property, replica, update};

type Numbers = MovableList<LwwRegister<u32>>;

/// More items than a list has before it keeps its order in memory.
const MANY: u32 = 300;

fn items(list: &Causal<Numbers>) -> Vec<(ItemId, Option<u32>)> {
    let items = list.view().iter();
    items.map(|(id, it)| (id, it.get().unwrap())).collect()
}

fn numbers(list: &Causal<Numbers>) -> Vec<u32> {
    items(list).into_iter().flat_map(|(_, it)| it).collect()
}

fn at<R>(
    list: &mut Causal<Numbers>,
    millis: u64,
    edit: impl FnOnce(&mut MovableListEdit<'_, LwwRegister<u32>>) -> R,
) -> (R, Delta<Numbers>) {
    let updated = list
        .update_at(Timestamp::from_millis(millis), edit)
        .unwrap();
    (updated.value, updated.delta)
}

/// Returns two replicas of the list `0..count`, and its ids.
fn pair(count: u32) -> (Causal<Numbers>, Causal<Numbers>, Vec<ItemId>) {
    let mut a = empty(1);
    let (ids, _) = at(&mut a, 1, |list| list.extend(0..count, |it, n| it.set(&n)));
    let b = a.fork(replica(2)).unwrap();
    (a, b, ids)
}

#[test]
fn a_move_keeps_a_concurrent_edit_and_the_later_of_two_moves_wins() {
    for (time_of_b, expected) in [(2, [7, 0, 2]), (4, [0, 2, 7])] {
        let (mut a, mut b, ids) = pair(3);
        at(&mut a, 3, |list| list.move_to(ids[1], 0));
        at(&mut b, time_of_b, |list| {
            list.get(ids[1]).unwrap().set(&7);
            list.move_to(ids[1], usize::MAX)
        });
        assert_eq!(numbers(&merged(&a, &b)), expected);
        assert_eq!(numbers(&merged(&b, &a)), expected);
    }
}

#[test]
fn a_removed_item_stays_removed_and_its_late_edits_are_dropped() {
    const SECRET: u32 = 0x0fed_cba9;
    let has_secret = |list: &Causal<Numbers>| {
        let secret = postcard::to_allocvec(&SECRET).unwrap();
        list.encode().windows(secret.len()).any(|it| it == secret)
    };
    for count in [3, MANY] {
        let (mut a, mut b, ids) = pair(count);
        assert!(at(&mut a, 2, |list| list.remove(ids[1])).0);
        at(&mut b, 3, |list| {
            list.get(ids[1]).unwrap().set(&SECRET);
            list.move_to(ids[1], 0)
        });
        a.merge(&b).unwrap();
        assert_eq!(numbers(&a)[..2], [0, 2]);
        assert_eq!(a.view().len(), count as usize - 1);
        assert!(a.view().get(ids[1]).is_none() && has_secret(&a));

        let (found, _) = at(&mut a, 4, |list| {
            let is_there = list.get(ids[1]).is_some();
            (is_there, list.move_to(ids[1], 0), list.remove(ids[1]))
        });
        assert_eq!(found, (false, false, false));
        assert!(!has_secret(&a));
    }
}

#[test]
fn an_edit_that_arrives_before_its_item_is_kept() {
    let (mut a, mut b, _) = pair(1);
    let (id, insertion) = at(&mut a, 2, |list| list.push_back().0);
    let (_, edit) = at(&mut a, 3, |list| list.get(id).unwrap().set(&7));
    b.apply(&edit).unwrap();
    at(&mut b, 4, |list| list.insert(0).1.set(&9));
    assert_eq!(numbers(&b), [9, 0]);
    b.apply(&insertion).unwrap();
    assert_eq!(numbers(&b), [9, 0, 7]);
}

#[test]
fn clearing_keeps_only_concurrent_insertions() {
    let (mut a, mut b, ids) = pair(2);
    assert!(at(&mut a, 2, |list| list.clear()).0);
    at(&mut b, 3, |list| list.get(ids[0]).unwrap().set(&5));
    assert!(merged(&a, &b).view().is_empty());
    assert!(!at(&mut merged(&a, &b), 4, |list| list.clear()).0);
    at(&mut b, 3, |list| list.push_back().1.set(&6));
    assert_eq!(numbers(&merged(&a, &b)), [6]);
}

#[test]
fn a_failed_update_leaves_the_order_as_it_was() {
    let (mut a, _, ids) = pair(MANY);
    let failed = a.try_update_at(Timestamp::from_millis(2), |list| {
        list.move_to(ids[9], 0);
        list.remove(ids[0]);
        Err::<(), _>(list.id_at(0))
    });
    assert!(failed.is_err());
    let (found, _) = at(&mut a, 3, |list| (list.id_at(0), list.len()));
    assert_eq!(found, (Some(ids[0]), ids.len()));
}

#[test]
fn only_a_move_needs_the_time() {
    let mut list = empty::<MovableList<PnCounter>>(1);
    let id = list.update(|list| list.push_back().0).unwrap().value;
    let moved = list.update(|list| list.move_to(id, 0));
    assert_eq!(moved.err(), Some(EditError::NoTime));
    assert!(list.update(|list| list.remove(id)).unwrap().value);
}

#[test]
fn an_id_is_an_element_and_a_serde_value() {
    let (.., ids) = pair(2);
    let mut starred = empty::<OrSet<(ItemId, u8)>>(1);
    update(&mut starred, |set| set.extend([(ids[1], 1), (ids[0], 2)]));
    assert!(starred.view().iter().eq([(ids[0], 2), (ids[1], 1)]));
    assert_eq!(Shape::of::<OrSet<ItemId>>().as_str(), "or_set<item_id>");
    let json = serde_json::to_string(&ids[0]).unwrap();
    assert_eq!(json, r#""AAAAAAAAAAEAAAAAAAAAAQAAAAAAAAAB""#);
    assert_eq!(serde_json::from_str::<ItemId>(&json).unwrap(), ids[0]);
    assert!(serde_json::from_str::<ItemId>(r#""AAAA""#).is_err());
}

#[derive(Clone, Debug)]
enum Step {
    Insert(Index),
    Move(Index, Index),
    Set(Index),
    Remove(Index),
    /// Delivers any earlier delta, also out of order or again.
    Deliver(Index),
    Merge(usize),
    Sync(usize),
    Forget,
    Restart,
}

fn histories() -> impl Strategy<Value = (u32, Vec<(usize, Step)>)> {
    let step = prop_oneof![
        3 => any::<Index>().prop_map(Step::Insert),
        4 => any::<(Index, Index)>().prop_map(|(from, to)| Step::Move(from, to)),
        3 => any::<Index>().prop_map(Step::Set),
        2 => any::<Index>().prop_map(Step::Remove),
        5 => any::<Index>().prop_map(Step::Deliver),
        1 => (0..3_usize).prop_map(Step::Merge),
        1 => (0..3_usize).prop_map(Step::Sync),
        1 => Just(Step::Forget),
        1 => Just(Step::Restart),
    ];
    let count = prop_oneof![6 => 0..4_u32, 1 => Just(MANY)];
    (count, prop::collection::vec((0..3_usize, step), 1..60))
}

/// Three replicas, and what each of their edits was meant to do.
struct World {
    replicas: [Causal<Numbers>; 3],
    deltas: Vec<Delta<Numbers>>,
    /// For each edit, the context that has it, its item, and whether it inserts or removes that.
    changes: Vec<(Context, ItemId, bool)>,
}

impl World {
    fn after(count: u32, history: &[(usize, Step)]) -> Result<Self, TestCaseError> {
        let (a, b, ids) = pair(count);
        let inserted = |id| (a.context().clone(), id, true);
        let mut world = Self {
            changes: ids.into_iter().map(inserted).collect(),
            deltas: Vec::new(),
            replicas: [a.fork(replica(3)).unwrap(), a, b],
        };
        for (time, (who, step)) in (2..).zip(history) {
            world.take(time, *who, step)?;
            world.check(&world.replicas[*who])?;
        }
        Ok(world)
    }

    fn take(&mut self, time: u32, who: usize, step: &Step) -> Result<(), TestCaseError> {
        match step {
            Step::Deliver(_) if self.deltas.is_empty() => {}
            Step::Deliver(delta) => {
                let applied = self.replicas[who].apply(delta.get(&self.deltas));
                prop_assert!(matches!(applied, Ok(()) | Err(ApplyError::Behind(_))));
            }
            Step::Merge(from) => {
                let from = copy(&self.replicas[*from]);
                self.replicas[who].merge(&from).unwrap();
            }
            Step::Sync(to) => {
                if let Ok([one, other]) = self.replicas.get_disjoint_mut([who, *to]) {
                    for _ in 0..3 {
                        let (name, other_name) = (who.to_string(), to.to_string());
                        other.receive(&name, &one.sync_message(&other_name))?;
                        one.receive(&other_name, &other.sync_message(&name))?;
                    }
                }
            }
            Step::Forget => {
                let contexts = self.replicas.each_ref().map(|it| it.context().clone());
                self.replicas[who].forget(&contexts);
            }
            Step::Restart => {
                let (saved, id) = (self.replicas[who].save(), replica(10 + u64::from(time)));
                self.replicas[who] = Causal::load(&saved, id).unwrap();
            }
            edit => return self.edit(time, who, edit),
        }
        Ok(())
    }

    /// Makes an edit, and checks that it has the same effect as on a `Vec`.
    fn edit(&mut self, time: u32, who: usize, step: &Step) -> Result<(), TestCaseError> {
        let list = &mut self.replicas[who];
        let (mut model, before) = (items(list), list.context().clone());
        let len = model.len();
        // Conflicts are more likely among the first items.
        let pick = |index: &Index, len: usize| index.index(len.min(6));
        let (change, delta) = at(list, time.into(), |list| match step {
            Step::Move(from, to) if len > 0 => {
                let (item, to) = (model.remove(pick(from, len)), to.index(len));
                assert!(list.move_to(item.0, to));
                model.insert(to, item);
                None
            }
            Step::Set(index) if len > 0 => {
                let item = &mut model[pick(index, len)];
                list.get(item.0).unwrap().set(&time);
                item.1 = Some(time);
                None
            }
            Step::Remove(index) if len > 0 => {
                let id = list.id_at(pick(index, len)).unwrap();
                assert!(list.remove(id));
                model.remove(pick(index, len));
                Some((id, false))
            }
            Step::Insert(index) => {
                let (id, mut item) = list.insert(pick(index, len + 1));
                item.set(&time);
                model.insert(pick(index, len + 1), (id, Some(time)));
                Some((id, true))
            }
            _ => None,
        });
        prop_assert_eq!(items(list), model);
        if let Some((id, exists)) = change {
            let events = list.context().difference(&before);
            self.changes.push((events, id, exists));
        }
        self.deltas.push(delta);
        Ok(())
    }

    /// Checks that `list` has each item once whose insertion it has seen, unless that is removed.
    /// It can learn of a removal early, from a replica that has dropped the item's late edits.
    fn check(&self, list: &Causal<Numbers>) -> Result<(), TestCaseError> {
        let ids = Vec::from_iter(list.view().iter().map(|(id, _)| id));
        let unique = BTreeSet::from_iter(ids.iter().copied());
        prop_assert_eq!((ids.len(), list.view().len()), (unique.len(), unique.len()));
        let seen = |exists: bool| {
            let changes = self.changes.iter();
            let seen = changes.filter(|it| it.2 == exists && it.0.is_subset(list.context()));
            BTreeSet::from_iter(seen.map(|it| it.1))
        };
        let removed = self.changes.iter().filter(|it| !it.2).map(|it| it.1);
        prop_assert!(unique.is_superset(&(&seen(true) - &removed.collect())));
        prop_assert!(unique.is_subset(&(&seen(true) - &seen(false))));
        Ok(())
    }
}

#[test]
fn every_replica_matches_the_model_and_merging_is_a_join() {
    property(96, histories(), |(count, history)| {
        let world = World::after(count, &history)?;
        let [a, b, c] = world.replicas.each_ref().map(Causal::state);
        let join = |one: &CausalState<Numbers>, other| {
            let mut joined = one.clone();
            joined.merge(other).unwrap();
            joined
        };
        let (ab, bc) = (join(&a, &b), join(&b, &c));
        let all = join(&ab, &c);
        for (one, other) in [
            (&ab, &join(&b, &a)),
            (&all, &join(&a, &bc)),
            (&a, &join(&a, &a)),
        ] {
            prop_assert_eq!(one, other);
            prop_assert_eq!(one.view(), other.view());
        }
        let all = Causal::from_state(&all, replica(999)).unwrap();
        prop_assert!(items(&all).iter().all(|(_, value)| value.is_some()));
        world.check(&all)
    });
}
