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

/// The modules whose log target differs from their path, as `(path, target)`.
///
/// Users name targets in their log filters, so a module keeps its target when it moves.
const TARGET_OVERRIDES: &[(&str, &str)] = &[
    (
        "dd_extension::data_dir::file_system",
        "dd_extension::file_system",
    ),
    (
        "dd_extension::data_dir::history",
        "dd_extension::folder::history",
    ),
    (
        "dd_extension::data_dir::stamp",
        "dd_extension::folder::stamp",
    ),
    (
        "dd_extension::disk::writer",
        "dd_extension::driver::disk_writer",
    ),
    (
        "dd_extension::driver::memory",
        "dd_extension::driver::intake",
    ),
    ("dd_extension::driver::readiness", "dd_extension::driver"),
    ("dd_extension::driver::shutdown", "dd_extension::driver"),
    ("dd_extension::state", "dd_extension::store::shared"),
    ("dd_extension::state::leases", "dd_extension::store::hands"),
    (
        "dd_extension::state::member_log",
        "dd_extension::store::member_log",
    ),
    ("dd_extension::state::memory", "dd_extension::store::memory"),
    (
        "dd_extension::status::profile",
        "dd_extension::store::profile",
    ),
];

/// Returns the log target of the module at `path`.
pub(crate) const fn target_of(path: &'static str) -> &'static str {
    let mut index = 0;
    while index < TARGET_OVERRIDES.len() {
        let (module, target) = TARGET_OVERRIDES[index];
        // `==` is not available in a `const fn`, and module paths are all lowercase.
        if module.as_bytes().eq_ignore_ascii_case(path.as_bytes()) {
            return target;
        }
        index += 1;
    }
    path
}

/// Logs through the `tracing` macro for `$level`, with a target under `dd_extension`.
macro_rules! log {
    ($level:ident, $($event:tt)+) => {{
        const TARGET: &str = $crate::log::target_of($crate::log_target!("dd_extension"));
        tracing::$level!(target: TARGET, $($event)+)
    }};
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    /// Adds the log target of every source file under `path` that logs. `module` is the module that
    /// `path` defines.
    fn collect_targets(path: &Path, module: &str, targets: &mut BTreeSet<&'static str>) {
        if path.is_dir() {
            for entry in path.read_dir().unwrap() {
                let path = entry.unwrap().path();
                match path.file_stem().unwrap().to_str().unwrap() {
                    "log" => {}
                    "mod" | "lib" => collect_targets(&path, module, targets),
                    name => collect_targets(&path, &format!("{module}::{name}"), targets),
                }
            }
        } else if std::fs::read_to_string(path).unwrap().contains("log!(") {
            targets.insert(super::target_of(module.to_owned().leak()));
        }
    }

    /// If a module starts to log, add its target here. If one moves, add it to `TARGET_OVERRIDES`.
    #[test]
    fn log_targets_are_stable() {
        let mut targets = BTreeSet::new();
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        collect_targets(&source, "dd_extension", &mut targets);
        let expected = [
            "dd_extension::api::counting",
            "dd_extension::api::presence",
            "dd_extension::cluster",
            "dd_extension::cluster::certificate",
            "dd_extension::cluster::network",
            "dd_extension::cluster::quic",
            "dd_extension::cluster::quic::credentials",
            "dd_extension::cluster::quic::moved",
            "dd_extension::cluster::transport_health",
            "dd_extension::data_dir",
            "dd_extension::data_dir::notes",
            "dd_extension::disk::backup",
            "dd_extension::disk::budget_keys",
            "dd_extension::driver",
            "dd_extension::driver::disk_writer",
            "dd_extension::driver::intake",
            "dd_extension::driver::repair",
            "dd_extension::file_system",
            "dd_extension::folder::history",
            "dd_extension::folder::stamp",
            "dd_extension::lifecycle",
            "dd_extension::listen",
            "dd_extension::node_launcher",
            "dd_extension::state::replica_lock",
            "dd_extension::state::roles",
            "dd_extension::store::hands",
            "dd_extension::store::member_log",
            "dd_extension::store::memory",
            "dd_extension::store::profile",
            "dd_extension::store::shared",
        ];
        assert_eq!(targets, BTreeSet::from(expected));
    }

    #[test]
    fn targets_are_those_of_the_facade() {
        const TARGET: &str = log_target!("dd_extension::redis");
        assert_eq!(TARGET, "dd_extension::redis::log::tests");
    }
}
