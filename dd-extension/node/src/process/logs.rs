//! Logging setup, configured by the `RUST_LOG` environment variable.

use std::fmt::{self, Debug};
use std::io::{IsTerminal, stderr};
use std::sync::atomic::Ordering;

use crdt_core::printable;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::output::{IS_JSON, json_record, print_error};
use super::standard_error::StandardError;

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

/// The value of `--log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Installs the global subscriber, which logs to standard error.
pub(crate) fn start(format: LogFormat) {
    let value = std::env::var_os(VARIABLE).unwrap_or_default();
    let (filter, invalid) = filter(&value.to_string_lossy());
    let subscriber = tracing_subscriber::fmt()
        .with_writer(|| StandardError)
        .with_ansi(stderr().is_terminal())
        .fmt_fields(debug_fn(field).delimited(" "))
        // Reporting an internal error would panic if standard error is closed.
        .log_internal_errors(false)
        .with_env_filter(filter);
    match format {
        LogFormat::Text => subscriber.init(),
        LogFormat::Json => subscriber.event_format(JsonLines).init(),
    }
    IS_JSON.store(format == LogFormat::Json, Ordering::Relaxed);
    for part in invalid {
        print_error(format_args!(
            "{VARIABLE}: ignoring {part:?}: expected a level (error, warn, info, debug, trace, \
             off) or target=level, as in warn,dd_transport_quic=debug; warnings stay enabled"
        ));
    }
}

/// Formats each event as a JSON object on one line.
struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut line: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = JsonFields(Map::new());
        event.record(&mut fields);
        let metadata = event.metadata();
        let record = json_record(metadata.level().as_str(), metadata.target(), fields.0);
        writeln!(line, "{}", printable(&record))
    }
}

/// Collects the fields of an event. Integers and booleans keep their types.
struct JsonFields(Map<String, Value>);

impl JsonFields {
    fn insert(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.insert(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.insert(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.insert(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.insert(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.insert(field, value);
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
