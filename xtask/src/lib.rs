//! Finds and builds test suites, for `cargo xtask test` and `cargo xtask sabotage`.

pub mod suites;
