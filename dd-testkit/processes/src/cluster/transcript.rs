//! A log of the nodes' recent input and output, for diagnosing failures.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of lines in the transcript.
const MAX_LINES: usize = 300;
/// Number of recent lines that are checked for duplicates. This keeps polling loops from filling
/// the transcript with the same command and response.
const DEDUP_WINDOW: usize = 8;
/// Maximum number of characters kept per line.
const MAX_WIDTH: usize = 300;

/// The most recent input and output lines of a set of nodes. Clones share the same buffer.
#[derive(Clone, Debug, Default)]
pub struct Transcript(Arc<Mutex<VecDeque<String>>>);

impl Transcript {
    /// Records a line that was sent to or received from `node`.
    pub fn add(&self, node: &str, line: &str) {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let line = format!("{node}{}", clipped(line));
        if lines
            .iter()
            .rev()
            .take(DEDUP_WINDOW)
            .any(|last| *last == line)
        {
            return;
        }
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// Prints the recorded lines to stderr.
    pub fn print(&self) {
        eprintln!("Latest output of the nodes:");
        for line in self.lines() {
            eprintln!("  {line}");
        }
    }

    /// Returns the recorded lines, oldest first.
    pub fn lines(&self) -> Vec<String> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines.iter().cloned().collect()
    }
}

/// Truncates `text` if it is long, and appends its original length in that case.
pub fn clipped(text: &str) -> String {
    match text.char_indices().nth(MAX_WIDTH) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], text.len()),
        None => text.to_owned(),
    }
}
