//! Log targets that start with `dd_extension`, the name that users put in log filters.

/// Expands to the caller's module path, with the crate name replaced by `$facade`.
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

/// Returns the log target of the module at `path`. `overrides` lists the modules whose target
/// differs from their path, as `(path, target)`.
pub const fn target_of(path: &'static str, overrides: &[(&str, &'static str)]) -> &'static str {
    let mut index = 0;
    while index < overrides.len() {
        let (module, target) = overrides[index];
        // `==` is not available in a `const fn`, and module paths are all lowercase.
        if module.as_bytes().eq_ignore_ascii_case(path.as_bytes()) {
            return target;
        }
        index += 1;
    }
    path
}

#[cfg(test)]
mod tests {
    #[test]
    fn targets_are_those_of_the_facade() {
        const TARGET: &str = log_target!("dd_extension::redis");
        assert_eq!(TARGET, "dd_extension::redis::log_target::tests");
    }

    #[test]
    fn an_override_only_applies_to_its_own_module() {
        let overrides = [("a::b", "a::old")];
        assert_eq!(super::target_of("a::b", &overrides), "a::old");
        assert_eq!(super::target_of("a::b::c", &overrides), "a::b::c");
    }
}
