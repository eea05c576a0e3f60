//! Compares whole-key writes and event logs with the general path, on two replicas.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use dd_crdt_causality::VersionVector;
use dd_crdt_encoding::codec::{DecodeError, Reader};
use proptest::prelude::*;
use siphasher::sip::SipHasher;

use super::*;
use crate::removal::PendingRemoval;
use crate::size_limits::Limits;
use crate::{EditError, EntryRef, EventLog, UnitBuilder, Value};

const SHAPES: [&str; 3] = ["a register", "the other type", "record"];

/// Computes a fingerprint, and keeps a log.
#[derive(Clone)]
struct Observer(EventLog);

impl ChangeObserver for Observer {
    fn follow(
        &mut self,
        path: &[Name],
        old: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        let hash = |entry: EntryRef<'_>| {
            let mut hasher = SipHasher::new();
            (path, alloc::format!("{entry:?}")).hash(&mut hasher);
            u128::from(hasher.finish())
        };
        new.map_or(0, hash).wrapping_sub(old.map_or(0, hash))
    }

    fn event_log(&mut self) -> Option<&mut EventLog> {
        Some(&mut self.0)
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Writes a payload of this length to a shape, and perhaps the record too.
    Set(usize, usize, bool),
    Count,
    RemoveShape(usize),
    RemoveKey,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Commit(u8, Action),
    RollBack(u8, Action),
    Push,
    /// Collects the tombstones that the other replica has.
    Collect,
}

fn step() -> impl Strategy<Value = (bool, Step)> {
    let len = prop::sample::select(&[1, 1, 1, 100, 600, 9000][..]);
    let shape = prop::sample::select(&[0, 0, 0, 0, 1][..]);
    let action = prop_oneof![
        8 => (shape, len, any::<bool>()).prop_map(|(a, b, c)| Action::Set(a, b, c)),
        1 => Just(Action::Count),
        1 => (0..SHAPES.len()).prop_map(Action::RemoveShape),
        2 => Just(Action::RemoveKey),
    ];
    let step = prop_oneof![
        8 => (0..2_u8, action.clone()).prop_map(|(key, it)| Step::Commit(key, it)),
        1 => (0..2_u8, action).prop_map(|(key, it)| Step::RollBack(key, it)),
        4 => Just(Step::Push),
        2 => Just(Step::Collect),
    ];
    (any::<bool>(), step)
}

#[derive(Clone)]
struct Replica {
    id: ReplicaId,
    store: DotStore,
    observer: Observer,
}

impl Replica {
    fn new(node: u64) -> Self {
        let id = ReplicaId::new(node, 1);
        Self {
            id,
            store: DotStore::new(),
            observer: Observer(EventLog::new(Dot::new(id, 1))),
        }
    }

    fn transact(&mut self, commits: bool, update: impl FnOnce(&mut Transaction<'_>)) {
        let update = |tx: &mut Transaction<'_>| {
            update(tx);
            commits.then_some(()).ok_or(EditError::Exhausted)
        };
        let (store, limits) = (&mut self.store, Limits::default());
        let done =
            store.transact_in_place(self.id, Timestamp::ZERO, limits, update, &mut self.observer);
        assert_eq!(done.is_ok(), commits);
    }

    /// Checks what the store keeps about its tree against the tree.
    fn check(&self) {
        let mut copy = self.store.clone();
        copy.recompute_sum(&mut self.observer.clone());
        assert_eq!(copy.sum(), self.store.sum());
        let mut counted = 0;
        self.store.for_each_counted_tombstone(|_, _| counted += 1);
        assert_eq!(counted, self.store.tombstone_count());
        let mut w = Writer::new();
        self.store.encode_whole(&mut w);
        let (context, floor) = (copy.context().clone(), copy.floor().clone());
        let mut r = Reader::new(w.written());
        let decoded = DotStore::decode_whole(&mut r, &Limits::default(), context, floor);
        assert_eq!(decoded.as_ref(), Ok(&self.store));
        assert_eq!(decoded.map(|it| it.dot_count()), Ok(self.store.dot_count()));
    }
}

