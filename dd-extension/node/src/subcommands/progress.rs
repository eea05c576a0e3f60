//! Shows the progress of a long subcommand on standard error.

use std::fmt::Display;
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use crate::process::output::print_error;

/// Interval between two updates of the bar on a terminal.
const BAR_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between two progress lines in a file or pipe.
const LINE_INTERVAL: Duration = Duration::from_secs(2);
/// Width of the bar in characters. With its text, it fits into 80 columns.
const BAR_WIDTH: u64 = 20;
/// Moves the cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

/// A progress bar if standard error is a terminal, and otherwise a line every few seconds. Dropping
/// it erases the bar.
pub(super) struct Progress {
    is_terminal: bool,
    is_drawn: bool,
    /// When the next update is shown.
    due: Instant,
}

impl Progress {
    pub(super) fn new() -> Self {
        let is_terminal = stderr().is_terminal();
        let delay = if is_terminal {
            Duration::ZERO
        } else {
            LINE_INTERVAL
        };
        Self {
            is_terminal,
            is_drawn: false,
            due: Instant::now() + delay,
        }
    }

    /// Shows `text` if an update is due. `part` is the work done and the total work, if known.
    pub(super) fn update(&mut self, part: Option<(u64, u64)>, text: impl FnOnce() -> String) {
        let now = Instant::now();
        if now < self.due {
            return;
        }
        if !self.is_terminal {
            self.due = now + LINE_INTERVAL;
            return print_error(text());
        }
        (self.due, self.is_drawn) = (now + BAR_INTERVAL, true);
        let bar = part.map_or_else(String::new, |(done, total)| {
            let share = |of: u64| (done.min(total).saturating_mul(of) / total.max(1)) as usize;
            let (filled, width) = ("#".repeat(share(BAR_WIDTH)), BAR_WIDTH as usize);
            format!("[{filled:width$}] {:3}% ", share(100))
        });
        draw(&format!("{ERASE_LINE}{bar}{}", text()));
    }

    /// Prints `line` in place of the bar, which returns with the next update.
    pub(super) fn print(&mut self, line: impl Display) {
        self.erase();
        print_error(line);
    }

    fn erase(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            draw(ERASE_LINE);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}

fn draw(text: &str) {
    // The work goes on if the terminal has gone.
    let _ = stderr().write_all(text.as_bytes());
}
