//! Enables the same features of all dependencies in every build. Internal, and has no code.
//!
//! Cargo chooses a dependency's features from the selected packages, and adds those of
//! dev-dependencies only for tests. The demo and the tests would therefore compile most crates
//! twice. This manifest lists the features that differ, which takes effect even if the crate itself
//! is not built. `xtask/tests/tidy.rs` checks that the list is complete.
