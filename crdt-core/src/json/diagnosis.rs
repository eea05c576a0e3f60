//! Explains why a type does not accept a stored JSON value.
//!
//! The errors of `serde_json` quote values, which must stay out of logs, and don't say which field
//! has the wrong type. After a failure, we therefore decode the value once more, with a deserializer
//! whose error keeps only the path and the names of fields, variants and types.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, Expected, MapAccess, SeqAccess,
    Unexpected, Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::{Value, map};

/// Maximum length in bytes of an unknown field or variant that is named. A longer one may be data.
const MAX_NAME: usize = 32;
/// Replaces the message of a custom `Deserialize`, which may quote the value.
const REJECTED: &str = "the type rejects the value";

pub(super) fn explain<T: DeserializeOwned>(stored: &Value) -> String {
    T::deserialize(Reader(stored)).map_or_else(|error| error.to_string(), |_| REJECTED.to_owned())
}

/// Like [`explain`], but keeps the message of a custom `Deserialize`. The value is the caller's own,
/// and that message is all that says why it can't be written.
pub(super) fn explain_write<T: DeserializeOwned>(written: &Value) -> String {
    let Err(mut rejection) = T::deserialize(Reader(written)) else {
        return REJECTED.to_owned();
    };
    rejection.reason = rejection.custom.take().unwrap_or(rejection.reason);
    rejection.to_string()
}

#[derive(Debug)]
struct Rejection {
    reason: String,
    /// The message that [`REJECTED`] replaces.
    custom: Option<String>,
    /// For example `.orders[_].items[2]`, where `[_]` is an entry of a map.
    path: String,
}

impl Rejection {
    fn new(reason: String) -> Self {
        Self {
            reason,
            custom: None,
            path: String::new(),
        }
    }

    fn unknown(what: &str, name: &str) -> Self {
        let is_name = name.len() <= MAX_NAME
            && name.starts_with(char::is_alphabetic)
            && name
                .chars()
                .all(|c| c.is_alphanumeric() || "_-".contains(c));
        Self::new(match is_name {
            true => format!("unknown {what} `{name}`"),
            false => format!("unknown {what}"),
        })
    }

    fn inside(mut self, step: &str) -> Self {
        self.path.insert_str(0, step);
        self
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.trim_start_matches('.') {
            "" => f.write_str(&self.reason),
            path => write!(f, "{} at `{path}`", self.reason),
        }
    }
}

impl core::error::Error for Rejection {}

impl de::Error for Rejection {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self {
            custom: Some(message.to_string()),
            ..Self::new(REJECTED.to_owned())
        }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = match found {
            Unexpected::Unit => "null",
            Unexpected::Bool(_) => "a boolean",
            Unexpected::Unsigned(_) | Unexpected::Signed(_) => "a number",
            Unexpected::Float(_) => "a float",
            Unexpected::Str(_) => "a string",
            Unexpected::Seq => "an array",
            Unexpected::Map => "an object",
            _ => "another type",
        };
        Self::new(format!("expected {expected}, found {found}"))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = match found {
            Unexpected::Unsigned(_) | Unexpected::Signed(_) => "another number",
            _ => "another value",
        };
        Self::new(format!("expected {expected}, found {found}"))
    }

    fn invalid_length(_: usize, expected: &dyn Expected) -> Self {
        Self::new(format!("expected {expected}, found another length"))
    }

    fn unknown_variant(name: &str, _: &[&str]) -> Self {
        Self::unknown("variant", name)
    }

    fn unknown_field(name: &str, _: &[&str]) -> Self {
        Self::unknown("field", name)
    }

    fn missing_field(name: &str) -> Self {
        Self::new(format!("missing field `{name}`"))
    }

    fn duplicate_field(name: &str) -> Self {
        Self::new(format!("duplicate field `{name}`"))
    }
}

struct Reader<'a>(&'a Value);

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Rejection;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(number), _) => visitor.visit_u64(number),
                (_, Some(number)) => visitor.visit_i64(number),
                _ => visitor.visit_f64(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => visitor.visit_str(text),
            Value::Array(items) => {
                let mut items = Items(items.iter().enumerate());
                let value = visitor.visit_seq(&mut items)?;
                match items.0.next() {
                    Some(_) => Err(Rejection::new("too many elements".to_owned())),
                    None => Ok(value),
                }
            }
            Value::Object(entries) => visitor.visit_map(Entries::new(entries.iter())),
        }
    }

    // A `Value` holds integers beyond 64 bits as floats.
    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        match self.0.as_f64() {
            Some(large) if large >= u64::MAX as f64 => visitor.visit_u128(large as u128),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        match self.0.as_f64() {
            Some(large) if large.abs() >= i64::MAX as f64 => visitor.visit_i128(large as i128),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        match self.0 {
            Value::String(name) => visitor.visit_enum(StrDeserializer::new(name)),
            Value::Object(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries::new(entries.iter())))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map struct identifier ignored_any
    }
}

struct Items<'a>(std::iter::Enumerate<std::slice::Iter<'a, Value>>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Rejection;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Rejection> {
        let Some((index, item)) = self.0.next() else {
            return Ok(None);
        };
        seed.deserialize(Reader(item))
            .map(Some)
            .map_err(|error| error.inside(&format!("[{index}]")))
    }
}

struct Entries<'a> {
    rest: map::Iter<'a>,
    /// The entry whose key was read last.
    current: Option<(KeyReader<'a>, &'a Value)>,
}

impl<'a> Entries<'a> {
    fn new(rest: map::Iter<'a>) -> Self {
        Self {
            rest,
            current: None,
        }
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Rejection;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Rejection> {
        let Some((text, value)) = self.rest.next() else {
            return Ok(None);
        };
        let key = KeyReader {
            text,
            is_name: false,
        };
        seed.deserialize(&mut self.current.insert((key, value)).0)
            .map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Rejection> {
        let Some((key, value)) = self.current.take() else {
            return Err(Rejection::new(REJECTED.to_owned()));
        };
        seed.deserialize(Reader(value))
            .map_err(|error| match key.is_name {
                true => error.inside(&format!(".{}", key.text)),
                false => error.inside("[_]"),
            })
    }
}

struct KeyReader<'a> {
    text: &'a str,
    /// Whether the type has read the key as a field or variant. Any other key is data.
    is_name: bool,
}

/// Implements the methods for keys that JSON puts in quotes, although they are not strings.
macro_rules! unquoted {
    ($($read:ident)*) => {$(
        fn $read<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
            match serde_json::from_str(self.text) {
                Ok(key) => Reader(&key).$read(visitor),
                Err(_) => visitor.visit_str(self.text),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut KeyReader<'_> {
    type Error = Rejection;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        visitor.visit_str(self.text)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        self.is_name = true;
        visitor.visit_str(self.text)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        visitor.visit_enum(StrDeserializer::new(self.text))
    }

    unquoted! {
        deserialize_bool deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    forward_to_deserialize_any! {
        char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct
        ignored_any
    }
}
