//! The error type of `dd-node`.
//!
//! Library errors are printed as they are. A message that names a Rust function or setting has to
//! use [`crdt_core::advice`] to name the equivalent option or command, which a test here checks.

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use dd_store::JoinError;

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

    /// Rust items that only appear in messages about API misuse, which `dd-node` cannot cause, or
    /// about stocks, which only a Rust application can sell and count.
    const UNREACHABLE: [&str; 9] = [
        "`DistributedData`",
        "assume_removed_stopped",
        "`count_timeout`",
        "`Permit::cancel_on_drop`",
        "MaxMemory::with",
        "`Cluster`",
        "`OwnedKeys::all`",
        "Runtime::enter",
        "`serve_changes`",
    ];

    /// Returns the string literals in `code`, with continuation lines joined, except for the
    /// advice to Rust programmers.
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
        let parts: Vec<&str> = code.split('"').collect();
        let literals = parts.chunks_exact(2);
        let literals = literals.filter(|pair| !pair[0].trim_end().ends_with("advice("));
        literals.map(|pair| pair[1].replace('\0', "\"")).collect()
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
    fn no_library_message_names_a_rust_item_on_the_command_line() {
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
        let has_advice = messages.iter().any(|text| text == "--data DIR");
        assert!(has_advice, "the search finds nothing");
        let remaining: Vec<_> = messages.into_iter().filter(names_item).collect();
        assert!(remaining.is_empty(), "use `advice` in {remaining:#?}");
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
        crdt_core::advise_for_command_line();
        for error in errors {
            let message = error.to_string();
            assert!(message.contains(" --"), "{message}");
            assert!(
                !message.contains("::") && !message.contains("(...)"),
                "{message}"
            );
        }
    }
}
