//! Abstract protocol models, without clocks or encodings, for properties that tests of the real
//! code cannot show. [`majority`] models write confirmation, and [`sealing`] models how the events
//! of dead incarnations are declared final (sealed).
//!
//! Each model can disable parts of its protocol, and must then fail.

pub mod majority;
pub mod sealing;
