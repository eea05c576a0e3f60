//! Logging with targets that start with `dd_extension`, the name that users put in log filters.

/// Expands to the caller's module path, with the crate name replaced by `$facade`.
#[doc(hidden)]
#[macro_export]
macro_rules! log_target {
    ($facade:literal) => {{
        const MODULE: &str = module_path!().split_at(env!("CARGO_CRATE_NAME").len()).1;
        const NAME: [u8; $facade.len() + MODULE.len()] = $crate::joined($facade, MODULE);
        const TARGET: &str = match std::str::from_utf8(&NAME) {
            Ok(name) => name,
            Err(_) => $facade,
        };
        TARGET
    }};
}

/// Concatenates two strings at compile time.
#[doc(hidden)]
pub const fn joined<const N: usize>(first: &str, second: &str) -> [u8; N] {
    let (first, second) = (first.as_bytes(), second.as_bytes());
    let (mut all, mut at) = ([0; N], 0);
    while at < N {
        all[at] = if at < first.len() {
            first[at]
        } else {
            second[at - first.len()]
        };
        at += 1;
    }
    all
}

/// Logs through the `tracing` macro for `$level`, with a target under `dd_extension`.
macro_rules! log {
    ($level:ident, $($event:tt)+) => {
        tracing::$level!(target: $crate::log_target!("dd_extension"), $($event)+)
    };
}

#[cfg(test)]
mod tests {
    #[test]
    fn targets_are_those_of_the_facade() {
        const TARGET: &str = log_target!("dd_extension::redis");
        assert_eq!(TARGET, "dd_extension::redis::log::tests");
    }
}
