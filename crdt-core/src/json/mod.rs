//! JSON-encoded payloads, which support adding and removing fields.

mod diagnosis;
mod unknown_fields;

use alloc::boxed::Box;
use alloc::string::String;
use core::cell::Cell;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::marker::PhantomData;
use core::ops::{Deref, DerefMut};

use dd_crdt_causality::holds;
use dd_crdt_encoding::JSON_TEXT;
use dd_crdt_encoding::payload::Payload;
use serde::de::{self, DeserializeOwned, Error as _, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A payload that is stored as JSON, including its field names.
///
/// Use it for any struct in a register, an [`LwwMap`](crate::LwwMap) or a
/// [`List`](crate::List). In `crdt-core`, it requires the `json` feature, which needs `std`.
///
/// Fields can be added, removed and reordered. A new field must be an `Option` or have
/// `#[serde(default)]`. `dd_extension::guide::payloads` has the steps for each kind of change.
///
/// ```
/// use crdt_core::{Causal, Json, LwwRegister, PayloadError, ReplicaId, Timestamp};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct User {
///     name: String,
///     mail: Option<String>, // added in version 2
/// }
///
/// let mut stored = Causal::<LwwRegister<Json<User>>>::new(ReplicaId::new(1, 1));
/// // On a `Store`, one call also keeps another thread's change from coming in between.
/// stored.try_update_at(Timestamp::from_millis(1), |stored| {
///     let mut user = stored.view().get()?.unwrap_or_default();
///     user.name = "Ann".to_owned();
///     stored.set(&user);
///     Ok::<_, PayloadError>(())
/// })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Unknown fields
///
/// A `Json<T>` remembers the text that it was read from, and writes back the fields that `T` does not
/// know, at any depth. So **change the value that you have read,** through the wrapper. `Json(value)`
/// is a new value, which has no unknown fields. Use it to replace one user with another, or with
/// [`into_known`](Self::into_known) to drop a field that you have removed from `T`.
///
/// The elements of an array keep their unknown fields if they are unchanged. A write fails if one with
/// unknown fields is gone while another has appeared, because that may be an edit. To allow that,
/// collect the fields in the element with `#[serde(flatten)]`.
///
/// Comparisons, hashes and `Debug` only cover `T`.
///
/// # Limits
///
/// JSON is larger and slower than the binary encoding. A value written as `T` cannot be read as
/// `Json<T>`. Reading JSON that `T` does not accept fails with
/// [`PayloadError::Json`](crate::PayloadError::Json). So does writing a value that JSON can't
/// hold, such as an infinite float or NaN, or a map whose keys are structs.
///
/// In a human-readable format, such as a view of a record passed to `serde_json`, a `Json<T>`
/// appears exactly like a `T`.
#[derive(Clone, Default)]
pub struct Json<T> {
    value: T,
    /// The stored text from which the value was read.
    read: Option<Box<str>>,
}

/// Wraps a new value, which has no [unknown fields](struct@Json#unknown-fields).
#[expect(non_snake_case, reason = "this is the constructor of the type")]
pub const fn Json<T>(value: T) -> Json<T> {
    Json { value, read: None }
}

impl<T> Json<T> {
    /// Returns the value, and drops the fields that only other releases know.
    pub fn into_known(self) -> T {
        self.value
    }
}

impl<T: Serialize + DeserializeOwned + 'static> Payload for Json<T> {}

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl<T> From<T> for Json<T> {
    fn from(value: T) -> Self {
        Json(value)
    }
}

impl<T: PartialEq> PartialEq for Json<T> {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl<T: Eq> Eq for Json<T> {}

impl<T: PartialOrd> PartialOrd for Json<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.value.partial_cmp(&other.value)
    }
}

impl<T: Ord> Ord for Json<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.value.cmp(&other.value)
    }
}

impl<T: Hash> Hash for Json<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.value.hash(state);
    }
}

impl<T: fmt::Debug> fmt::Debug for Json<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Json").field(&self.value).finish()
    }
}

impl<T: Serialize + DeserializeOwned> Serialize for Json<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() && !IN_STORED_TEXT.get() {
            return self.value.serialize(serializer);
        }
        let text = in_stored_text(|| {
            let text = serde_json::to_string(&self.value)?;
            match self
                .read
                .as_ref()
                .filter(|_| holds!("json-keeps-unknown-fields"))
            {
                Some(read) => unknown_fields::keep::<T>(read, text),
                None => Ok(text),
            }
        });
        // JSON has `null` in place of a non-finite float, so other text needs no inspection.
        let is_plain = text.as_ref().is_ok_and(|text| !text.contains("null"));
        if is_plain || IN_STORED_TEXT.get() {
            return serializer.serialize_str(&text.map_err(S::Error::custom)?);
        }
        serializer.serialize_newtype_struct(JSON_TEXT, &Converted(&self.value, text))
    }
}

/// A value and the result of converting it to JSON. The store's writer inspects the value, as a
/// human-readable format, before it asks for the text.
struct Converted<'a, T>(&'a T, serde_json::Result<String>);

