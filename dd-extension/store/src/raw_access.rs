//! The methods of `Store` for tools and servers, which do not know the Rust type of a value.

use crdt_core::Shape;
use crdt_core::kernel::Node;
#[cfg(feature = "status-page")]
use dd_render::{TEXT_LIMIT, tree_in_words};

use crate::api::Store;
use crate::api::by_bytes::ByteStore;
use crate::error::StoreError;

/// # Raw access
impl Store {
    /// Returns the shapes of the values at `key`.
    ///
    /// More than one shape means that nodes disagreed about the key's type. No data is lost: each
    /// type reads its own value.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if `key` is invalid, the store is loading or has stopped, or this
    /// is called from inside a store closure.
    pub fn shapes(&self, key: &str) -> Result<Vec<Shape>, StoreError> {
        self.check_key(key.as_bytes())?;
        let key = key.as_bytes();
        self.inner.if_loaded(|| {
            (self.inner).read_values(|values| values.shapes(key).filter_map(Shape::parse).collect())
        })
    }

    /// Returns the untyped tree of the value of `shape` at `key`, in O(1). See
    /// [`kernel`](crdt_core::kernel).
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if `key` is invalid, the store is loading or has stopped, or this
    /// is called from inside a store closure.
    pub fn tree(&self, key: &str, shape: &Shape) -> Result<Option<Node>, StoreError> {
        self.check_key(key.as_bytes())?;
        self.inner
            .if_loaded(|| self.inner.tree(key.as_bytes(), shape))
    }

    /// Formats the value of `shape` at `key` as a human-readable string.
    ///
    /// Works for any type, including types that this program does not know. The result can be long,
    /// but very large values are truncated.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if `key` is invalid, the store is loading or has stopped, or this
    /// is called from inside a store closure.
    #[cfg(feature = "status-page")]
    pub fn in_words(&self, key: &str, shape: &Shape) -> Result<Option<String>, StoreError> {
        let tree = self.tree(key, shape)?;
        Ok(tree.map(|tree| tree_in_words(shape, &tree, TEXT_LIMIT)))
    }

    /// Returns a handle to the raw API, which uses byte-string keys.
    #[doc(alias("raw API"))]
    pub fn by_bytes(&self) -> ByteStore {
        ByteStore(self.clone())
    }
}
