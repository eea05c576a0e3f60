//! Writes back the fields of a JSON payload that only other releases know.
//!
//! A field is unknown if reading the text and writing it again loses it. So there are three texts:
//! the one that was `read`, what this release writes for it (`known`), and the `new` one. Parts are
//! copied as text, because a `Value` would round large integers.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::Error as _;
use serde_json::value::RawValue;
use serde_json::{Error, Result, Value, from_str, to_string};

/// Returns `new` with the unknown fields of `read`. Fails if it is unclear where they belong.
pub(super) fn keep<T: Serialize + DeserializeOwned>(read: &str, new: String) -> Result<String> {
    let rewrite = |text: &str| to_string(&from_str::<T>(text)?);
    if read == new {
        return Ok(new);
    }
    let known = rewrite(read)?;
    if !has_more(read, &known, Null::Counts) {
        return Ok(new);
    }
    let expected = canonical(&new);
    let merged_with = |read: &str| {
        let merged = merge(read, &known, &new)?;
        (canonical(&rewrite(&merged).ok()?) == expected).then_some(merged)
    };
    let is_valid = |text: &str| from_str::<T>(text).is_ok();
    let merged = merged_with(read).or_else(|| merged_with(&unalias(read, &known, &is_valid)?));
    merged.ok_or_else(|| Error::custom(REFUSAL))
}

const REFUSAL: &str = "this change would lose fields that only another release knows, as when it \
    edits an element of an array. Collect them with `#[serde(flatten)]` in the element's type, or \
    drop them with `Json::into_known`";

type Fields = BTreeMap<String, Box<RawValue>>;

fn fields(text: &str) -> Option<Fields> {
    from_str(text).ok()
}

fn items(text: &str) -> Option<Vec<Box<RawValue>>> {
    from_str(text).ok()
}

fn raw(text: String) -> Option<Box<RawValue>> {
    RawValue::from_string(text).ok()
}

/// Returns `new` with what `read` has beyond `known`, or `None` if that has no place.
fn merge(read: &str, known: &str, new: &str) -> Option<String> {
    if known == new {
        return Some(read.to_owned());
    }
    if let (Some(read), Some(known), Some(new)) = (items(read), items(known), items(new)) {
        return merge_items(&read, &known, new);
    }
    let (Some(read), Some(known), Some(mut all)) = (fields(read), fields(known), fields(new))
    else {
        return Some(new.to_owned());
    };
    for (name, value) in read {
        let kept = match (known.get(&name), all.get(&name)) {
            (None, None) => value,
            (Some(known), Some(new)) => raw(merge(value.get(), known.get(), new.get())?)?,
            _ => continue,
        };
        all.insert(name, kept);
    }
    to_string(&all).ok()
}

/// Merges arrays. Their elements have no identity, so only the unchanged ones can be recognized.
fn merge_items(
    read: &[Box<RawValue>],
    known: &[Box<RawValue>],
    mut new: Vec<Box<RawValue>>,
) -> Option<String> {
    // The occurrences of each known element, from the last to the first.
    let mut old = BTreeMap::<_, Vec<_>>::new();
    for (read, known) in read.iter().zip(known).rev() {
        let occurrences = old.entry(canonical(known.get())).or_default();
        occurrences.push((read.get(), known.get()));
    }
    let mut has_added = false;
    for item in &mut new {
        match old.get_mut(&canonical(item.get())).and_then(Vec::pop) {
            Some((read, known)) if has_more(read, known, Null::Counts) => {
                *item = raw(merge(read, known, item.get())?)?;
            }
            Some(_) => {}
            None => has_added = true,
        }
    }
    // An element that is gone may be one of the added ones, after an edit.
    let mut gone = old.values().flatten();
    if has_added && gone.any(|(read, known)| has_more(read, known, Null::IsAbsent)) {
        return None;
    }
    to_string(&new).ok()
}

