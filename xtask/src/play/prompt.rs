//! Input and output for `play`: a line editor with history on a terminal, plain text otherwise.

use std::io::{IsTerminal, StdinLock, Write, stdin, stdout};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use dd_lines::{LineError, TextLines};
use rustyline::error::ReadlineError;
use rustyline::{
    Cmd, ConditionalEventHandler, DefaultEditor, Event, EventContext, EventHandler,
    ExternalPrinter, KeyEvent, RepeatCount,
};

/// Prints a line. Can be called while the user is editing the input line.
pub(super) type Printer = Arc<dyn Fn(String) + Send + Sync>;

pub(super) enum Prompt {
    Terminal(Box<Terminal>),
    Plain(TextLines<StdinLock<'static>>),
}

pub(super) struct Terminal {
    editor: DefaultEditor,
    /// Whether the input line was non-empty when Ctrl-C was pressed.
    dropped: Arc<AtomicBool>,
}

/// A Ctrl-C handler that records whether there is input to discard.
struct InterruptHandler(Arc<AtomicBool>);

impl ConditionalEventHandler for InterruptHandler {
    fn handle(&self, _: &Event, _: RepeatCount, _: bool, at: &EventContext<'_>) -> Option<Cmd> {
        self.0.store(!at.line().is_empty(), Ordering::Relaxed);
        None
    }
}

impl Prompt {
    pub(super) fn open() -> Result<(Self, Printer)> {
        if !stdin().is_terminal() {
            let lines = Self::Plain(TextLines::new(stdin().lock()));
            // Ignore write errors, because the reader may close the pipe early.
            return Ok((lines, Arc::new(|line| drop(writeln!(stdout(), "{line}")))));
        }
        let mut editor = DefaultEditor::new().context("opening the terminal")?;
        let printer = editor
            .create_external_printer()
            .context("opening the terminal")?;
        let printer = Mutex::new(printer);
        let print = move |line: String| {
            let mut printer = printer.lock().unwrap_or_else(PoisonError::into_inner);
            // Ignore errors: if the terminal is gone, the prompt exits anyway.
            let _ = printer.print(format!("{line}\n"));
        };
        let dropped = Arc::new(AtomicBool::new(false));
        let dropping = EventHandler::Conditional(Box::new(InterruptHandler(Arc::clone(&dropped))));
        editor.bind_sequence(KeyEvent::ctrl('C'), dropping);
        let terminal = Terminal { editor, dropped };
        Ok((Self::Terminal(Box::new(terminal)), Arc::new(print)))
    }

    /// Returns whether the input is non-interactive, so that a failed command cannot be retried.
    pub(super) fn is_non_interactive(&self) -> bool {
        matches!(self, Self::Plain(_))
    }

    /// Reads the next line. Returns `None` at the end of input, and an inner `Err` for an
    /// unreadable line.
    pub(super) fn line(&mut self, node: &str) -> Result<Option<Result<String, LineError>>> {
        match self {
            Self::Plain(lines) => Ok(lines.next()),
            Self::Terminal(terminal) => Ok(terminal.line(node)?.map(Ok)),
        }
    }
}

impl Terminal {
    fn line(&mut self, node: &str) -> Result<Option<String>> {
        loop {
            match self.editor.readline(&format!("{node}> ")) {
                Ok(line) => {
                    // Failing to update the history is not fatal.
                    let _ = self.editor.add_history_entry(line.as_str());
                    return Ok(Some(line));
                }
                Err(ReadlineError::Interrupted) if self.dropped.load(Ordering::Relaxed) => {
                    println!(
                        "Line discarded. Ctrl-C on an empty line stops all nodes, like `quit`."
                    );
                }
                Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(None),
                Err(error) => return Err(error).context("reading a line"),
            }
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::{File, OpenOptions};
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

    use super::Prompt;

    /// Helper that the test below runs in a pseudo-terminal.
    #[test]
    #[ignore = "reads standard input"]
    fn says_what_it_reads() {
        let (mut prompt, _) = Prompt::open().unwrap();
        while let Some(line) = prompt.line("a").unwrap() {
            println!("\nread {:?}", line.unwrap());
        }
        println!("\nended");
    }

    #[test]
    fn interrupt_clears_the_line_or_exits_if_empty() {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&terminal).unwrap();
        unlockpt(&terminal).unwrap();
        let name = ptsname(&terminal, Vec::new()).unwrap();
        let side = || {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .open(name.to_str().unwrap());
            Stdio::from(file.unwrap())
        };
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "play::prompt::tests::says_what_it_reads",
                "--ignored",
                "--nocapture",
            ])
            .env("TERM", "xterm")
            .stdin(side())
            .stdout(side())
            .stderr(side())
            .spawn()
            .unwrap();
        let mut keys = File::from(terminal);
        let mut screen = BufReader::new(keys.try_clone().unwrap());
        let mut seen = String::new();
        // Wait for the prompt before typing. Until it appears, control keys raise signals.
        let mut until = |what: &str| loop {
            if let Some(at) = seen.find(what) {
                seen.drain(..at + what.len());
                break;
            }
            let some = screen.fill_buf().unwrap();
            assert!(!some.is_empty(), "{what}: {seen}");
            seen.push_str(&String::from_utf8_lossy(some));
            let read = some.len();
            screen.consume(read);
        };
        until("a> ");
        keys.write_all(b"insert cart").unwrap();
        until("cart");
        keys.write_all(b"\x03").unwrap();
        until("Line discarded");
        until("a> ");
        keys.write_all(b"add hits 1\r").unwrap();
        until("read \"add hits 1\"");
        until("a> ");
        keys.write_all(b"\x03").unwrap();
        until("ended");
        assert!(child.wait().unwrap().success());
    }
}
