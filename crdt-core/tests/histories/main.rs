//! Tests that run every data type through random, exhaustive and damaged histories.
//!
//! They are a suite of their own because they are generic over the types, and slow to compile.

mod exhaustive;
mod hostile;
mod laws;
mod reconciliation;
#[allow(
    dead_code,
    unused_imports,
    unused_macros,
    reason = "shared with another suite"
)]
#[path = "../support/mod.rs"]
mod support;
