//! The test that `cargo xtask check-packages` runs in a project that uses our crates, and rustls
//! with its default features. It is not part of `xtask` itself.
#![allow(
    deprecated,
    reason = "applications and their dependencies still call `builder`"
)]

use rustls::{ClientConfig, ServerConfig};

/// These calls panic if our crates enable a second provider of rustls.
#[test]
fn an_application_needs_to_choose_no_provider() {
    ServerConfig::builder();
    ClientConfig::builder();
}
