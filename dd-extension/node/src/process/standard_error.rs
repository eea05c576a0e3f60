//! Writes standard error on its own thread, so that a log that nobody reads can't hang a node.
//!
//! Lines wait in a bounded queue. Those that don't fit are dropped, and a warning with their number
//! takes their place. A subcommand bypasses the queue, so its writes block and drop nothing.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Write, stderr};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::output::{error_line, print_error};

/// Maximum size of the queued lines: several thousand, or a burst at the `debug` level.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// How long an exit or a panic waits for the queued lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();
static IS_BYPASSED: AtomicBool = AtomicBool::new(false);

/// A writer for standard error. Each write must be a whole line.
pub(super) struct StandardError;

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match QUEUE.get().filter(|_| !IS_BYPASSED.load(Ordering::Relaxed)) {
            Some(queue) => queue.push(line),
            None => stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends all further output through the queue, including the messages of panics.
pub(crate) fn start_queue() -> io::Result<()> {
    let queue = Queue::start(stderr())?;
    QUEUE.get_or_init(|| queue);
    std::panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Makes all further writes block until standard error has taken them.
pub(crate) fn bypass_queue() {
    IS_BYPASSED.store(true, Ordering::Relaxed);
}

/// Prints the `cause` of an exit or a panic. A long backlog is dropped, because it would hide that.
pub(crate) fn print_fatal(cause: impl Display) {
    if let Some(queue) = QUEUE.get() {
        queue.drop_long_backlog();
    }
    print_error(format_args!("error: {cause}"));
}

/// Waits until the queued lines are written, for at most [`FLUSH_TIMEOUT`].
pub(crate) fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("unnamed");
    let place = panic.location().map(ToString::to_string);
    let message = panic.payload_as_str().unwrap_or("no message");
    print_fatal(format_args!(
        "thread '{name}' panicked at {}: {message}",
        place.unwrap_or_default()
    ));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        backtrace.to_string().lines().for_each(print_error);
    }
    flush();
}

#[derive(Default)]
struct Queue {
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    entries: VecDeque<Entry>,
    /// The size of the lines in `entries`.
    bytes: usize,
    is_writing: bool,
}

enum Entry {
    Line(Vec<u8>),
    /// This many lines were dropped here.
    Dropped(u64),
}

impl Queue {
    fn start(mut sink: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = Arc::clone(&queue);
        let write = move || {
            loop {
                // There is nowhere to report that standard error is closed.
                let _ = sink.write_all(&shared.next_line());
            }
        };
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread.spawn(write)?;
        Ok(queue)
    }

    fn push(&self, line: &[u8]) {
        let backlog = &mut *self.backlog.lock();
        // An empty queue takes a line of any length.
        if backlog.bytes == 0 || backlog.bytes + line.len() <= MAX_QUEUED_BYTES {
            backlog.bytes += line.len();
            backlog.entries.push_back(Entry::Line(line.to_vec()));
        } else if let Some(Entry::Dropped(count)) = backlog.entries.back_mut() {
            *count += 1;
        } else {
            backlog.entries.push_back(Entry::Dropped(1));
        }
        self.changed.notify_all();
    }

    fn drop_long_backlog(&self) {
        let backlog = &mut *self.backlog.lock();
        if backlog.bytes > MAX_QUEUED_BYTES / 2 {
            let lines = backlog.entries.drain(..).map(|entry| match entry {
                Entry::Line(_) => 1,
                Entry::Dropped(count) => count,
            });
            let dropped = Entry::Dropped(lines.sum());
            backlog.entries.push_back(dropped);
            backlog.bytes = 0;
        }
    }

    /// Records that the previous line is written, and waits for the next.
    fn next_line(&self) -> Vec<u8> {
        let mut backlog = self.backlog.lock();
        backlog.is_writing = false;
        self.changed.notify_all();
        let entry = loop {
            match backlog.entries.pop_front() {
                Some(entry) => break entry,
                None => self.changed.wait(&mut backlog),
            }
        };
        backlog.is_writing = true;
        match entry {
            Entry::Line(line) => {
                backlog.bytes -= line.len();
                line
            }
            Entry::Dropped(count) => error_line(format_args!(
                "dropped {count} log lines, because standard error was not read fast enough"
            ))
            .into_bytes(),
        }
    }

    fn flush(&self) {
        let is_busy = |it: &mut Backlog| it.is_writing || !it.entries.is_empty();
        let backlog = &mut self.backlog.lock();
        self.changed.wait_while_for(backlog, is_busy, FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn every_line_is_written_in_order_or_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = Queue::start(writer).unwrap();
        let line = |number: usize| format!("{number:0999}");
        let total = 4 * MAX_QUEUED_BYTES / 1000;
        for number in 0..total {
            queue.push((line(number) + "\n").as_bytes());
        }
        assert!(queue.backlog.lock().bytes <= MAX_QUEUED_BYTES);
        // Nobody reads the pipe, so this has to give up.
        queue.flush();

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let (mut next, mut dropped) = (0, 0);
        while next < total {
            let read = lines.next().unwrap();
            if let Some(rest) = read.strip_prefix("dropped ") {
                let count: usize = rest.split(' ').next().unwrap().parse().unwrap();
                (next, dropped) = (next + count, dropped + count);
            } else {
                assert_eq!(read, line(next));
                next += 1;
            }
        }
        assert_eq!(next, total);
        assert!(dropped > 0 && total - dropped >= MAX_QUEUED_BYTES / 1000);
        queue.push(b"later\n");
        assert_eq!(lines.next().unwrap(), "later");
    }

    #[test]
    fn a_full_queue_makes_room_for_the_cause_of_an_exit() {
        let queue = Queue::default();
        (0..2048).for_each(|_| queue.push(&[b'x'; 1024]));
        queue.drop_long_backlog();
        queue.push(b"the cause");
        queue.drop_long_backlog();
        assert!(queue.next_line().starts_with(b"dropped 2048 "));
        assert_eq!(queue.next_line(), b"the cause");
    }

    /// Runs itself in a second process, because the hook and the queue are global.
    #[test]
    fn a_panic_is_logged_before_the_process_ends() {
        const CHILD: &str = "DD_TEST_PANICS";
        if std::env::var_os(CHILD).is_some() {
            start_queue().unwrap();
            (0..5000).for_each(print_error);
            let panicked = std::panic::catch_unwind(|| panic!("the cause"));
            std::process::exit(panicked.is_err().into());
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.arg("a_panic_is_logged_before_the_process_ends");
        let child = child.env(CHILD, "1").env("RUST_BACKTRACE", "0");
        let errors = String::from_utf8(child.output().unwrap().stderr).unwrap();
        let last = errors.lines().last().unwrap_or_default();
        assert!(
            last.contains("panicked at ") && last.ends_with("the cause"),
            "{last}"
        );
    }
}
