//! A serializer that finds the non-finite floats in a `Json` payload, and writes nothing.

use core::cell::RefCell;
use core::fmt;

use serde::Serialize;
use serde::de::value::Error;
use serde::ser::{
    SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use crate::nesting::omissions::{NonFinite, Omission, Omissions};

/// Visits a value as a human-readable format would. Its error keeps the message.
#[derive(Clone, Copy)]
pub(super) struct Inspector<'a> {
    found: &'a RefCell<Omissions>,
    field: Option<&'static str>,
}

impl<'a> Inspector<'a> {
    pub(super) fn new(found: &'a RefCell<Omissions>) -> Self {
        Self { found, field: None }
    }
}

/// Implements methods that have nothing to inspect, and return `$result`.
macro_rules! ignore {
    ($output:ty, $result:expr; $($write:ident($($type:ty),*))*) => {$(
        fn $write(self, $(_: $type),*) -> Result<$output, Error> {
            Ok($result(self))
        }
    )*};
}

impl Serializer for Inspector<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    ignore! {
        (), |_| ();
        serialize_bool(bool) serialize_i8(i8) serialize_i16(i16) serialize_i32(i32)
        serialize_i64(i64) serialize_i128(i128) serialize_u8(u8) serialize_u16(u16)
        serialize_u32(u32) serialize_u64(u64) serialize_u128(u128) serialize_char(char)
        serialize_str(&str) serialize_bytes(&[u8]) serialize_none() serialize_unit()
        serialize_unit_struct(&'static str) serialize_unit_variant(&'static str, u32, &'static str)
    }

    ignore! {
        Self, core::convert::identity;
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_map(Option<usize>)
        serialize_tuple_struct(&'static str, usize) serialize_struct(&'static str, usize)
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    }

    fn serialize_f32(self, float: f32) -> Result<(), Error> {
        self.serialize_f64(float.into())
    }

    fn serialize_f64(self, float: f64) -> Result<(), Error> {
        if let Some(float) = NonFinite::of(float, self.field) {
            self.found.borrow_mut().add(Omission::Float(float));
        }
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> Result<(), Error> {
        Ok(())
    }
}

/// Implements the traits for compound values whose parts have no names.
macro_rules! parts {
    ($($trait:ident: $($write:ident)+,)*) => {$(
        impl $trait for Inspector<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                value.serialize(*self)
            })+

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq: serialize_element,
    SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field,
    SerializeMap: serialize_key serialize_value,
}

/// Implements the traits for structs with named fields.
macro_rules! fields {
    ($($trait:ident)*) => {$(
        impl $trait for Inspector<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), Error> {
                value.serialize(Self { field: Some(key), ..*self })
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

fields! { SerializeStruct SerializeStructVariant }
