//! Builds the integration tests of `crdt-core`, `dd-gossip` and `dd-testkit`.
//!
//! Those crates are optimised even in test builds, and Cargo applies a package's profile to its
//! tests too. Optimising the tests takes much longer than it saves, so their files stay beside the
//! code that they test, and the manifest of this package lists them.
