//! Writes responses to standard output and errors to standard error.

use std::fmt::Display;
use std::io::{self, Write, stdout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use crdt_core::printable;
use serde_json::{Map, Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::standard_error::StandardError;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::output";
/// Maximum number of queued output lines. Kept small because lines can be long.
const MAX_QUEUED_LINES: usize = 4;
/// Timeout for flushing the queued lines at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum Output {
    Line(String),
    /// A flush marker, acknowledged once all earlier lines have been written.
    Flush(oneshot::Sender<()>),
}

static QUEUE: OnceLock<mpsc::Sender<Output>> = OnceLock::new();

/// Whether standard error is a log in JSON format.
pub(super) static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Starts the output thread. A dedicated thread keeps the node running while standard output is
/// blocked.
pub(crate) fn start() -> io::Result<()> {
    let (output, mut lines) = mpsc::channel(MAX_QUEUED_LINES);
    let write = move || {
        let mut has_failed = false;
        while let Some(output) = lines.blocking_recv() {
            match output {
                Output::Line(line) => {
                    let written = writeln!(stdout().lock(), "{}", printable(&line));
                    if let (Err(error), false) = (&written, has_failed) {
                        tracing::warn!(
                            target: LOG_TARGET,
                            %error,
                            "failed to write to standard output; the node keeps running"
                        );
                    }
                    has_failed |= written.is_err();
                }
                Output::Flush(done) => drop(done.send(())),
            }
        }
    };
    std::thread::Builder::new()
        .name("output".to_owned())
        .spawn(write)?;
    QUEUE.get_or_init(|| output);
    Ok(())
}

async fn send(output: Output) {
    if let Some(lines) = QUEUE.get() {
        // The output thread runs until the process exits, so this can't fail.
        let _ = lines.send(output).await;
    }
}

/// Queues `line` for standard output, waiting if the queue is full.
///
/// A closed standard output does not stop the node, because other nodes rely on its data.
pub(crate) async fn print_line(line: String) {
    send(Output::Line(line)).await;
}

/// Waits until all queued lines have been written, or `FLUSH_TIMEOUT` has elapsed.
pub(crate) async fn finish() {
    let (done, is_done) = oneshot::channel();
    let finish = async {
        send(Output::Flush(done)).await;
        let _ = is_done.await;
    };
    let _ = timeout(FLUSH_TIMEOUT, finish).await;
}

/// Prints `line` to standard error. Ignores write errors.
pub(crate) fn print_error(line: impl Display) {
    let _ = StandardError.write_all(error_line(line).as_bytes());
}

/// Formats `line` for standard error, with its line ending.
pub(super) fn error_line(line: impl Display) -> String {
    let mut line = line.to_string();
    if IS_JSON.load(Ordering::Relaxed) {
        let (level, message) = match line.strip_prefix("error: ") {
            Some(message) => ("ERROR", message),
            None => ("WARN", &*line),
        };
        let fields = Map::from_iter([("message".to_owned(), Value::from(message))]);
        line = json_record(level, "dd_node", fields);
    }
    format!("{}\n", printable(&line))
}

/// Formats one line of the JSON log, in the layout that `tracing-subscriber` uses.
pub(super) fn json_record(level: &str, target: &str, fields: Map<String, Value>) -> String {
    let timestamp = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
    json!({ "timestamp": timestamp, "level": level, "target": target, "fields": fields })
        .to_string()
}