impl<T: Serialize> Serialize for Converted<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = self.1.as_ref().map_err(S::Error::custom)?;
        match serializer.is_human_readable() {
            true => self.0.serialize(serializer),
            false => serializer.serialize_str(text),
        }
    }
}

/// From a human-readable format, this accepts either a `T` or a string that holds a `T` as JSON.
impl<'de, T: DeserializeOwned> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = if IN_STORED_TEXT.get() {
            parse_stored(&String::deserialize(deserializer)?)
        } else if deserializer.is_human_readable() {
            let shown = Value::deserialize(deserializer)?;
            let value = T::deserialize(&shown).map(Json);
            value.or_else(|error| shown.as_str().map_or(Err(error), parse_stored))
        } else {
            deserializer.deserialize_newtype_struct(JSON_TEXT, StoredText(PhantomData))?
        };
        value.map_err(D::Error::custom)
    }
}

/// Parses the stored text of a `Json<T>`. Its own errors become a `PayloadError::Json`.
struct StoredText<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned> Visitor<'de> for StoredText<T> {
    /// An error here means that the text is not JSON at all, so it was written as a binary type.
    type Value = serde_json::Result<Json<T>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string of JSON")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        let parsed = parse_stored(text);
        if parsed.is_err()
            && let Ok(stored) = serde_json::from_str(text)
        {
            return Err(E::custom(in_stored_text(|| {
                diagnosis::explain::<T>(&stored)
            })));
        }
        Ok(parsed)
    }

    /// The store calls this with the text of a value that is about to be written.
    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Self::Value, E> {
        let parsed = parse_stored(text).map_err(|_| match serde_json::from_str(text) {
            Ok(written) => E::custom(in_stored_text(|| diagnosis::explain_write::<T>(&written))),
            Err(error) => E::custom(error),
        });
        parsed.map(Ok)
    }

    /// Binary formats other than that of the store call this.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, text: D) -> Result<Self::Value, D::Error> {
        Ok(parse_stored(&String::deserialize(text)?))
    }
}

std::thread_local! {
    /// Whether this thread is writing or parsing the stored text of a `Json`. A `Json` nested in it
    /// is stored as a string too, although its serializer is human-readable.
    static IN_STORED_TEXT: Cell<bool> = const { Cell::new(false) };
}

fn parse_stored<T: DeserializeOwned>(text: &str) -> serde_json::Result<Json<T>> {
    Ok(Json {
        value: in_stored_text(|| serde_json::from_str(text))?,
        read: Some(text.into()),
    })
}

/// Runs `convert` with [`IN_STORED_TEXT`] set. The previous value is restored even on panic.
fn in_stored_text<R>(convert: impl FnOnce() -> R) -> R {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IN_STORED_TEXT.set(self.0);
        }
    }
    let _restore = Restore(IN_STORED_TEXT.replace(true));
    convert()
}

#[cfg(test)]
mod tests {
    use alloc::borrow::ToOwned;

    use super::*;
    use crate::{Causal, LwwRegister, ReplicaId, Timestamp, check_payload};

    const NOW: Timestamp = Timestamp::from_millis(1);

    #[derive(Serialize, Deserialize)]
    struct Before {
        name: String,
        town: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct After {
        town: String,
        name: String,
        mail: Option<String>,
    }

    #[test]
    fn fields_can_be_reordered_added_and_removed() {
        let (name, town) = ("Ann".to_owned(), "Leeds".to_owned());
        let mut user = Causal::<LwwRegister<Json<Before>>>::new(ReplicaId::new(1, 1));
        let before = Json(Before { name, town });
        user.update_at(NOW, |user| user.set(&before)).unwrap();
        let mut user =
            Causal::<LwwRegister<Json<After>>>::load(&user.encode(), ReplicaId::new(2, 1)).unwrap();
        let mut ann = user.view().get().unwrap().unwrap();
        let Before { name, town } = before.into_known();
        assert_eq!((&ann.name, &ann.town, &ann.mail), (&name, &town, &None));
        ann.mail = Some("ann@example.org".to_owned());
        user.update_at(NOW, |user| user.set(&ann)).unwrap();
        let user = Causal::<LwwRegister<Json<Before>>>::load(&user.encode(), ReplicaId::new(3, 1))
            .unwrap();
        assert_eq!(user.view().get().unwrap().unwrap().name, name);
    }

    #[test]
    fn an_application_can_use_a_binary_format_of_its_own() {
        let bytes = postcard::to_allocvec(&Json([1, 2])).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(Json([1, 2])));
    }

    #[test]
    fn numbers_round_trip() {
        // A less precise parser would return a neighbouring float for these.
        for number in [
            0.1 + 0.2,
            2.638_344_616_030_823e-256,
            f64::MAX,
            f64::MIN_POSITIVE,
        ] {
            assert_eq!(check_payload(&Json(number)), Ok(()), "{number}");
        }
    }
}
