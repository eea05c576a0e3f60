//! `MONITOR`: sends each command that this node runs to the clients that watch.
//!
//! A session collects the lines of a command, including those of its script or transaction, and
//! only sends them once it has run. A command that is run again therefore appears once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use dd_gossip::Database;
use dd_redis_commands::arguments::is;
use dd_redis_protocol::Reply;
use parking_lot::Mutex;

use crate::command::Command;
use crate::state::clients::Client;
use crate::state::session::Session;
use crate::users::categories::Categories;

/// Maximum size in bytes of the lines that wait for one client, which is disconnected beyond that.
const MAX_QUEUED: usize = 16 * 1024 * 1024;
/// Size in bytes of one command's lines from which further arguments and calls are left out.
const MAX_COMMAND: usize = 1024 * 1024;
/// Maximum number of bytes that are shown of one argument.
const MAX_ARGUMENT: usize = 64 * 1024;

/// The clients that have sent `MONITOR`.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    count: AtomicUsize,
    all: Mutex<Vec<Arc<Feed>>>,
}

#[derive(Debug)]
struct Feed {
    client: Arc<Client>,
    /// Encoded replies.
    queued: Mutex<Vec<u8>>,
    is_dropped: AtomicBool,
}

/// A client's registration, which ends when this is dropped.
pub(crate) struct Monitor(Arc<Monitors>, Arc<Feed>);

impl Monitors {
    #[inline]
    pub(crate) fn are_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn add(self: &Arc<Self>, client: &Arc<Client>) -> Monitor {
        let feed = Arc::new(Feed {
            client: Arc::clone(client),
            queued: Mutex::default(),
            is_dropped: AtomicBool::new(false),
        });
        self.all.lock().push(Arc::clone(&feed));
        self.count.fetch_add(1, Ordering::Relaxed);
        Monitor(Arc::clone(self), feed)
    }

    fn send(&self, lines: &[u8]) {
        for feed in self.all.lock().iter() {
            let (mut queued, buffers) = (feed.queued.lock(), &feed.client.buffers);
            if queued.len() + lines.len() > MAX_QUEUED {
                if !feed.is_dropped.swap(true, Ordering::Relaxed) {
                    let client = feed.client.address();
                    log!(target: "connection", warn, %client, "disconnected a MONITOR client that did not read fast enough");
                }
                buffers.evict();
                continue;
            }
            queued.extend_from_slice(lines);
            buffers.monitored.store(queued.len(), Ordering::Release);
            buffers.wakeup.wake();
        }
    }
}

impl Monitor {
    /// Appends the queued lines to `reply`.
    pub(crate) fn drain(&self, reply: &mut Reply) {
        let mut queued = self.1.queued.lock();
        self.1.client.buffers.monitored.store(0, Ordering::Release);
        reply.append_raw(&std::mem::take(&mut *queued));
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.0.all.lock().retain(|it| !Arc::ptr_eq(it, &self.1));
        self.0.count.fetch_sub(1, Ordering::Relaxed);
        self.1.client.buffers.monitored.store(0, Ordering::Release);
    }
}

impl Session {
    /// Adds the call `argv` of `command` to the lines of the current command, if anyone is
    /// watching.
    #[inline]
    pub(crate) fn note_call(
        &self,
        command: &Command,
        argv: &[&[u8]],
        database: Database,
        in_script: bool,
    ) {
        if self.shared.monitors.are_any() {
            self.add_line(command, argv, database, in_script);
        }
    }

    #[cold]
    fn add_line(&self, command: &Command, argv: &[&[u8]], database: Database, in_script: bool) {
        let mut lines = self.monitor_lines.lock();
        if Categories::of(command.name).is_admin() || lines.len() >= MAX_COMMAND {
            return;
        }
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let (seconds, micros, index) = (now.as_secs(), now.subsec_micros(), database.index());
        let source = if in_script {
            "lua".to_owned()
        } else {
            self.client.address()
        };
        lines.extend(format!("+{seconds}.{micros:06} [{index} {source}]").bytes());
        for (at, arg) in argv.iter().enumerate() {
            if lines.len() >= MAX_COMMAND {
                lines.extend(format!(" \"... ({} more arguments)\"", argv.len() - at).bytes());
                break;
            }
            let shown = if is_secret(command, argv, at) {
                b"(redacted)"
            } else {
                *arg
            };
            quote(shown, &mut lines);
        }
        lines.extend_from_slice(b"\r\n");
    }

    /// Sends the lines of the current command to the monitors if it `has_run`, and discards them.
    pub(crate) fn end_monitored_command(&mut self, has_run: bool) {
        let lines = std::mem::take(self.monitor_lines.get_mut());
        if has_run && !lines.is_empty() {
            self.shared.monitors.send(&lines);
        }
    }
}

/// Returns true if the argument of `argv` at `position` is a user name or a password.
fn is_secret(command: &Command, argv: &[&[u8]], position: usize) -> bool {
    let mut previous = argv[..position].iter().rev().take(2);
    command.logs_in.is_some()
        && (command.name == "auth" && position > 0 || previous.any(|it| is(it, "AUTH")))
}

/// Appends a space and `arg` in quotes, with the escapes that Redis uses.
fn quote(arg: &[u8], line: &mut Vec<u8>) {
    line.extend_from_slice(b" \"");
    for &byte in arg.iter().take(MAX_ARGUMENT) {
        match byte {
            b'"' | b'\\' => line.extend([b'\\', byte]),
            b'\n' => line.extend(b"\\n"),
            b'\r' => line.extend(b"\\r"),
            b'\t' => line.extend(b"\\t"),
            0x07 => line.extend(b"\\a"),
            0x08 => line.extend(b"\\b"),
            b' '..=b'~' => line.push(byte),
            _ => line.extend(format!("\\x{byte:02x}").bytes()),
        }
    }
    if let more @ 1.. = arg.len().saturating_sub(MAX_ARGUMENT) {
        line.extend(format!("... ({more} more bytes)").bytes());
    }
    line.push(b'"');
}
