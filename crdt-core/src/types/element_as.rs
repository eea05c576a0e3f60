//! An application's own types, such as IDs, as set elements and map keys.

/// Implements [`Element`](crate::Element) for a type by converting it to another element and back.
///
/// The arguments are `Type as Inner`, a function from `&Type` to `Inner`, and one from `Inner` to
/// `Type`. The two types must sort alike, which they do if a wrapper derives [`Ord`].
///
/// The type gets the shape and the encoding of `Inner`. A stored `OrSet<u64>` can therefore be read
/// as an `OrSet<UserId>`.
///
/// # Examples
///
/// ```
/// use crdt_core::{Causal, OrSet, ReplicaId, element_as};
///
/// #[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
/// struct UserId(u64);
/// element_as!(UserId as u64, |id| id.0, UserId);
///
/// let mut online = Causal::<OrSet<UserId>>::new(ReplicaId::new(1, 1));
/// online.update(|set| (set.insert(&UserId(300)), set.insert(&UserId(2))))?;
/// assert!(online.view().iter().eq([UserId(2), UserId(300)]));
/// # Ok::<(), crdt_core::EditError>(())
/// ```
///
/// Only the crate that defines a type can make it an element. So wrap a `Uuid` of the `uuid` crate,
/// and store its bytes:
///
/// ```
/// # mod uuid {
/// #     #[derive(PartialEq, Eq, PartialOrd, Ord)]
/// #     pub struct Uuid([u8; 16]);
/// #     impl Uuid {
/// #         pub fn as_bytes(&self) -> &[u8; 16] { &self.0 }
/// #         pub fn from_bytes(bytes: [u8; 16]) -> Self { Self(bytes) }
/// #     }
/// # }
/// use crdt_core::element_as;
/// use uuid::Uuid;
///
/// #[derive(PartialEq, Eq, PartialOrd, Ord)]
/// struct OrderId(Uuid);
/// element_as!(OrderId as [u8; 16], |id| *id.0.as_bytes(), |it| OrderId(Uuid::from_bytes(it)));
/// ```
#[macro_export]
macro_rules! element_as {
    ($type:ty as $inner:ty, $to_inner:expr, $from_inner:expr $(,)?) => {
        const _: () = {
            const TO_INNER: fn(&$type) -> $inner = $to_inner;
            const FROM_INNER: fn($inner) -> $type = $from_inner;

            impl $crate::Element for $type {
                fn shape(out: &mut $crate::__String) {
                    <$inner as $crate::Element>::shape(out);
                }

                fn encode(&self, out: &mut $crate::__Vec<u8>) {
                    $crate::Element::encode(&TO_INNER(self), out);
                }

                fn decode(bytes: &[u8]) -> ::core::option::Option<Self> {
                    <$inner as $crate::Element>::decode(bytes).map(FROM_INNER)
                }

                fn encode_part(&self, out: &mut $crate::__Vec<u8>) {
                    $crate::Element::encode_part(&TO_INNER(self), out);
                }

                fn decode_part(bytes: &mut &[u8]) -> ::core::option::Option<Self> {
                    <$inner as $crate::Element>::decode_part(bytes).map(FROM_INNER)
                }
            }
        };
    };
}
