//! Specifications and the tools that check the code against them: the simulator, exhaustive search,
//! models and test vectors.

pub mod deadlines;
pub mod exhaust;
pub mod model;
pub mod oracle;
pub mod sim;
pub(crate) mod trace;
pub mod vectors;