fn path(key: u8, shape: usize) -> Path {
    Arc::new([Name::new(&[key]), Name::from(SHAPES[shape])])
}

/// Runs `action` on the fast paths. Returns whether it wrote a whole key.
fn act(tx: &mut Transaction<'_>, key: u8, action: Action) -> bool {
    match action {
        Action::Set(shape, len, has_record) => {
            let encode: &mut EncodeKey<'_> = &mut |_, _, w| {
                w.raw(&alloc::vec![7; len + usize::from(has_record)]);
                Some(len)
            };
            if tx.write_key(path(key, shape), SHAPES[2].as_bytes(), encode) {
                return true;
            }
            act_in_general(tx, key, action);
        }
        Action::Count => act_in_general(tx, key, action),
        Action::RemoveShape(shape) => drop(tx.at_path(path(key, shape)).remove()),
        Action::RemoveKey => drop(tx.at(&[Name::new(&[key])]).remove()),
    }
    false
}

fn act_in_general(tx: &mut Transaction<'_>, key: u8, action: Action) {
    let removed = match action {
        Action::Set(shape, len, has_record) => {
            let bytes = |len| Value::Bytes(alloc::vec![7; len].into());
            tx.at_path(path(key, shape)).write(bytes(len));
            if has_record {
                tx.at_path(path(key, 2)).write(bytes(1));
            }
            return;
        }
        Action::Count => return tx.at_path(path(key, 0)).count(3),
        Action::RemoveShape(shape) => path(key, shape),
        Action::RemoveKey => Arc::new([Name::new(&[key])]),
    };
    if tx.node(&removed).is_some() {
        let tombstone = tx.new_tombstone(&removed);
        let pending = PendingRemoval {
            saw_all: true,
            is_remote: false,
            ..PendingRemoval::new(&tombstone)
        };
        tx.store.apply_any_removal(&removed, &pending, tx.observer);
    }
}

fn push(from: &Replica, to: &mut Replica) {
    let (mut by_unit, mut by_merge) = (to.clone(), to.store.clone());
    let mut unit = UnitBuilder::new(&from.store, to.store.context());
    for path in from.store.missing_paths_under(&[], to.store.context()) {
        unit.piece(&path);
    }
    by_unit.store.apply(&unit.finish(), &mut by_unit.observer);
    by_merge.join(&from.store);

    let seen = to.store.context().max(from.id);
    let encoded = from.observer.0.encode_after(seen, usize::MAX).unwrap();
    let log = EventLog::decode(encoded.written(), from.id, &Limits::default()).unwrap();
    to.store.apply_log(&log, false, &mut to.observer);
    to.store
        .merge_context(from.store.context(), &VersionVector::new());
    assert_eq!(to.store.root(), by_merge.root());
    assert_eq!(to.store.root(), by_unit.store.root());
    assert_eq!(to.store.sum(), by_unit.store.sum());
}

/// Plays `steps`, and returns how many wrote a whole key.
fn play(steps: Vec<(bool, Step)>) -> usize {
    let [mut a, mut b] = [1, 2].map(Replica::new);
    let mut whole_keys = 0;
    for (is_a, step) in steps {
        let (here, other) = if is_a {
            (&mut a, &mut b)
        } else {
            (&mut b, &mut a)
        };
        let mut general = here.clone();
        match step {
            Step::Commit(key, action) => {
                here.transact(true, |tx| whole_keys += usize::from(act(tx, key, action)));
                general.transact(true, |tx| act_in_general(tx, key, action));
            }
            Step::RollBack(key, action) => here.transact(false, |tx| _ = act(tx, key, action)),
            Step::Push => push(here, other),
            // Counters need more than this, so wait until nothing is in flight.
            Step::Collect if here.store.context() == other.store.context() => {
                for store in [&mut here.store, &mut general.store] {
                    store.collect_overwrites(|_| u64::MAX);
                    store.collect_crowded_tombstones(&[], usize::MAX, 0, |_, _, _| true);
                    assert!(!store.has_tombstones() && store.tombstones().next().is_none());
                }
            }
            Step::Collect => {}
        }
        assert_eq!(here.store, general.store, "{step:?}");
        assert_eq!(here.store.sum(), general.store.sum());
        here.check();
        other.check();
    }
    whole_keys
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn whole_keys_and_logs_match_the_general_path(steps in prop::collection::vec(step(), 1..50)) {
        play(steps);
    }
}

