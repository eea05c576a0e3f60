//! Changes of a `record!`.

use dd_extension::Key;
use dd_extension::types::{EwFlag, LwwRegister, record};

use super::payload::delete;
use super::{Release, Row};

record! {
    struct Plain: "user", PlainView, PlainEdit { score: LwwRegister<u32> }
}
record! {
    struct Extended: "user", ExtendedView, ExtendedEdit { admin: EwFlag, score: LwwRegister<u32> }
}
record! {
    struct Renamed: "user", RenamedView, RenamedEdit { points: LwwRegister<u32> }
}
record! {
    struct Aliased: "user", AliasedView, AliasedEdit { points: LwwRegister<u32> as "score" }
}

fn key<T>(id: u32) -> Key<T> {
    Key::of(format!("user/{id}"))
}

macro_rules! release {
    ($record:ident.$field:ident) => {
        Release {
            write: |store, id, n| Ok(store.update(&key::<$record>(id), |it| it.$field().set(&n))?),
            read: |store, id| Ok(store.read(&key::<$record>(id), |it| it.$field().get())??),
            delete,
            add_extra: None,
            has_extra: None,
        }
    };
}

pub(super) fn rows() -> Vec<Row> {
    let plain = release!(Plain.score);
    let extended = Release {
        add_extra: Some(|store, id| {
            Ok(store.update(&key::<Extended>(id), |it| it.admin().enable())?)
        }),
        has_extra: Some(|store, id| Ok(store.read(&key::<Extended>(id), |it| it.admin().is_on())?)),
        ..release!(Extended.score)
    };
    vec![
        Row {
            change: "Add a field to a [`record!`](stored-data.md#adding-and-removing-fields-with-record)",
            careless: None,
            steps: vec![plain, extended],
        },
        Row {
            change: "Remove a field from a `record!`",
            careless: None,
            steps: vec![extended, plain],
        },
        Row {
            change: "Rename a field in a `record!`",
            careless: Some(release!(Renamed.points)),
            steps: vec![plain, release!(Aliased.points)],
        },
    ]
}