/// Returns `read` with the names of `known` in place of their aliases, which look like unknown fields.
///
/// The type refuses a field beside its alias. `is_valid` says whether it accepts the whole value with
/// a text in place of `known`.
fn unalias(read: &str, known: &str, is_valid: &dyn Fn(&str) -> bool) -> Option<String> {
    if let (Some(mut read), Some(known)) = (items(read), items(known)) {
        for (index, (item, known_item)) in read.iter_mut().zip(&known).enumerate() {
            let is_valid = |text: &str| {
                let mut all = Vec::from_iter(known.iter().map(|it| it.get()));
                all[index] = text;
                is_valid(&format!("[{}]", all.join(",")))
            };
            *item = raw(unalias(item.get(), known_item.get(), &is_valid)?)?;
        }
        return to_string(&read).ok();
    }
    let (Some(read), Some(known)) = (fields(read), fields(known)) else {
        return Some(read.to_owned());
    };
    let is_valid_with = |name: &str, text: &str, without: Option<&String>| {
        let mut all = known.clone();
        all.retain(|name, _| Some(name) != without);
        all.extend(raw(text.to_owned()).map(|value| (name.to_owned(), value)));
        to_string(&all).is_ok_and(|all| is_valid(&all))
    };
    let mut renamed = Fields::new();
    for (name, value) in &read {
        let is_replaced = |other: &&String| {
            !read.contains_key(*other)
                && !known.contains_key(name)
                && !is_valid_with(name, value.get(), None)
                && is_valid_with(name, value.get(), Some(other))
        };
        let name = known.keys().find(is_replaced).unwrap_or(name);
        let is_valid = |text: &str| is_valid_with(name, text, None);
        let value = match known.get(name) {
            Some(known) => raw(unalias(value.get(), known.get(), &is_valid)?)?,
            None => value.clone(),
        };
        renamed.insert(name.clone(), value);
    }
    to_string(&renamed).ok()
}

/// How to treat an unknown field that is `null`. It is kept where possible, but no reason to refuse a
/// write, because it is usually an `Option` that this release skips.
#[derive(Clone, Copy, PartialEq)]
enum Null {
    Counts,
    IsAbsent,
}

/// Returns `true` if `read` has a field that `known` lacks.
fn has_more(read: &str, known: &str, null: Null) -> bool {
    fn exceeds(read: &Value, known: Option<&Value>, null: Null) -> bool {
        match (read, known) {
            (read, None) => !read.is_null() || null == Null::Counts,
            (Value::Object(read), Some(Value::Object(known))) => {
                let mut fields = read.iter();
                fields.any(|(name, read)| exceeds(read, known.get(name), null))
            }
            (Value::Array(read), Some(Value::Array(known))) => {
                let mut both = read.iter().zip(known);
                both.any(|(read, known)| exceeds(read, Some(known), null))
            }
            _ => false,
        }
    }
    read != known
        && match (from_str(read), from_str(known)) {
            (Ok(read), Ok(known)) => exceeds(&read, Some(&known), null),
            _ => true,
        }
}

