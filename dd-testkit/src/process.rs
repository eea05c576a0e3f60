//! Spawns child processes and talks to them line by line.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Timeout when waiting for a line of output or for the process to exit.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks for process exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Process {
    /// The child. Its stdout has been taken to feed `lines`.
    pub child: Child,
    /// Lines of output that [`line`](Self::line) has not consumed yet.
    pub lines: Receiver<String>,
}

impl Process {
    /// Spawns `command`. Each line of output is passed to `filter` immediately, which can return
    /// `None` to hide it from [`line`](Self::line).
    ///
    /// # Errors
    ///
    /// Fails if the process cannot be spawned.
    pub fn start(
        command: &mut Command,
        mut filter: impl FnMut(String) -> Option<String> + Send + 'static,
    ) -> io::Result<Self> {
        let mut child = command.spawn()?;
        let (line, lines) = channel();
        // Read on a separate thread, so that waiting for a line can time out.
        if let Some(output) = child.stdout.take() {
            spawn(move || {
                let output_line = BufReader::new(output).lines().map_while(Result::ok);
                output_line
                    .filter_map(&mut filter)
                    .try_for_each(|output_line| line.send(output_line))
            });
        }
        Ok(Self { child, lines })
    }

    /// Writes `line` to the process's stdin.
    ///
    /// # Errors
    ///
    /// Fails if the process has exited or its stdin is closed.
    pub fn say(&mut self, line: &str) -> io::Result<()> {
        let input = self.child.stdin.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        input.write_all(format!("{line}\n").as_bytes())
    }

    /// Waits for the next line of output.
    ///
    /// # Errors
    ///
    /// Fails if the process has exited or prints nothing for a minute.
    pub fn line(&mut self) -> io::Result<String> {
        let line = self.lines.recv_timeout(TIMEOUT);
        line.map_err(|error| match error {
            RecvTimeoutError::Timeout => ErrorKind::TimedOut.into(),
            RecvTimeoutError::Disconnected => ErrorKind::UnexpectedEof.into(),
        })
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    ///
    /// Fails if it is still running after a minute.
    pub fn end(&mut self) -> io::Result<ExitStatus> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            sleep(EXIT_POLL_INTERVAL);
        }
        Err(ErrorKind::TimedOut.into())
    }

    /// Kills the process and returns its unread output.
    ///
    /// # Errors
    ///
    /// Fails if the OS refuses to kill the process.
    pub fn kill(&mut self) -> io::Result<Vec<String>> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(self.lines.iter().collect())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error here means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Builds a command for the node binary, without any `DD_NODE_*` variables from the environment.
pub fn node_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os() {
        if variable.to_string_lossy().starts_with("DD_NODE_") {
            command.env_remove(variable);
        }
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

/// Sends `signal`, such as `TERM`, to the process with the id `process`.
///
/// # Errors
///
/// Fails if the process or the signal does not exist.
pub fn signal(process: u32, signal: &str) -> io::Result<()> {
    // Use the shell builtin, because not every system has a `kill` binary.
    let mut shell = Command::new("sh");
    shell.args(["-c", "kill -s \"$0\" \"$1\"", signal, &process.to_string()]);
    match shell.status()?.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "kill -s {signal} {process} failed"
        ))),
    }
}
