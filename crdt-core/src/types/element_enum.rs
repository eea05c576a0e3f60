//! Enums as set elements and map keys.

use core::fmt;
use core::hash::{Hash, Hasher};
use core::marker::PhantomData;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

/// Defines an enum without fields that implements [`Element`](crate::Element).
///
/// The type name is followed by its shape name, and each variant by a number from 0 to 255. A
/// variant is stored as its number, and sorts by it. Neither the shape name nor the numbers may
/// change once data has been stored, but variants can be renamed and reordered.
///
/// The enum implements `Clone`, `Copy`, `Debug`, `PartialEq`, `Eq`, `PartialOrd`, `Ord` and `Hash`. To
/// attach data to a variant, use a tuple such as `(Role, String)` as the element.
///
/// Later versions can add variants, so the enum gets one more, `Unrecognized`, which holds a
/// [`Variant`] that this version does not know. It can be counted, compared and
/// used as an element or key like the others. `number()` returns the number of any variant.
///
/// # Example
///
/// ```
/// use crdt_core::{Causal, OrSet, ReplicaId, element_enum};
///
/// element_enum! {
///     /// What a user may do.
///     pub enum Role: "role" {
///         Reader = 0,
///         Writer = 1,
///     }
/// }
///
/// let mut roles = Causal::<OrSet<Role>>::new(ReplicaId::new(1, 1));
/// roles.update(|set| (set.insert(&Role::Writer), set.insert(&Role::Reader)))?;
/// assert!(roles.view().iter().eq([Role::Reader, Role::Writer]));
///
/// let may_write = |role| match role {
///     Role::Writer => true,
///     Role::Reader | Role::Unrecognized(_) => false,
/// };
/// assert!(roles.view().iter().any(may_write));
/// # Ok::<(), crdt_core::EditError>(())
/// ```
///
/// Two variants cannot have the same number:
///
/// ```compile_fail,E0081
/// crdt_core::element_enum! {
///     enum Role: "role" {
///         Reader = 0,
///         Writer = 0,
///     }
/// }
/// ```
#[macro_export]
macro_rules! element_enum {
    (
        $(#[$about:meta])*
        $vis:vis enum $type:ident: $shape:literal {
            $($(#[$about_variant:meta])* $variant:ident = $number:literal),+ $(,)?
        }
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        $vis enum $type {
            $($(#[$about_variant])* $variant,)+
            /// A variant that only another version knows.
            Unrecognized($crate::Variant<$type>),
        }

        const _: () = {
            $crate::RecordView::check_name($shape);
            // The compiler refuses a number that is used twice.
            #[allow(dead_code, reason = "this only checks the numbers")]
            #[repr(u8)]
            enum Numbers {
                $($variant = $number,)+
            }
        };

        impl $type {
            /// Returns the number under which this variant is stored.
            $vis const fn number(self) -> u8 {
                match self {
                    $(Self::$variant => $number,)+
                    Self::Unrecognized(variant) => variant.number(),
                }
            }
        }

        /// Compares the numbers.
        impl ::core::cmp::Ord for $type {
            fn cmp(&self, other: &Self) -> ::core::cmp::Ordering {
                ::core::cmp::Ord::cmp(&self.number(), &other.number())
            }
        }

        impl ::core::cmp::PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> ::core::option::Option<::core::cmp::Ordering> {
                ::core::option::Option::Some(::core::cmp::Ord::cmp(self, other))
            }
        }

        impl $crate::Element for $type {
            fn shape(out: &mut $crate::__String) {
                out.push_str(concat!("enum<", $shape, ">"));
            }

            fn encode(&self, out: &mut $crate::__Vec<u8>) {
                out.push(self.number());
            }

            fn decode(bytes: &[u8]) -> ::core::option::Option<Self> {
                ::core::option::Option::Some(match *bytes {
                    $([$number] => Self::$variant,)+
                    [number] => Self::Unrecognized($crate::Variant::__new(number)),
                    _ => return ::core::option::Option::None,
                })
            }

            fn encode_part(&self, out: &mut $crate::__Vec<u8>) {
                <Self as $crate::Element>::encode(self, out);
            }

            fn decode_part(bytes: &mut &[u8]) -> ::core::option::Option<Self> {
                let (number, rest) = bytes.split_at_checked(1)?;
                *bytes = rest;
                <Self as $crate::Element>::decode(number)
            }
        }
    };
}

/// A variant of the [`element_enum!`] `E` that only another version knows. Its number is never that
/// of a known one.
///
/// If `E` derives `Serialize`, human-readable formats show this as its number. It can't be part of a
/// payload, because a version that knows the variant would not read it back. Store `number()` there.
pub struct Variant<E>(u8, PhantomData<fn() -> E>);

impl<E> Variant<E> {
    #[doc(hidden)]
    pub const fn __new(number: u8) -> Self {
        Self(number, PhantomData)
    }

    /// Returns the number under which this variant is stored.
    pub const fn number(self) -> u8 {
        self.0
    }
}

impl<E> Clone for Variant<E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> Copy for Variant<E> {}

impl<E> PartialEq for Variant<E> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<E> Eq for Variant<E> {}

impl<E> Hash for Variant<E> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl<E> fmt::Debug for Variant<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<E> Serialize for Variant<E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.serialize_u8(self.0),
            false => Err(ser::Error::custom(NOT_STORABLE)),
        }
    }
}

/// Always fails, which also keeps such a variant out of payloads.
impl<'de, E> Deserialize<'de> for Variant<E> {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(de::Error::custom(NOT_STORABLE))
    }
}

const NOT_STORABLE: &str = "an unrecognized variant can only be stored as its `number()`";
