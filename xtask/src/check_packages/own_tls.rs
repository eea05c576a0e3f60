//! The test that `cargo xtask check-packages` runs in a project that uses our crates, and rustls
//! with its default features. It is not part of `xtask` itself.
#![allow(
    deprecated,
    reason = "applications and their dependencies still call `builder`"
)]

use rustls::{ClientConfig, ServerConfig};

#[test]
fn installing_a_default_provider_prevents_the_panic() {
    let without_default = std::panic::catch_unwind(ServerConfig::builder);
    assert!(
        without_default.is_err(),
        "rustls no longer panics: remove the advice from the README and the guides"
    );

    let installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    assert!(installed.is_ok());
    ServerConfig::builder();
    ClientConfig::builder();
}
