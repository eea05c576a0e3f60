//! Checks that take too long for the test suite.

pub(crate) mod conformance;
pub(crate) mod exhaust;
pub(crate) mod faults;
pub(crate) mod laws;
pub(crate) mod mutants;
pub(crate) mod no_std;
pub(crate) mod sabotage;
pub(crate) mod seeds;
pub(crate) mod sim;
