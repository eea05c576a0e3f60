//! Integration tests for the public API of `crdt-core`.

mod api;
mod atomic_groups;
mod cases;
mod clock;
mod context;
mod cow_map;
mod edit;
mod element;
mod exhaustive;
mod field_names;
mod finger;
mod former_names;
mod golden;
mod hostile;
mod large;
mod laws;
mod leaf;
mod list;
mod nesting;
mod reconciliation;
mod seals;
mod situations;
mod support;
mod traps;
