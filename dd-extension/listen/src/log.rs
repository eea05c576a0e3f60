//! Logging with targets that start with `dd_extension`, the name that users put in log filters.

/// Logs through the `tracing` macro for `$level`, with a target under `dd_extension`.
macro_rules! log {
    ($level:ident, $($event:tt)+) => {
        tracing::$level!(target: dd_host::log_target!("dd_extension"), $($event)+)
    };
}
