//! The in-memory tree that holds a store's live values and tombstones, indexed by path.
//!
//! A path is a sequence of names. Each node of the tree holds the events at its path that are still
//! needed, and its children by name. A node together with its descendants is a *subtree*.
//!
//! A small subtree is *packed*: it is serialized into one byte string, which is part of its parent's
//! block or, above a few hundred bytes, a separate allocation. A large subtree is stored *out of
//! line* and has its own B+tree of children. Every B+tree node carries a summary of its contents,
//! which lets walks skip the irrelevant parts.

pub(super) mod block;
pub(super) mod btree;
pub(super) mod builder;
pub(super) mod children;
pub(super) mod differences;
pub(super) mod edit;
pub(super) mod event;
pub(super) mod finger;
pub(super) mod flat_key;
pub(super) mod hint;
pub(super) mod names;
pub(super) mod node;
pub(super) mod node_buffer;
pub(super) mod node_copy;
pub(super) mod node_map;
pub(super) mod packed;
pub(super) mod packed_tombstone;
pub(super) mod prefetch;
pub(super) mod rewrite;
pub(super) mod separate;
pub(super) mod subtree;
pub(super) mod summary;
pub(super) mod tables;
pub(super) mod walk;
