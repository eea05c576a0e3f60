//! Enums as set elements and map keys.

/// Defines an enum without fields that implements [`Element`](crate::Element).
///
/// The type name is followed by its shape name, and each variant by a number from 0 to 255. A
/// variant is stored as its number, and sorts by it. Neither the shape name nor the numbers may
/// change once data has been stored, but variants can be renamed and reordered.
///
/// The enum derives `Clone`, `Copy`, `Debug`, `PartialEq`, `Eq`, `PartialOrd`, `Ord` and `Hash`. To
/// attach data to a variant, use a tuple such as `(Role, String)` as the element.
///
/// Later versions can add variants. A replica that does not know a variant still stores and
/// replicates it, and counts it in `len`, but skips it when iterating. A max or min register that
/// holds it [reads as empty](crate::MaxRegister#unknown-enum-variants).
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
        // The derived order is that of the numbers, so it matches the order of the encodings.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        $vis enum $type {
            $($(#[$about_variant])* $variant = $number,)+
        }

        const _: () = $crate::RecordView::check_name($shape);

        impl $crate::Element for $type {
            fn shape(out: &mut $crate::ShapeText) {
                out.push_str(concat!("enum<", $shape, ">"));
            }

            fn encode(&self, out: &mut $crate::__Vec<u8>) {
                out.push(*self as u8);
            }

            fn decode(bytes: &[u8]) -> ::core::option::Option<Self> {
                match bytes {
                    $([$number] => ::core::option::Option::Some(Self::$variant),)+
                    _ => ::core::option::Option::None,
                }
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
