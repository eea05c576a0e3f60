//! A serializer adapter that enforces the nesting limit.

use alloc::string::ToString;
use core::fmt;

use serde::Serialize;
use serde::ser::{
    Error, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use crate::nesting::inspect::Inspector;
use crate::nesting::{JSON_TEXT, Level, Levels, Omission};

/// Wraps a serializer, or a value to be serialized, to track the nesting depth.
pub(crate) struct DepthLimitedWriter<'l, T>(pub(crate) T, pub(crate) &'l Levels);

/// A compound value that is being serialized. Holds its nesting level until it is finished.
pub(crate) struct Open<'l, T> {
    inner: T,
    levels: &'l Levels,
    _level: Level<'l>,
}

fn enter<E: Error>(levels: &Levels) -> Result<Level<'_>, E> {
    levels.enter().ok_or_else(|| E::custom("nested too deeply"))
}

impl<T: Serialize + ?Sized> Serialize for DepthLimitedWriter<'_, &T> {
    #[inline]
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(DepthLimitedWriter(inner, self.1))
    }
}

/// Forwards the methods for scalar values, which do not count as a level.
macro_rules! plain {
    ($($write:ident($($arg:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $write(self, $($arg: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$write($($arg),*)
        }
    )*};
}

/// Forwards the methods that start a compound value, each of which counts as one level.
macro_rules! open {
    ($($write:ident($($arg:ident: $type:ty),*) -> $open:ident)*) => {$(
        fn $write(self, $($arg: $type),*) -> Result<Self::$open, S::Error> {
            let Self(inner, levels) = self;
            let level = enter(levels)?;
            Ok(Open { inner: inner.$write($($arg),*)?, levels, _level: level })
        }
    )*};
}

impl<'l, S: Serializer> Serializer for DepthLimitedWriter<'l, S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Open<'l, S::SerializeSeq>;
    type SerializeTuple = Open<'l, S::SerializeTuple>;
    type SerializeTupleStruct = Open<'l, S::SerializeTupleStruct>;
    type SerializeTupleVariant = Open<'l, S::SerializeTupleVariant>;
    type SerializeMap = Open<'l, S::SerializeMap>;
    type SerializeStruct = Open<'l, S::SerializeStruct>;
    type SerializeStructVariant = Open<'l, S::SerializeStructVariant>;

    plain! {
        serialize_bool(v: bool) serialize_i8(v: i8) serialize_i16(v: i16) serialize_i32(v: i32) serialize_i64(v: i64)
        serialize_i128(v: i128) serialize_u8(v: u8) serialize_u16(v: u16) serialize_u32(v: u32) serialize_u64(v: u64)
        serialize_u128(v: u128) serialize_f32(v: f32) serialize_f64(v: f64) serialize_char(v: char)
        serialize_str(v: &str) serialize_bytes(v: &[u8]) serialize_unit() serialize_unit_struct(name: &'static str)
    }

    open! {
        serialize_seq(len: Option<usize>) -> SerializeSeq
        serialize_tuple(len: usize) -> SerializeTuple
        serialize_tuple_struct(name: &'static str, len: usize) -> SerializeTupleStruct
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, len: usize) -> SerializeTupleVariant
        serialize_map(len: Option<usize>) -> SerializeMap
        serialize_struct(name: &'static str, len: usize) -> SerializeStruct
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, len: usize) -> SerializeStructVariant
    }

    // `None` and unit variants are empty, but count as a level because they do when deserializing.
    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        let _level = enter(self.1)?;
        self.0.serialize_none()
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<S::Ok, S::Error> {
        let _level = enter(self.1)?;
        self.0.serialize_unit_variant(name, index, variant)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let _level = enter(self.1)?;
        self.0.serialize_some(&DepthLimitedWriter(value, self.1))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        if name == JSON_TEXT {
            if let Err(error) = value.serialize(Inspector::new(&self.1.omitted)) {
                self.1.json_error.set(Some(error.to_string()));
                return Err(S::Error::custom(error));
            }
            return value.serialize(self.0);
        }
        let _level = enter(self.1)?;
        let value = DepthLimitedWriter(value, self.1);
        self.0.serialize_newtype_struct(name, &value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let _level = enter(self.1)?;
        let value = DepthLimitedWriter(value, self.1);
        self.0
            .serialize_newtype_variant(name, index, variant, &value)
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.collect_str(value)
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

/// Implements the traits for sequences and tuples, which take one call per item.
macro_rules! list {
    ($($trait:ident::$write:ident)*) => {$(
        impl<S: $trait> $trait for Open<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            #[inline]
            fn $write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), S::Error> {
                self.inner.$write(&DepthLimitedWriter(value, self.levels))
            }

            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

list! {
    SerializeSeq::serialize_element
    SerializeTuple::serialize_element
    SerializeTupleStruct::serialize_field
    SerializeTupleVariant::serialize_field
}

/// Implements the traits for structs with named fields.
macro_rules! fields {
    ($($trait:ident)*) => {$(
        impl<S: $trait> $trait for Open<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), S::Error> {
                self.inner.serialize_field(key, &DepthLimitedWriter(value, self.levels))
            }

            fn skip_field(&mut self, key: &'static str) -> Result<(), S::Error> {
                self.levels.omitted.borrow_mut().add(Omission::Field(key));
                self.inner.skip_field(key)
            }

            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

fields! { SerializeStruct SerializeStructVariant }

impl<S: SerializeMap> SerializeMap for Open<'_, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), S::Error> {
        self.inner
            .serialize_key(&DepthLimitedWriter(key, self.levels))
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), S::Error> {
        self.inner
            .serialize_value(&DepthLimitedWriter(value, self.levels))
    }

    fn end(self) -> Result<S::Ok, S::Error> {
        self.inner.end()
    }
}
