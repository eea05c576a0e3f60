//! Logging setup, configured by the `RUST_LOG` environment variable.

use std::fmt::{self, Debug};
use std::io::{IsTerminal, stderr};

use crdt_core::printable;
use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::fmt::format::{Writer, debug_fn};

use super::output::complain;
use crate::error::in_options;

const VARIABLE: &str = "RUST_LOG";
/// The log level used if `RUST_LOG` is empty or can't be parsed.
const USUAL: &str = "warn";
/// Suppresses per-packet send warnings. The OS may reject every packet during a network partition,
/// and the warning about the unreachable member is more useful.
const PACKETS: &str = "quinn_udp=error";
/// Prefixes of the known log targets: our crates and their dependencies.
const TARGETS: [&str; 9] = [
    "dd_", "crdt_", "quinn", "rustls", "tokio", "hyper", "foca", "mio", "tracing",
];

/// Installs the global subscriber, which logs to standard error.
pub(crate) fn start() {
    let said = std::env::var_os(VARIABLE).unwrap_or_default();
    let (filter, unclear) = filter(&said.to_string_lossy());
    tracing_subscriber::fmt()
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal())
        .fmt_fields(debug_fn(field).delimited(" "))
        // Reporting an internal error would panic if standard error is closed.
        .log_internal_errors(false)
        .with_env_filter(filter)
        .init();
    for part in unclear {
        complain(format_args!(
            "{VARIABLE}: ignoring {part:?}: expected a level (error, warn, info, debug, trace, \
             off) or target=level, as in warn,dd_transport_quic=debug; warnings stay enabled"
        ));
    }
}

/// Writes one log field, escaping unprintable characters. Fields can contain key names and strings
/// from other nodes or clients.
fn field(line: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> fmt::Result {
    let mut value = format!("{value:?}");
    if field.name() != "key" {
        value = in_options(&value);
    }
    match field.name() {
        "message" => write!(line, "{}", printable(&value)),
        name => write!(line, "{name}={}", printable(&value)),
    }
}

/// Parses `text` as a log filter. Also returns the parts that could not be parsed.
fn filter(text: &str) -> (EnvFilter, Vec<String>) {
    let (mut directives, unclear) = directives(text);
    let is_for_operators = |one: &String| one == "warn" || one == "info";
    if directives.iter().any(is_for_operators) && !text.contains("quinn") {
        directives.push(PACKETS.to_owned());
    }
    (EnvFilter::new(directives.join(",")), unclear)
}

fn directives(text: &str) -> (Vec<String>, Vec<String>) {
    let (mut directives, mut unclear) = (Vec::new(), Vec::new());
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
        let is_target = part.contains('[') || TARGETS.iter().any(|begin| part.starts_with(begin));
        let is_one = part.contains('[') || !directive.contains(char::is_whitespace);
        if is_one && (is_level || is_target) && directive.parse::<Directive>().is_ok() {
            has_level |= is_level && target.is_none();
            directives.push(directive);
        } else {
            unclear.push(part.to_owned());
        }
    }
    if directives.is_empty() || !(unclear.is_empty() || has_level) {
        directives.insert(0, USUAL.to_owned());
    }
    (directives, unclear)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_that_a_cut_network_refuses_are_not_for_operators() {
        let is_silent = |text| filter(text).0.to_string().contains(PACKETS);
        assert!(is_silent("") && is_silent("info,dd_gossip=debug"));
        assert!(!is_silent("debug") && !is_silent("off") && !is_silent("warn,quinn_udp=trace"));
    }

    #[test]
    fn warnings_stay_on_whatever_is_not_understood() {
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
        for (text, is, unclear) in cases {
            let (directives, parts) = directives(text);
            assert_eq!(
                (directives.join(","), parts.len()),
                (is.to_owned(), unclear),
                "{text:?}"
            );
        }
    }
}
