//! Logging with targets that start with `dd_extension`, the name that users put in log filters.

/// The modules whose log target differs from their path, as `(path, target)`.
///
/// Users name targets in their log filters, so a module keeps its target when it moves.
pub(crate) const TARGET_OVERRIDES: &[(&str, &str)] =
    &[("dd_extension::cluster::node", "dd_extension::cluster")];

/// Logs through the `tracing` macro for `$level`, with a target under `dd_extension`.
macro_rules! log {
    ($level:ident, $($event:tt)+) => {{
        const PATH: &str = dd_host::log_target!("dd_extension::cluster");
        const TARGET: &str = dd_host::target_of(PATH, $crate::log::TARGET_OVERRIDES);
        tracing::$level!(target: TARGET, $($event)+)
    }};
}
