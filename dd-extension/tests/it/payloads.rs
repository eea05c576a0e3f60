//! How JSON payloads are displayed and stored.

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

const NOW: Timestamp = Timestamp::from_millis(1);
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
        .update_at(NOW, |account| account.user().set(&ann()))
        .unwrap();
    let shown = serde_json::to_value(account.view()).unwrap();
    let user = json!({ "name": "Ann", "tags": [1, 2] });
    assert_eq!(shown, json!({ "user": user, "visits": 0 }));

    for form in [user, json!(STORED)] {
        assert_eq!(serde_json::from_value::<Json<User>>(form).unwrap(), ann());
    }
    assert!(serde_json::from_value::<Json<User>>(json!("Ann")).is_err());
    let quoted = serde_json::from_value::<Json<String>>(json!("\"Ann\"")).unwrap();
    assert_eq!(*quoted, "\"Ann\"");
}

#[test]
fn json_is_stored_as_a_string_at_every_level() {
    let mut typed = Causal::<LwwRegister<Json<User>>>::new(ReplicaId::new(1, 1));
    let mut text = Causal::<LwwRegister<String>>::new(ReplicaId::new(1, 1));
    typed.update_at(NOW, |user| user.set(&ann())).unwrap();
    text.update_at(NOW, |user| user.set(STORED)).unwrap();
    assert_eq!(typed.encode(), text.encode());
    assert_eq!(typed.view().get(), Ok(Some(ann())));
}
