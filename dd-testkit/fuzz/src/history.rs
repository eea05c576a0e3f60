//! The writes from which frames and data files are seeded, and the checks of an accepted state.

use crdt_core::{List, LwwMap, LwwRegister, OrMap, OrSet, PnCounter, RemoveWinsSet};
use dd_gossip::{DiskLog, Opened, Replica, Time, Transaction, UpdateError};
use dd_testkit::FaultyDisk;
use dd_testkit::net::{WALL, assert_invariants};
use dd_testkit::vectors::VectorType;

type Text = LwwRegister<String>;
type Scores = OrMap<String, PnCounter>;

pub(crate) type Write = fn(&mut Transaction<'_>);

pub(crate) const WRITES: &[Write] = &[
    |tx| tx.edit::<PnCounter>(b"count").add(3),
    |tx| tx.edit::<Text>(b"text").set("hello"),
    |tx| {
        for member in ["x", "y", "z"] {
            tx.edit::<OrSet<String>>(b"set").insert(member);
            tx.edit::<Scores>(b"scores").entry(member).add(-7);
        }
    },
    |tx| {
        for item in ["first", "second", "third"] {
            tx.edit::<List<String>>(b"list").push_back(item);
            tx.edit::<LwwMap<String, String>>(b"map").insert(item, "v");
        }
    },
    |tx| {
        tx.edit::<RemoveWinsSet<String>>(b"banned").remove("x");
        tx.edit::<OrSet<String>>(b"set").remove("y");
        tx.edit::<Scores>(b"scores").remove("x");
    },
    |tx| {
        tx.expire_at(b"text", Some(WALL + 500));
    },
    |tx| {
        tx.delete(b"count");
        tx.delete(b"list");
    },
];

pub(crate) fn apply(replica: &mut Replica, now: Time, write: Write) {
    let written = replica.transaction(now, WALL, |tx| {
        write(tx);
        Ok::<_, UpdateError>(())
    });
    written.expect("the write is within the limits");
}

/// Checks that a state which `replica` accepted is consistent, can be read, and survives a restart.
pub(crate) fn check(replica: &mut Replica) {
    assert_invariants(replica);
    read::<PnCounter>(replica, b"count");
    read::<Text>(replica, b"text");
    read::<OrSet<String>>(replica, b"set");
    read::<Scores>(replica, b"scores");
    read::<List<String>>(replica, b"list");
    read::<LwwMap<String, String>>(replica, b"map");
    read::<RemoveWinsSet<String>>(replica, b"banned");

    let disk = FaultyDisk::new();
    let open = || DiskLog::open(disk.clone(), replica.cluster(), replica.node(), 1);
    let mut log = open().expect("an empty disk opens").log;
    log.commit(&replica.disk_snapshot())
        .expect("the state can be saved");
    let Opened {
        restored, notices, ..
    } = open().expect("the saved state opens");
    assert!(notices.is_empty(), "{notices:?}");
    let restored = restored.expect("the state was saved").state();
    assert_eq!(restored.context(), replica.context());
    assert_eq!(restored.root(), replica.state().root());
}

fn read<T: VectorType>(replica: &Replica, key: &[u8]) {
    // A payload that does not decode is an error for the reader, and not a finding.
    drop(T::read(&replica.view::<T>(key)));
}
