//! Raw access to a store with byte-string keys, for protocol servers such as the Redis server.
//!
//! ```
//! # use dd_extension::types::LwwRegister;
//! # use dd_extension::{Store, by_bytes::Writing, UpdateError};
//! fn set(store: &Store, key: &[u8], value: &[u8]) -> Result<(), UpdateError> {
//!     let write = |w: Writing<'_, '_>| {
//!         w.transaction.edit::<LwwRegister<Vec<u8>>>(key).set(value);
//!         Ok(())
//!     };
//!     store.by_bytes().write(Default::default(), write, |_| {})
//! }
//!
//! fn get(store: &Store, key: &[u8]) -> Option<Vec<u8>> {
//!     let (view, now) = (store.by_bytes().view(), dd_extension::by_bytes::wall());
//!     view.values(now).view::<LwwRegister<Vec<u8>>>(key).get().ok()?
//! }
//! ```

#[cfg(any(feature = "redis", feature = "status-page"))]
#[doc(inline)]
pub use dd_listen::{
    AcceptedSecret, BoundPort, Listeners, RESERVED_FILES, Secrets, is_reserved, listen,
};
#[doc(inline)]
pub use dd_store::by_bytes::*;

/// Deprecated alias of [`AcceptedSecret`].
#[cfg(any(feature = "redis", feature = "status-page"))]
#[deprecated(note = "now `AcceptedSecret`")]
#[doc(hidden)]
pub type Pass = AcceptedSecret;
