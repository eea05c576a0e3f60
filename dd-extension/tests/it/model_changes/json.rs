//! Changes of a `Json` payload.

use dd_extension::types::{Json, LwwRegister, PayloadError};
use dd_extension::{Error, Keys, Store};
use serde::{Deserialize, Serialize};

use super::payload::{OldPlan, Plan, release};
use super::{Release, Row};

#[derive(Default, Serialize, Deserialize)]
struct User {
    name: String,
}

const USERS: Keys<LwwRegister<Json<User>>> = Keys::with_prefix("user/");

fn rename(store: &Store, id: u32, name: &str) -> Result<(), Error> {
    // Read and write in one call, so that no other thread's change comes in between.
    Ok(store.try_update(&USERS.key(id), |stored| {
        // Change the stored value, because a new `User` would lack the unknown fields.
        let mut user = stored.view().get()?.unwrap_or_default();
        user.name = name.to_owned();
        stored.set(&user);
        Ok::<_, PayloadError>(())
    })?)
}

pub(super) fn rows() -> Vec<Row> {
    let plain = release!(Json { name: String });
    let keeping_unknown = Release {
        write: |store, id, number| rename(store, id, &number.to_string()),
        ..plain
    };
    let with_age = release!(
        Json {
            name: String,
            #[serde(default)]
            age: u8
        },
        age = 40
    );
    let with_variant = release!(
        Json {
            name: String,
            plan: Plan
        },
        plan = Plan::Paid
    );
    let wide = release!(
        Json {
            name: String,
            bytes: i64
        },
        bytes = 1 << 40
    );
    vec![
        Row {
            change: "Add a field to a [`Json` payload](#json-payloads)",
            careless: Some(release!(
                Json {
                    name: String,
                    age: u8
                },
                age = 40
            )),
            steps: vec![keeping_unknown, with_age],
        },
        Row {
            change: "Remove a field from a `Json` payload",
            careless: Some(plain),
            steps: vec![
                release!(Json {
                    name: String,
                    age: u8
                }),
                release!(Json {
                    name: String,
                    #[serde(default)]
                    age: u8
                }),
                keeping_unknown,
            ],
        },
        Row {
            change: "Rename a field in a `Json` payload",
            careless: Some(release!(Json { nickname: String })),
            steps: vec![
                plain,
                release!(Json {
                    #[serde(rename = "name")]
                    nickname: String
                }),
            ],
        },
        Row {
            change: "Add an enum variant to a `Json` payload",
            careless: Some(with_variant),
            steps: vec![
                release!(Json {
                    name: String,
                    plan: OldPlan
                }),
                with_variant.only_reading_extras(),
                with_variant,
            ],
        },
        Row {
            change: "Widen a number in a `Json` payload",
            careless: Some(wide),
            steps: vec![
                release!(Json {
                    name: String,
                    bytes: u32
                }),
                wide.only_reading_extras(),
                wide,
            ],
        },
    ]
}

#[tokio::test]
async fn a_rename_keeps_the_changes_of_another_thread() {
    const VISITS: u64 = 1000;
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Visitor {
        name: String,
        visits: u64,
    }
    let node = crate::node::Node::alone().await;
    let (store, key) = (&node.store, super::payload::key::<Json<Visitor>>(1));
    std::thread::scope(|scope| {
        let visitor = scope.spawn(|| {
            for _ in 0..VISITS {
                let visit = store.update(&key, |stored| {
                    let mut user = stored.view().get().unwrap().unwrap_or_default();
                    user.visits += 1;
                    stored.set(&user);
                });
                visit.unwrap();
            }
        });
        while !visitor.is_finished() {
            rename(store, 1, "Ann").unwrap();
        }
    });
    assert_eq!(store.value(&key).unwrap().unwrap().visits, VISITS);
}
