//! Reads command lines from standard input.

use std::io::stdin;

use dd_lines::{Command, LineError, TextLines, parse};
use tokio::sync::mpsc::{Receiver, channel};

/// Number of lines to read ahead. Kept small because lines can be long.
const READ_AHEAD: usize = 1;

type Line = Result<String, LineError>;

/// An asynchronous line reader for standard input.
pub(crate) struct Input {
    lines: Receiver<Line>,
    /// A peeked line that has not been consumed yet. `Some(None)` is the end of input.
    next: Option<Option<Line>>,
}

impl Input {
    /// Starts reading on a dedicated thread. A blocking read from a terminal or pipe can't be
    /// cancelled, and must not keep the node from stopping.
    pub(crate) fn read() -> std::io::Result<Self> {
        let (line, lines) = channel(READ_AHEAD);
        std::thread::Builder::new()
            .name("input".to_owned())
            .spawn(move || {
                for read in TextLines::new(stdin().lock()) {
                    if line.blocking_send(read).is_err() {
                        break;
                    }
                }
            })?;
        Ok(Self { lines, next: None })
    }

    /// Returns the next line, or `None` at the end of input. Cancel-safe.
    pub(crate) async fn line(&mut self) -> Option<Line> {
        match self.next.take() {
            Some(next) => next,
            None => self.lines.recv().await,
        }
    }

    /// Completes if the next line is `quit` or the input has ended, and otherwise stays pending
    /// forever. Does not consume the line. Cancel-safe.
    pub(crate) async fn wait_for_quit(&mut self) {
        if self.next.is_none() {
            self.next = Some(self.lines.recv().await);
        }
        let ends = match &self.next {
            Some(Some(Ok(line))) => matches!(parse(line), Ok(Some(Command::Quit))),
            Some(None) => true,
            _ => false,
        };
        if !ends {
            std::future::pending().await
        }
    }
}

/// Returns true if standard input is the null device, as in a container or a service. This includes
/// a standard input that was closed at startup, which is reopened as the null device.
#[cfg(unix)]
pub(crate) fn is_null_device() -> bool {
    use std::os::fd::AsFd;
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    let device = |file: std::io::Result<std::fs::Metadata>| {
        let file = file.ok()?;
        file.file_type().is_char_device().then(|| file.rdev())
    };
    let input = stdin().as_fd().try_clone_to_owned();
    let input = input.and_then(|input| std::fs::File::from(input).metadata());
    device(input).is_some_and(|input| Some(input) == device(std::fs::metadata("/dev/null")))
}

#[cfg(not(unix))]
pub(crate) fn is_null_device() -> bool {
    false
}
