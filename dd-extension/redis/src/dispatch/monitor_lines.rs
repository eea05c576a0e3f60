//! Formats the commands of a session for `MONITOR`.
//!
//! A session collects the lines of a command, including those of its script or transaction, and
//! only sends them once it has run. A command that is run again therefore appears once.

use std::time::{SystemTime, UNIX_EPOCH};

use dd_gossip::Database;
use dd_redis_commands::arguments::is;

use crate::command::{Command, Run};
use crate::state::monitors::CommandLines;
use crate::state::session::Session;
use crate::users::categories::Categories;

/// Size in bytes of one command's lines from which further arguments and calls are left out.
const MAX_COMMAND: usize = 1024 * 1024;
/// Maximum number of bytes that are shown of one argument.
const MAX_ARGUMENT: usize = 64 * 1024;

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
        if Categories::of(command.name).is_admin() {
            return;
        }
        let mut collected = self.monitor_lines.lock();
        if collected.bytes.len() >= MAX_COMMAND && !matches!(command.run, Run::Exec) {
            collected.omitted += 1;
            return;
        }
        self.report_omitted(&mut collected);
        let lines = &mut collected.bytes;
        self.begin_line(lines, database, in_script);
        for (at, arg) in argv.iter().enumerate() {
            if at > 0 && lines.len() >= MAX_COMMAND {
                lines.extend(format!(" \"... ({} more arguments)\"", argv.len() - at).bytes());
                break;
            }
            let shown = if is_secret(command, argv, at) {
                b"(redacted)"
            } else {
                *arg
            };
            quote(shown, lines);
        }
        lines.extend_from_slice(b"\r\n");
    }

    /// Appends the time and the source of a call to `lines`.
    fn begin_line(&self, lines: &mut Vec<u8>, database: Database, in_script: bool) {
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
    }

    /// Adds a line with the number of calls that were left out, if any were.
    fn report_omitted(&self, lines: &mut CommandLines) {
        if let omitted @ 1.. = std::mem::take(&mut lines.omitted) {
            self.begin_line(&mut lines.bytes, self.database, false);
            lines
                .bytes
                .extend(format!(" \"... ({omitted} more calls)\"\r\n").bytes());
        }
    }

    /// Sends the lines of the current command to the monitors if it `has_run`, and discards them.
    pub(crate) fn end_monitored_command(&mut self, has_run: bool) {
        let mut lines = std::mem::take(self.monitor_lines.get_mut());
        if has_run && !lines.bytes.is_empty() {
            self.report_omitted(&mut lines);
            self.shared
                .monitors
                .send(&lines.bytes, self.shared.raw.data_limit());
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