/// Returns `text` with sorted objects and arrays, because hash maps and sets write theirs in varying
/// order.
fn canonical(text: &str) -> String {
    let sorted = |value: &RawValue| canonical(value.get());
    if let Some(items) = items(text) {
        let mut items = Vec::from_iter(items.iter().map(|it| sorted(it)));
        items.sort_unstable();
        format!("[{}]", items.join(","))
    } else if let Some(fields) = fields(text) {
        let fields = fields
            .iter()
            .map(|(name, it)| format!("{name:?}:{}", sorted(it)));
        format!("{{{}}}", Vec::from_iter(fields).join(","))
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use std::collections::{HashMap, HashSet};

    use serde::Deserialize;
    use serde_json::{Map, json};

    use super::*;
    use crate::{Causal, Json, MvRegister, ReplicaId};

    #[derive(Serialize, Deserialize)]
    struct Owner {
        name: String,
    }

    #[derive(Serialize, Deserialize)]
    struct Order {
        lines: Vec<Owner>,
    }

    fn bob() -> Owner {
        Owner { name: "Bob".into() }
    }

    /// Reads the `stored` text as a `T`, changes it, and returns the text that is written.
    fn changed<T: Serialize + DeserializeOwned + 'static>(
        stored: &str,
        change: impl FnOnce(&mut Json<T>),
    ) -> core::result::Result<String, String> {
        let mut raw = Causal::<MvRegister<String>>::new(ReplicaId::new(1, 1));
        raw.update(|it| it.set(stored)).unwrap();
        let id = ReplicaId::new(2, 1);
        let mut typed = Causal::<MvRegister<Json<T>>>::load(&raw.save(), id).unwrap();
        let mut value = typed.view().values().unwrap().remove(0);
        change(&mut value);
        let written = typed.update(|it| it.set(&value));
        written.map_err(|error| error.to_string())?;
        raw.merge_encoded(&typed.save()).unwrap();
        Ok(raw.view().values().unwrap().remove(0))
    }

    #[track_caller]
    fn check<T: Serialize + DeserializeOwned + 'static>(
        stored: Value,
        change: impl FnOnce(&mut Json<T>),
        expected: Value,
    ) {
        let written = changed(&stored.to_string(), change).unwrap();
        assert_eq!(from_str::<Value>(&written).unwrap(), expected);
    }

    #[test]
    fn unknown_fields_stay_with_the_value_that_was_read() {
        let ann = || json!({"name": "An", "phone": null, "home": {"town": "Leeds"}});
        let edited = json!({"name": "Ann", "phone": null, "home": {"town": "Leeds"}});
        check::<Owner>(ann(), |it| it.name.push('n'), edited);
        check::<Owner>(ann(), |_| {}, ann());
        check::<Owner>(ann(), |it| *it = Json(bob()), json!({"name": "Bob"}));
        let drop_unknown = |it: &mut Json<Owner>| {
            *it = Json(core::mem::replace(it, Json(bob())).into_known());
        };
        check(ann(), drop_unknown, json!({"name": "An"}));

        let nested = json!({"a": {"name": "A", "x": 1}, "b": {"name": "B", "x": 2}});
        let change = |it: &mut Json<BTreeMap<String, Owner>>| {
            it.remove("a");
            it.entry("b".into()).and_modify(|b| b.name.push('o'));
        };
        check(nested, change, json!({"b": {"name": "Bo", "x": 2}}));
    }

    #[test]
    fn unknown_numbers_are_not_rounded() {
        let stored = r#"{"id":340282366920938463463374607431768211455,"name":"a"}"#;
        let written = changed::<Owner>(stored, |it| it.name.push('b'));
        assert_eq!(written, Ok(stored.replace(r#""a""#, r#""ab""#)));
    }

    #[test]
    fn only_unchanged_elements_can_keep_their_unknown_fields() {
        let (a, b) = (
            json!({"name": "a", "vat": 7}),
            json!({"name": "b", "vat": 8}),
        );
        let order = || json!({"lines": [a, b]});
        let added = json!({"lines": [{"name": "Bob"}, a, b]});
        check::<Order>(order(), |it| it.lines.insert(0, bob()), added);
        check::<Order>(order(), |it| it.lines.reverse(), json!({"lines": [b, a]}));
        check::<Order>(order(), |it| _ = it.lines.remove(0), json!({"lines": [b]}));
        let edit = |it: &mut Json<Order>| it.lines[0].name.push('b');
        let refusal = changed(&order().to_string(), edit).unwrap_err();
        assert!(refusal.contains("would lose fields"), "{refusal}");

        let without = |name| json!({"lines": [{"name": name}], "x": 1});
        check(without("a"), edit, without("ab"));
    }

    #[test]
    fn fields_that_the_type_controls_are_not_unknown() {
        #[derive(Serialize, Deserialize)]
        struct Note {
            #[serde(alias = "cents")]
            amount: i64,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            memo: Option<String>,
        }
        #[derive(Serialize, Deserialize)]
        struct Flat {
            #[serde(flatten)]
            all: Map<String, Value>,
        }
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Pay {
            Card { last4: u16 },
            Cash { till: u8 },
        }
        let note = json!({"cents": 1, "memo": "m", "x": 1});
        let change = |it: &mut Json<Note>| (it.amount, it.memo) = (2, None);
        check(note, change, json!({"amount": 2, "x": 1}));
        let notes = json!([{"cents": 1}, {"amount": 5, "memo": null}]);
        let change = |it: &mut Json<Vec<Note>>| it.iter_mut().for_each(|it| it.amount += 1);
        check(notes, change, json!([{"amount": 2}, {"amount": 6}]));

        #[derive(Serialize, Deserialize)]
        struct Shop {
            open: Option<bool>,
            #[serde(alias = "boss")]
            owner: Owner,
        }
        let shop = json!({"boss": {"name": "Ann", "x": 1}, "y": null});
        let expected = json!({"open": true, "owner": {"name": "Ann", "x": 1}, "y": null});
        check::<Shop>(shop, |it| it.open = Some(true), expected);
        let user = json!({"password": "p", "x": 1});
        check::<Flat>(user, |it| _ = it.all.remove("password"), json!({"x": 1}));
        let card = json!({"type": "Card", "last4": 1, "token": "t"});
        let cash = json!({"type": "Cash", "till": 1});
        check(card, |it| *it = Json(Pay::Cash { till: 1 }), cash);
    }

    #[test]
    fn the_order_of_a_hash_set_does_not_matter() {
        #[derive(Serialize, Deserialize)]
        struct Tagged {
            tags: HashSet<u32>,
        }
        let stored = json!({"tags": Vec::from_iter(0..50), "x": 1}).to_string();
        let new = Tagged {
            tags: (1..51).collect(),
        };
        let written = keep::<Tagged>(&stored, to_string(&new).unwrap()).unwrap();
        let expected = json!({"tags": Vec::from_iter(1..51), "x": 1});
        assert_eq!(canonical(&written), canonical(&expected.to_string()));

        #[derive(Serialize, Deserialize)]
        struct Line {
            stock: HashMap<u32, u32>,
            steps: Vec<u32>,
        }
        let stock = BTreeMap::from_iter((0..50).map(|n| (n, n)));
        let lines = |steps| json!([{"stock": stock, "steps": steps, "x": 1}]);
        check::<Vec<Line>>(lines([1, 2]), |it| it[0].steps.reverse(), lines([2, 1]));
    }
}