#[test]
fn usual_writes_replace_the_whole_key() {
    let set = |key| Step::Commit(key, Action::Set(0, 100, true));
    // The first write has no tree to search. The others are to a new key, over a value of the same
    // replica, and over a value of the other one.
    let steps = [
        (true, set(0)),
        (true, set(1)),
        (true, set(1)),
        (true, Step::Push),
        (false, set(1)),
    ];
    assert_eq!(play(steps.into()), 3);
}

#[test]
fn a_damaged_log_is_rejected_or_leaves_a_valid_store() {
    let [mut a, mut b] = [1, 2].map(Replica::new);
    let set = Action::Set(0, 3, true);
    b.transact(true, |tx| (0..2).for_each(|key| _ = act(tx, key, set)));
    push(&b, &mut a);
    for (key, action) in [
        (0, set),
        (1, Action::RemoveKey),
        (2, Action::Count),
        (3, set),
        (3, set),
    ] {
        a.transact(true, |tx| _ = act(tx, key, action));
    }
    let encoded = a.observer.0.encode_after(0, usize::MAX).unwrap().finish();
    let mut accepted = 0;
    for at in 0..encoded.len() {
        assert!(EventLog::decode(&encoded[..at], a.id, &Limits::default()).is_err());
        for byte in [0, 1, 2, 3, 6, 8, 10, 0x7f, 0xff] {
            let mut damaged = encoded.clone();
            damaged[at] = byte;
            if let Ok(log) = EventLog::decode(&damaged, a.id, &Limits::default()) {
                let mut receiver = b.clone();
                receiver.store.apply_log(&log, true, &mut receiver.observer);
                receiver.check();
                accepted += 1;
            }
        }
    }
    assert!(accepted > 100);
}

#[test]
fn a_log_that_repeats_a_long_name_is_limited_by_its_expanded_size() {
    let decode = |repeats: usize| {
        let mut w = Writer::new();
        w.raw(&[0]);
        w.count(1 + repeats);
        // Each event adds a unit value at a path of one name.
        w.raw(&[1, 0, 1]);
        w.count(2 + 1000);
        w.raw(&[7; 1000]);
        (0..repeats).for_each(|_| w.raw(&[1, 0, 1, 0]));
        let log = EventLog::decode(w.written(), ReplicaId::new(1, 1), &Limits::default());
        log.map(|log| log.len())
    };
    assert_eq!(decode(400), Ok(401));
    assert_eq!(decode(600), Err(DecodeError::Limit("size of a log")));
}

#[test]
fn overwrites_can_be_collected_after_a_rollback_of_their_origin() {
    let [mut a, mut b] = [1, 2].map(Replica::new);
    a.transact(true, |tx| _ = act(tx, 0, Action::Set(0, 20_000, false)));
    push(&a, &mut b);
    b.transact(false, |tx| {
        // This is undone with a snapshot, whose tables don't have b yet.
        act(tx, 0, Action::RemoveKey);
        (0..2).for_each(|_| _ = act(tx, 1, Action::Set(0, 1, false)));
    });
    b.store.collect_overwrites(|_| u64::MAX);
    assert!(!b.store.has_tombstones() && b.store.floor().is_empty());
}
