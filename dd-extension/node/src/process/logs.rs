//! Logging setup, configured by the `RUST_LOG` environment variable.

use std::fmt::{self, Debug};
use std::io::{IsTerminal, stderr};

use crdt_core::printable;
use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::fmt::format::{Writer, debug_fn};

use super::output::print_error;

const VARIABLE: &str = "RUST_LOG";
/// The log level used if `RUST_LOG` is empty or can't be parsed.
const DEFAULT_LEVEL: &str = "warn";
/// Suppresses per-packet send warnings. The OS may reject every packet during a network partition,
/// and the warning about the unreachable member is more useful.
const MUTE_PACKET_WARNINGS: &str = "quinn_udp=error";
/// Prefixes of the known log targets: our crates and their dependencies.
const TARGETS: [&str; 9] = [
    "dd_", "crdt_", "quinn", "rustls", "tokio", "hyper", "foca", "mio", "tracing",
];

/// Installs the global subscriber, which logs to standard error.
pub(crate) fn start() {
    let value = std::env::var_os(VARIABLE).unwrap_or_default();
    let (filter, invalid) = filter(&value.to_string_lossy());
    tracing_subscriber::fmt()
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal())
        .fmt_fields(debug_fn(field).delimited(" "))
        // Reporting an internal error would panic if standard error is closed.
        .log_internal_errors(false)
        .with_env_filter(filter)
        .init();
    for part in invalid {
        print_error(format_args!(
            "{VARIABLE}: ignoring {part:?}: expected a level (error, warn, info, debug, trace, \
             off) or target=level, as in warn,dd_transport_quic=debug; warnings stay enabled"
        ));
    }
}

/// Writes one log field, escaping unprintable characters. Fields can contain key names and strings
/// from other nodes or clients.
fn field(line: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> fmt::Result {
    let value = format!("{value:?}");
    match field.name() {
        "message" => write!(line, "{}", printable(&value)),
        name => write!(line, "{name}={}", printable(&value)),
    }
}

/// Parses `text` as a log filter. Also returns the parts that could not be parsed.
fn filter(text: &str) -> (EnvFilter, Vec<String>) {
    let (mut directives, invalid) = directives(text);
    let is_for_operators = |one: &String| one == "warn" || one == "info";
    if directives.iter().any(is_for_operators) && !text.contains("quinn") {
        directives.push(MUTE_PACKET_WARNINGS.to_owned());
    }
    (EnvFilter::new(directives.join(",")), invalid)
}

fn directives(text: &str) -> (Vec<String>, Vec<String>) {
    let (mut directives, mut invalid) = (Vec::new(), Vec::new());
    // Docker keeps the quotes around values in an env file.
    let text = text.trim().trim_matches(['"', '\'']);
    let (mut has_level, parts) = (false, text.split(',').map(str::trim));
    for part in parts.filter(|part| !part.is_empty()) {
        let (target, level) = match part.rsplit_once('=') {
            Some((target, level)) => (Some(target.trim()), level.trim()),
            None => (None, part),
        };
        let level = if level.eq_ignore_ascii_case("warning") {
            "warn"
        } else {
            level
        };
        let is_level = level.parse::<LevelFilter>().is_ok();
        let directive = match target {
            Some(target) => format!("{target}={level}"),
            None => level.to_owned(),
        };
        // Any other bare word would be parsed as a target that never logs, and would silence all
        // other targets.
        let is_target = part.contains('[') || TARGETS.iter().any(|prefix| part.starts_with(prefix));
        let is_single = part.contains('[') || !directive.contains(char::is_whitespace);
        if is_single && (is_level || is_target) && directive.parse::<Directive>().is_ok() {
            has_level |= is_level && target.is_none();
            directives.push(directive);
        } else {
            invalid.push(part.to_owned());
        }
    }
    if directives.is_empty() || !(invalid.is_empty() || has_level) {
        directives.insert(0, DEFAULT_LEVEL.to_owned());
    }
    (directives, invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_warnings_are_muted_at_warn_and_info() {
        let is_silent = |text| filter(text).0.to_string().contains(MUTE_PACKET_WARNINGS);
        assert!(is_silent("") && is_silent("info,dd_gossip=debug"));
        assert!(!is_silent("debug") && !is_silent("off") && !is_silent("warn,quinn_udp=trace"));
    }

    #[test]
    fn invalid_filters_keep_warnings_enabled() {
        let cases = [
            ("", "warn", 0),
            (" , ", "warn", 0),
            ("warning", "warn", 0),
            (" info ", "info", 0),
            ("\"info\"", "info", 0),
            ("Warning, dd_gossip = debug", "warn,dd_gossip=debug", 0),
            ("dd_gossip=debug", "dd_gossip=debug", 0),
            ("dd_gossip", "dd_gossip", 0),
            ("off", "off", 0),
            ("wran", "warn", 1),
            ("info dd_gossip=debug", "warn", 1),
            (
                "dd_gossip=debg,dd_extension=info",
                "warn,dd_extension=info",
                1,
            ),
            ("info,verbose", "info", 1),
        ];
        for (text, is, invalid) in cases {
            let (directives, parts) = directives(text);
            assert_eq!(
                (directives.join(","), parts.len()),
                (is.to_owned(), invalid),
                "{text:?}"
            );
        }
    }
}
