//! What the error says when a `Json` payload does not fit its type.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dd_extension::types::{
    Causal, Json, LwwRegister, Payload, PayloadError, ReplicaId, Timestamp, check_payload,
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
    old.update_at(Timestamp::from_millis(1), |it| it.set(text))
        .unwrap();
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

/// A binary value whose first string is valid JSON can't be told from a `Json` of another type.
#[test]
fn a_binary_string_that_is_valid_json_is_a_json_error() {
    let error = error_as::<Json<Address>>("4711");
    assert!(matches!(error, PayloadError::Json(_)), "{error}");
}

/// Returns the message with which a write of `value` is refused.
fn refusal<V: Serialize + serde::de::DeserializeOwned + 'static>(value: V) -> String {
    let error = check_payload(&Json(value)).unwrap_err();
    let said = error.to_string();
    assert!(matches!(error, PayloadError::Json(_)), "{said}");
    for wrong in ["postcard", "every release"] {
        assert!(!said.contains(wrong), "{said}");
    }
    said
}

#[test]
fn a_value_that_json_cannot_hold_is_refused_with_its_place() {
    let said = refusal([0.0, f64::NAN]);
    assert!(said.contains("expected f64, found null at `[1]`"), "{said}");
    assert!(said.contains("JSON has no number for NaN"), "{said}");
}

#[test]
fn a_non_finite_float_that_would_read_back_differently_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Offer {
        limit: Option<f32>,
    }
    #[derive(Serialize, Deserialize)]
    struct Sparse {
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<f32>,
    }
    let limit = Some(f32::INFINITY);
    assert_eq!(refusal(Sparse { limit }), refusal(Offer { limit }));
    let said = refusal(Offer { limit });
    assert!(said.contains("no number for inf in `limit`"), "{said}");
    assert!(said.contains("as a string"), "{said}");
    let said = refusal(BTreeMap::from([(1, vec![None, Some(f64::NEG_INFINITY)])]));
    assert!(said.contains("no number for -inf"), "{said}");
    let said = refusal([Json(Some(f64::NAN))]);
    assert!(said.contains("no number for NaN"), "{said}");
    assert_eq!(check_payload(&Json(Offer { limit: None })), Ok(()));
    assert_eq!(check_payload(&(limit, Json(None::<f64>))), Ok(()));
}

#[test]
fn a_non_finite_float_that_reads_back_is_accepted() {
    #[derive(Serialize, Deserialize)]
    struct Offer {
        #[serde(deserialize_with = "null_is_unlimited")]
        limit: f64,
    }
    fn null_is_unlimited<'de, D: serde::Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        Ok(Option::deserialize(from)?.unwrap_or(f64::INFINITY))
    }
    let limit = f64::INFINITY;
    assert_eq!(check_payload(&Json(Offer { limit })), Ok(()));
    assert!(refusal(Offer { limit: -limit }).contains("-inf"));
}

#[test]
fn a_refused_write_has_the_message_of_serde() {
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "u8")]
    struct Age(u8);
    impl TryFrom<u8> for Age {
        type Error = &'static str;
        fn try_from(age: u8) -> Result<Self, Self::Error> {
            (age < 150).then_some(Self(age)).ok_or("nobody is that old")
        }
    }
    #[derive(Serialize, Deserialize)]
    struct Required {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
    }
    let deep = (0..130).fold(json!(1), |inner, _| json!([inner]));
    let pairs = BTreeMap::from([((1, 2), 3)]);
    for (said, expected) in [
        (refusal(pairs.clone()), "key must be a string"),
        (refusal([Json(pairs)]), "key must be a string"),
        (refusal([Age(200)]), "nobody is that old at `[0]`"),
        (refusal(Required { tags: vec![] }), "missing field `tags`"),
        (refusal(deep), "recursion limit exceeded"),
    ] {
        assert!(said.contains(expected), "{said}");
    }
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
