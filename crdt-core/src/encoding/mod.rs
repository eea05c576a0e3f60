//! Binary encodings: the basic codec, elements, payloads and path components.

pub mod codec;
pub(crate) mod element;
pub(crate) mod name;
pub(crate) mod nesting;
pub(crate) mod payload;
