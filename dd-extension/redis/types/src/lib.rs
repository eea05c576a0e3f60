//! The CRDT types behind Redis keys, and their conversion to the values that clients see.
//!
//! Rust code can read and write the same keys with [`RedisString`], [`RedisSet`], [`RedisHash`],
//! [`RedisSortedSet`], [`RedisList`] and [`RedisStream`], without running a server.
//!
//! Use them through `dd_extension::redis`. This crate has no stable API of its own.

pub mod bits;
pub mod extended;
pub mod hyper_log_log;
pub mod limits;
pub mod number;
pub mod stream;

use std::borrow::Cow;
use std::fmt;
use std::sync::LazyLock;

use crdt_core::kernel::{Cursor, NodeRef, codec};
use crdt_core::{
    CountedRegister, CountedRegisterEdit, CountedRegisterView, Crdt, List, ListView, OrMap, OrSet,
    Payload, PayloadError, Shape, WrittenFrom,
};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bits::RedisBits;
use crate::extended::Extended;
use crate::hyper_log_log::RedisHyperLogLog;
use crate::number::{ONE, as_float, billionths, decimal_text, float_in_billionths};
pub use crate::stream::RedisStream;

/// A Redis string.
///
/// `SET` writes the register. `INCR` and related commands add to a counter in billionths, so that
/// decimals add up exactly. Clients read the register's value, plus the counter if it is not zero.
/// A value that is valid UTF-8 can also be read as a `CountedRegister<String>`.
pub type RedisString = CountedRegister<Vec<u8>>;
/// A Redis set.
pub type RedisSet = OrSet<Vec<u8>>;
/// A Redis hash, in which each field is a [`RedisString`].
pub type RedisHash = OrMap<Vec<u8>, RedisString>;
/// A Redis sorted set, which maps members to scores. `ZINCRBY` adds to a score in billionths.
pub type RedisSortedSet = OrMap<Vec<u8>, RedisScore>;

/// A Redis list.
pub type RedisList = List<Vec<u8>>;

/// The score of a sorted set member. It is a `CountedRegister<f64>` with its own shape name, which
/// distinguishes sorted sets from hashes.
#[derive(Debug)]
pub struct RedisScore;

impl Crdt for RedisScore {
    type View<'a> = CountedRegisterView<'a, f64>;
    type Edit<'a> = CountedRegisterEdit<'a, f64>;

    fn shape(out: &mut String) {
        out.push_str("redis_score");
    }

    fn view(node: Option<NodeRef<'_>>) -> Self::View<'_> {
        CountedRegister::view(node)
    }

    fn edit(cursor: Cursor<'_>) -> Self::Edit<'_> {
        CountedRegister::edit(cursor)
    }
}

/// A byte string with the same encoding as `Vec<u8>`, which serde processes in one piece instead of
/// byte by byte.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Blob(pub Vec<u8>);

impl Payload for Blob {}

/// A [`RedisString`] that uses [`Blob`] for its value.
pub type Text = CountedRegister<Blob>;
/// A [`RedisHash`] that uses [`Blob`] for its values.
pub type Hash = OrMap<Vec<u8>, Text>;
/// A [`RedisList`] that uses [`Blob`] for its elements.
pub type Items = List<Blob>;
/// A read-only view of [`Items`].
pub type ItemsView<'a> = ListView<'a, Blob>;
/// A read-only view of a [`Text`].
pub type TextView<'a> = CountedRegisterView<'a, Blob>;
/// A read-only view of a [`RedisScore`].
pub type ScoreView<'a> = CountedRegisterView<'a, f64>;

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl WrittenFrom<[u8]> for Blob {
    fn write_from<S: Serializer>(form: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(form)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Whole;

        impl Visitor<'_> for Whole {
            type Value = Blob;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(bytes.to_vec()))
            }

            fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Blob, E> {
                Ok(Blob(bytes))
            }
        }

        deserializer.deserialize_bytes(Whole)
    }
}

/// A CRDT type that backs a Redis data type.
pub trait Kind: Crdt {
    /// The type name that `TYPE` reports.
    const NAME: &'static str;

    /// Returns the type's shape, which is computed only once.
    fn own_shape() -> &'static Shape;
}

macro_rules! kinds {
    ($($type:ty => $name:literal;)*) => {
        $(impl Kind for $type {
            const NAME: &'static str = $name;

            fn own_shape() -> &'static Shape {
                static SHAPE: LazyLock<Shape> = LazyLock::new(Shape::of::<$type>);
                &SHAPE
            }
        })*

        /// Returns the Redis type name for `shape`, or the shape itself if it is not a Redis type.
        pub fn name_of(shape: &[u8]) -> String {
            $(if shape == <$type>::own_shape().name().as_bytes() {
                return $name.to_owned();
            })*
            String::from_utf8_lossy(shape).into_owned()
        }
    };
}

kinds! {
    Text => "string";
    RedisSet => "set";
    Hash => "hash";
    RedisSortedSet => "zset";
    Items => "list";
    RedisStream => "stream";
    RedisBits => "string";
    RedisHyperLogLog => "string";
}

/// Returns a string as clients see it: the register's value plus any increments. The bytes are
/// copied only if there are increments.
pub fn bytes_of<'a>(view: &TextView<'a>) -> Result<Cow<'a, [u8]>, PayloadError> {
    let added = view.added();
    let Some(encoded) = view.register().encoded() else {
        // Call `get` only for its error, in case the payload is not a string. If it succeeds, the
        // value consists of increments alone.
        view.get()?;
        return Ok(decimal_text(added).into_bytes().into());
    };
    // Postcard and our codec both use a length prefix, so we can borrow the bytes directly.
    let mut reader = codec::Reader::new(encoded);
    let value = match reader.bytes().ok().filter(|_| reader.remaining() == 0) {
        Some(value) => Cow::Borrowed(value),
        None => Cow::Owned(view.get()?.unwrap_or_default().0),
    };
    if added == 0 {
        return Ok(value);
    }
    // If a non-numeric value was set concurrently with an increment, the increment is ignored.
    let number = billionths(&value);
    let sum = number.map(|number| decimal_text(number + added));
    let large = || {
        let added = Extended::parse(decimal_text(added).as_bytes())?;
        Some(Extended::parse(&value)?.plus(&added).to_string())
    };
    let sum = sum.or_else(large);
    Ok(sum.map_or(value, |sum| sum.into_bytes().into()))
}

/// Like [`bytes_of`], but returns an owned copy.
pub fn text(view: &TextView<'_>) -> Result<Vec<u8>, PayloadError> {
    bytes_of(view).map(Cow::into_owned)
}

/// Formats a string or a score for display, as clients see it. Returns `None` if `node` is neither.
pub fn shown(shape: &str, node: NodeRef<'_>) -> Option<Vec<u8>> {
    match shape == "redis_score" {
        true => Some(
            score(&RedisScore::view(Some(node)))
                .ok()?
                .to_string()
                .into_bytes(),
        ),
        false => text(&Text::view(Some(node))).ok(),
    }
}

/// Returns a score as clients see it: the register's value plus any increments.
pub fn score(view: &ScoreView<'_>) -> Result<f64, PayloadError> {
    let (value, added) = (view.get()?.unwrap_or(0.0), view.added());
    if added % ONE != 0
        && let Some(value) = float_in_billionths(value)
    {
        return Ok(as_float(value + added));
    }
    Ok(value + as_float(added))
}
