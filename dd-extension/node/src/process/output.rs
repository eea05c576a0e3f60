//! Writes responses to standard output and errors to standard error.

use std::fmt::Display;
use std::io::{self, Write, stderr, stdout};
use std::sync::OnceLock;
use std::time::Duration;

use crdt_core::printable;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::error::in_options;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::output";
/// Maximum number of queued output lines. Kept small because lines can be long.
const WAITING: usize = 4;
/// Timeout for flushing the queued lines at exit.
const FAREWELL: Duration = Duration::from_secs(1);

enum Said {
    Line(String),
    /// A flush marker, acknowledged once all earlier lines have been written.
    End(oneshot::Sender<()>),
}

static SAID: OnceLock<mpsc::Sender<Said>> = OnceLock::new();

/// Starts the output thread. A dedicated thread keeps the node running while standard output is
/// blocked.
pub(crate) fn start() -> io::Result<()> {
    let (said, mut lines) = mpsc::channel(WAITING);
    let write = move || {
        let mut is_gone = false;
        while let Some(said) = lines.blocking_recv() {
            match said {
                Said::Line(line) => {
                    let written = writeln!(stdout().lock(), "{}", printable(&line));
                    if let (Err(error), false) = (&written, is_gone) {
                        tracing::warn!(target: LOG_TARGET, %error, "failed to write to standard output; the node keeps running");
                    }
                    is_gone |= written.is_err();
                }
                Said::End(done) => drop(done.send(())),
            }
        }
    };
    std::thread::Builder::new()
        .name("output".to_owned())
        .spawn(write)?;
    SAID.get_or_init(|| said);
    Ok(())
}

async fn send(said: Said) {
    if let Some(lines) = SAID.get() {
        // The output thread runs until the process exits, so this can't fail.
        let _ = lines.send(said).await;
    }
}

/// Queues `line` for standard output, waiting if the queue is full.
///
/// A closed standard output does not stop the node, because other nodes rely on its data.
pub(crate) async fn say(line: String) {
    send(Said::Line(line)).await;
}

/// Waits until all queued lines have been written, or `FAREWELL` has elapsed.
pub(crate) async fn finish() {
    let (done, is_done) = oneshot::channel();
    let finish = async {
        send(Said::End(done)).await;
        let _ = is_done.await;
    };
    let _ = timeout(FAREWELL, finish).await;
}

/// Prints `line` to standard error, rewritten by [`in_options`]. Ignores write errors.
pub(crate) fn complain(line: impl Display) {
    let _ = writeln!(
        stderr().lock(),
        "{}",
        printable(&in_options(&line.to_string()))
    );
}
