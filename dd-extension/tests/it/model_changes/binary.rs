//! Changes of a binary payload.

use dd_extension::types::{Crdt, LwwRegister, Payload, Shape};
use dd_extension::{Error, Keys, Store};
use serde::{Deserialize, Serialize};

use super::payload::{OldPlan, Plan, delete, release};
use super::{Release, Row, number};

#[derive(Serialize, Deserialize)]
struct OldUser {
    name: String,
}

impl Payload for OldUser {}

#[derive(Serialize, Deserialize)]
struct User {
    name: String,
    mail: Option<String>,
}

impl Payload for User {}

const OLD_USERS: Keys<LwwRegister<OldUser>> = Keys::with_prefix("user/");
const USERS: Keys<LwwRegister<User>> = Keys::with_prefix("user/");

/// Reads either form, and writes nothing.
fn load_user(store: &Store, id: u32) -> Result<Option<User>, Error> {
    // Take one snapshot, because the value could change its form between two reads.
    let tree = store.tree(USERS.key(id).as_str(), &Shape::of::<LwwRegister<User>>())?;
    let stored = tree.as_ref().map(|tree| tree.as_ref());
    match LwwRegister::<OldUser>::view(stored).get() {
        Ok(old) => Ok(old.map(|OldUser { name }| User { name, mail: None })),
        Err(_) => Ok(LwwRegister::<User>::view(stored).get()?),
    }
}

/// Writes the old form whenever it can hold the user, so that the old release can read it.
fn save_user(store: &Store, id: u32, user: User) -> Result<(), Error> {
    if user.mail.is_some() {
        return Ok(store.update(&USERS.key(id), |stored| stored.set(&user))?);
    }
    let old = OldUser { name: user.name };
    Ok(store.update(&OLD_USERS.key(id), |stored| stored.set(&old))?)
}

type Binary<T> = T;

const BOTH_FORMS: Release = Release {
    write: |store, id, number| {
        let name = number.to_string();
        let mail = load_user(store, id)?.and_then(|user| user.mail);
        save_user(store, id, User { name, mail })
    },
    read: |store, id| Ok(load_user(store, id)?.map(|user| number(&user.name))),
    delete,
    add_extra: Some(|store, id| {
        let mut user = load_user(store, id)?.unwrap();
        user.mail = Some("ann@example.org".to_owned());
        save_user(store, id, user)
    }),
    has_extra: Some(|store, id| Ok(load_user(store, id)?.is_some_and(|it| it.mail.is_some()))),
};

pub(super) fn rows() -> Vec<Row> {
    let plain = release!(Binary { name: String });
    let with_mail = release!(Binary { name: String, mail: Option<String> });
    let with_variant = release!(
        Binary {
            name: String,
            plan: Plan
        },
        plan = Plan::Paid
    );
    let wide = release!(
        Binary {
            count: u64,
            change: i64
        },
        change = -1 << 40
    );
    vec![
        Row {
            change: "Add a field to a [binary payload](stored-data.md#binary-payloads)",
            careless: Some(with_mail),
            steps: vec![plain, BOTH_FORMS.only_reading_extras(), BOTH_FORMS],
        },
        Row {
            change: "Remove a field from a binary payload",
            careless: Some(plain),
            steps: vec![
                with_mail,
                release!(Binary { name: String, _unused: Option<String> }),
            ],
        },
        Row {
            change: "Rename a field in a binary payload",
            careless: None,
            steps: vec![plain, release!(Binary { nickname: String })],
        },
        Row {
            change: "Append an enum variant to a binary payload",
            careless: Some(with_variant),
            steps: vec![
                release!(Binary {
                    name: String,
                    plan: OldPlan
                }),
                with_variant.only_reading_extras(),
                with_variant,
            ],
        },
        Row {
            change: "Widen a binary integer of 16 or more bits, as from `u32` to `u64`",
            careless: Some(wide),
            steps: vec![
                release!(Binary {
                    count: u16,
                    change: i32
                }),
                wide.only_reading_extras(),
                wide,
            ],
        },
    ]
}
