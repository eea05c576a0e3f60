//! What the error says when a `Json` payload does not fit its type.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dd_extension::types::{
    Causal, Json, LwwRegister, Payload, PayloadError, ReplicaId, check_payload,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct User {
    age: u8,
    home: Option<Address>,
    plans: Vec<Plan>,
    friends: BTreeMap<String, Address>,
    orders: BTreeMap<u32, Address>,
    ip: Option<IpAddr>,
    nested: Json<u8>,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Address {
    country: String,
}

#[derive(Serialize, Deserialize)]
enum Plan {
    Free,
    Team { seats: u8 },
}

fn error_as<V: Payload>(text: &str) -> PayloadError {
    let mut old = Causal::<LwwRegister<String>>::new(ReplicaId::new(1, 1));
    old.update(|it| it.set(text)).unwrap();
    let new = Causal::<LwwRegister<V>>::load(&old.encode(), ReplicaId::new(2, 1)).unwrap();
    new.view().get().err().expect(text)
}

#[test]
fn the_error_names_the_field_or_variant_and_quotes_no_data() {
    for (stored, expected) in [
        (
            json!({"a": "secret", "home": {}}),
            "missing field `country` at `home`",
        ),
        (
            json!({"home": {"zip": "secret"}}),
            "unknown field `zip` at `home`",
        ),
        (
            json!({"age": "secret"}),
            "expected u8, found a string at `age`",
        ),
        (
            json!({"age": 4711}),
            "expected u8, found another number at `age`",
        ),
        (
            json!({"plans": ["Free", "Gold"]}),
            "unknown variant `Gold` at `plans[1]`",
        ),
        (
            json!({"plans": [{"Gold": "secret"}]}),
            "unknown variant `Gold` at `plans[0]`",
        ),
        (
            json!({"plans": ["secret@example.org"]}),
            "unknown variant at `plans[0]`",
        ),
        (
            json!({"plans": [{"Team": {"seats": null}}]}),
            "found null at `plans[0].Team.seats`",
        ),
        (
            json!({"friends": {"secret": {"country": 4711}}}),
            "a number at `friends[_].country`",
        ),
        (
            json!({"orders": {"4711": {}}}),
            "missing field `country` at `orders[_]`",
        ),
        (
            json!({"orders": {"secret": {}}}),
            "expected u32, found a string at `orders`",
        ),
        (
            json!({"ip": "secret"}),
            "the type rejects the value at `ip`",
        ),
        (
            json!({"nested": "4711"}),
            "the type rejects the value at `nested`",
        ),
        (json!("secret"), "expected struct User, found a string."),
    ] {
        let error = error_as::<Json<User>>(&stored.to_string());
        let said = format!("{error} {error:?}");
        assert!(said.contains(expected), "{stored}: {said}");
        for wrong in ["secret", "4711", "enum of versions"] {
            assert!(!said.contains(wrong), "{stored}: {said}");
        }
    }
}

#[test]
fn json_inside_a_binary_payload_gets_the_same_error() {
    assert_eq!(
        error_as::<(Json<Address>,)>("{}"),
        error_as::<Json<Address>>("{}")
    );
}

/// Applications match this variant to fall back to a binary type, whose first field can be any text.
#[test]
fn text_that_is_not_json_is_a_postcard_error() {
    for text in ["Ann", "", "12 High Street"] {
        let error = error_as::<Json<Address>>(text);
        assert!(
            matches!(error, PayloadError::Postcard(_)),
            "{text}: {error}"
        );
    }
}

#[test]
fn a_value_that_json_cannot_hold_is_refused_with_its_place() {
    let said = check_payload(&Json([0.0, f64::NAN]))
        .unwrap_err()
        .to_string();
    assert!(said.contains("expected f64, found null at `[1]`"), "{said}");
}

#[test]
fn json_supports_the_attributes_that_postcard_lacks() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Event {
        Login {
            #[serde(skip_serializing_if = "Option::is_none")]
            user: Option<u8>,
        },
        #[serde(untagged)]
        Other(Value),
    }
    let events = [Event::Login { user: None }, Event::Other(json!([1]))];
    assert_eq!(check_payload(&Json(events)), Ok(()));
}
