//! Integration tests for the public API of `crdt-core`.

mod api;
mod atomic_groups;
mod cases;
mod clock;
mod collection;
mod compiler_messages;
mod context;
mod cow_map;
mod crowded;
mod earlier_writers;
mod edit;
mod element;
mod field_names;
mod finger;
mod former_names;
mod golden;
mod impossible_events;
mod large;
mod leaf;
mod list;
mod list_sections;
mod movable_list;
mod nesting;
mod partial_syncs;
mod plain;
mod public_paths;
mod removed_names;
mod reverse;
mod seals;
mod serialization;
mod situations;
mod states;
#[allow(
    dead_code,
    unused_imports,
    unused_macros,
    reason = "shared with another suite"
)]
#[path = "../support/mod.rs"]
mod support;
mod sync;
mod timestamps;
mod traps;
mod updates;
