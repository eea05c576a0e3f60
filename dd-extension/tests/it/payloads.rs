//! How payloads are displayed and stored, and how concurrent writes are resolved when the data
//! types are used without a store.

use dd_extension::types::{Causal, Json, LwwRegister, PnCounter, ReplicaId, Timestamp, record};
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    tags: Json<Vec<u8>>,
}

record! {
    struct Account: "account", AccountView, AccountEdit {
        user: LwwRegister<Json<User>>,
        visits: PnCounter,
    }
}

/// The stored form of [`ann`]. The nested `Json` value is encoded as a string.
const STORED: &str = r#"{"name":"Ann","tags":"[1,2]"}"#;

fn ann() -> Json<User> {
    Json(User {
        name: "Ann".to_owned(),
        tags: Json(vec![1, 2]),
    })
}

#[test]
fn json_in_a_record_is_displayed_as_json() {
    let mut account = Causal::<Account>::new(ReplicaId::new(1, 1));
    account
        .update(|account| account.user().set(&ann()))
        .unwrap();
    let shown = serde_json::to_value(account.view()).unwrap();
    let user = json!({ "name": "Ann", "tags": [1, 2] });
    assert_eq!(shown, json!({ "user": user, "visits": 0 }));

    for form in [user, json!(STORED)] {
        assert_eq!(serde_json::from_value::<Json<User>>(form).unwrap(), ann());
    }
    assert!(serde_json::from_value::<Json<User>>(json!("Ann")).is_err());
    let quoted = serde_json::from_value::<Json<String>>(json!("\"Ann\"")).unwrap();
    assert_eq!(quoted.0, "\"Ann\"");
}

#[test]
fn json_is_stored_as_a_string_at_every_level() {
    let mut typed = Causal::<LwwRegister<Json<User>>>::new(ReplicaId::new(1, 1));
    let mut text = Causal::<LwwRegister<String>>::new(ReplicaId::new(1, 1));
    typed.update(|user| user.set(&ann())).unwrap();
    text.update(|user| user.set(STORED)).unwrap();
    assert_eq!(typed.encode(), text.encode());
    assert_eq!(typed.view().get(), Ok(Some(ann())));
}

#[test]
fn without_a_clock_the_busier_replica_wins_a_register() {
    let new = |node| Causal::<LwwRegister<u32>>::new(ReplicaId::new(node, 1));
    let (mut busy, mut late) = (new(1), new(2));
    for value in [1, 2] {
        busy.update(|register| register.set(&value)).unwrap();
    }
    late.update(|register| register.set(&3)).unwrap();
    late.merge(&busy).unwrap();
    assert_eq!(late.view().get(), Ok(Some(2)));

    let (mut busy, mut late) = (new(1), new(2));
    let at = |value: u32| Timestamp::from_millis(value.into());
    for value in [1, 2] {
        busy.update_at(at(value), |register| register.set(&value))
            .unwrap();
    }
    late.update_at(at(3), |register| register.set(&3)).unwrap();
    late.merge(&busy).unwrap();
    assert_eq!(late.view().get(), Ok(Some(3)));
}
