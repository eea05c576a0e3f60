//! The error type of `dd-node`. Errors are [reworded](crate::wording) when they are printed.

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
