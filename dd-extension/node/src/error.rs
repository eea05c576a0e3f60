//! The error type of `dd-node`.

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
