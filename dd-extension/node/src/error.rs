//! The error type of `dd-node`, and the rewriting of library messages for its users.
//!
//! The libraries address Rust programmers, so their messages name the function or setting that
//! fixes a problem. Users of `dd-node` need the equivalent option or command instead. Errors, logs
//! and the status report therefore pass through [`rewrite_for_cli`] before they are printed.

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Parts of library messages, and their replacements. They are applied in order, so a phrase comes
/// before any name that it contains.
const REPLACEMENTS: &[(&str, &str)] = &[
    // Advice that has no equivalent in `dd-node`, or that is already given in both forms.
    (", or by a `Cluster` in this process", ""),
    (", or stop the store and drop the `Cluster`", ""),
    (
        ", or, if you trust everyone who can reach the address, call \
         Identity::allow_dev_beyond_loopback",
        "",
    ),
    (
        ", use certificates issued by an Authority",
        ", or use --secret-file or certificates from `dd-node certs`",
    ),
    (", `Authority::renewed`", ""),
    (", `CertificateFolder::replace`", ""),
    ("`StoreConfig::history`, or ", ""),
    (" or Store::problems", ""),
    (" (see `Payload`, \"Types that evolve\")", ""),
    (
        "max_connections; raise the setting or connect",
        "its connection limit; connect",
    ),
    (
        "get a `token` from a member after reading or writing there, and wait for it here with \
         `caught_up_to`",
        "run this command on a member",
    ),
    // Names of Rust functions and settings, and their `dd-node` equivalents.
    ("Authority::issue", "`dd-node certs`"),
    ("`Cluster::bootstrap`", "--bootstrap"),
    ("`ClusterConfig::data`", "--data DIR"),
    ("`Identity::dev(...)`", "--dev SECRET"),
    ("`StoreConfig::history`", "--history DURATION"),
    ("`StoreConfig::max_memory`", "--max-memory SIZE"),
    ("Store::problems", "dd-node status"),
    ("`advertise(...)`", "--advertise HOST:PORT"),
    ("`identity(...)`", "--ca, --cert and --key"),
    ("`nodes(...)`", "--nodes COUNT"),
    ("`seed(...)`", "--seed HOST:PORT"),
    ("setting evict", "--evict"),
    ("setting max_memory", "--max-memory"),
    ("setting nodes", "--nodes"),
];

/// Rewrites a library message to mention options and commands instead of Rust items.
pub(crate) fn rewrite_for_cli(message: &str) -> String {
    let mut message = message.to_owned();
    for (from, to) in REPLACEMENTS {
        if message.contains(from) {
            message = message.replace(from, to);
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use dd_store::JoinError;

    use super::rewrite_for_cli;

    /// The sources of the libraries whose messages `dd-node` prints, relative to this crate.
    const LIBRARIES: [&str; 7] = [
        "../store/src",
        "../status-page/src",
        "../../dd-gossip/src",
        "../../dd-gossip/membership/src",
        "../../dd-gossip/types/src",
        "../../dd-transport-quic/src",
        "../../dd-transport-quic/identity/src",
    ];

    /// Rust items that only appear in messages about API misuse, which `dd-node` cannot cause.
    const UNREACHABLE: [&str; 5] = [
        "MaxMemory::with",
        "`Cluster`",
        "`OwnedKeys::all`",
        "Runtime::enter",
        "`serve_changes`",
    ];

    /// Returns the string literals in `code`, with continuation lines joined.
    fn literals(code: &str) -> Vec<String> {
        let lines = code.lines().map(str::trim_start);
        let lines: Vec<_> = lines.filter(|line| !line.starts_with("//")).collect();
        // Hide the characters that would be mistaken for the end of a literal.
        let code = lines
            .join("\n")
            .replace("'\"'", "")
            .replace("\\\\", "/")
            .replace("\\\n", "")
            .replace("\\\"", "\0");
        let literals = code.split('"').skip(1).step_by(2);
        literals.map(|text| text.replace('\0', "\"")).collect()
    }

    /// Adds the messages in the non-test code under `path` to `found`.
    fn collect_messages(path: &Path, found: &mut Vec<String>) {
        if path
            .file_stem()
            .is_some_and(|name| name == "tests" || name == "former_names")
        {
            return;
        }
        if path.is_dir() {
            for entry in path.read_dir().unwrap() {
                collect_messages(&entry.unwrap().path(), found);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = std::fs::read_to_string(path).unwrap();
            let code = code.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
            // Skip the `note` and `reason` strings of attributes, which only the compiler prints.
            let is_message = |text: &String| {
                let attributes = ["note", "reason"].map(|name| format!("{name} = \"{text}"));
                text.contains(' ') && !attributes.iter().any(|text| code.contains(text))
            };
            found.extend(literals(code).into_iter().filter(is_message));
        }
    }

    /// Returns true if `word` is a path, a call, or a type or function name in backticks.
    fn is_rust_item(word: &str) -> bool {
        let is_path = word
            .split_once("::")
            .is_some_and(|(left, _)| left.ends_with(char::is_alphabetic));
        let quoted = word
            .split('`')
            .nth(1)
            .filter(|_| word.matches('`').count() == 2);
        let is_name = quoted.is_some_and(|name| {
            name.chars().all(|c| c.is_alphanumeric() || c == '_')
                && name.contains(char::is_lowercase)
                && (name.starts_with(char::is_uppercase) || name.contains('_'))
        });
        is_path || is_name || word.contains("(...)") || word.contains("()")
    }

    #[test]
    fn no_library_message_names_a_rust_item_after_rewriting() {
        let mut messages = Vec::new();
        for library in LIBRARIES {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(library);
            collect_messages(&path, &mut messages);
        }
        let names_item = |message: &String| {
            let mut words = message.split_whitespace();
            words.any(|word| {
                is_rust_item(word) && !UNREACHABLE.iter().any(|item| word.contains(item))
            })
        };
        assert!(messages.iter().any(names_item), "the search finds nothing");
        let rewritten = messages.iter().map(|message| rewrite_for_cli(message));
        let remaining: Vec<_> = rewritten.filter(names_item).collect();
        assert!(
            remaining.is_empty(),
            "extend REPLACEMENTS for {remaining:#?}"
        );
    }

    #[test]
    fn join_errors_name_options() {
        let errors = [
            JoinError::NoIdentity,
            JoinError::NoSeeds,
            JoinError::NoAnswer {
                seeds: vec!["a:7400".to_owned()],
                waited: std::time::Duration::from_secs(10),
                newcomers: Vec::new(),
                reasons: Vec::new(),
            },
            JoinError::Advertise {
                listen: "0.0.0.0:7400".parse().unwrap(),
            },
        ];
        for error in errors {
            let message = rewrite_for_cli(&error.to_string());
            assert!(message.contains(" --"), "{message}");
            assert!(
                !message.contains("::") && !message.contains("(...)"),
                "{message}"
            );
        }
    }
}
