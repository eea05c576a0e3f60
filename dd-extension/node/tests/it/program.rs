//! Helpers to spawn a `dd-node` process and talk to it.

use std::fs::File;
use std::io::Write;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use dd_testkit::process::{Process, node_command};

/// Timeout for responses. Much longer than any should take.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two polls, which leaves the processor to the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Arguments for a single-node cluster.
pub(crate) const ALONE: [&str; 5] = ["--dev", "secret", "--node", "a", "--bootstrap"];

/// Returns the arguments for a node that detects a failure in about three seconds. With a shorter
/// probe interval, a busy machine makes running nodes suspect each other.
pub(crate) fn dev<'a>(name: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    let dev = ["--dev", "secret", "--node", name, "--probe", "500"];
    [&dev[..], more].concat()
}

/// A running `dd-node` process. Killed when the test ends, even by a panic.
pub(crate) struct Program {
    pub(crate) process: Process,
    /// The first line that the process printed.
    pub(crate) first: String,
}

/// Builds a `dd-node` command with `arguments`, ignoring node settings in the test's environment.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = node_command(env!("CARGO_BIN_EXE_dd-node"));
    command.args(arguments).env_remove("RUST_LOG");
    command
}

/// Opens a pseudo-terminal. Input written to the first file can be read from the second.
pub(crate) fn terminal() -> (File, File) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let mut input = File::options();
    let input = input.read(true).write(true).open(name.to_str().unwrap());
    (terminal.into(), input.unwrap())
}

/// Runs `dd-node` to completion without input. Returns whether it succeeded, and its standard
/// error.
pub(crate) fn run(arguments: &[&str]) -> (bool, String) {
    let output = command(arguments).stdin(Stdio::null()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.success(), errors)
}

/// Polls until `is_done` returns true.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !is_done() {
        assert!(begin.elapsed() < TIMEOUT, "timed out: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Program {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::spawn(&mut command(arguments))
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut process = Process::start(command, Some).unwrap();
        let first = process.line().unwrap();
        Self { process, first }
    }

    /// Returns the node's listen address.
    pub(crate) fn address(&self) -> &str {
        self.first.rsplit(' ').next().unwrap()
    }

    pub(crate) fn send(&mut self, line: &str) {
        self.process.say(line).unwrap();
    }

    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) {
        let input = self.process.child.stdin.as_mut();
        input
            .expect("standard input is open")
            .write_all(bytes)
            .unwrap();
    }

    /// Sends `signal` to the process.
    pub(crate) fn signal(&self, signal: &str) {
        dd_testkit::process::signal(self.process.child.id(), signal).unwrap();
    }

    /// Reads the next output line.
    pub(crate) fn line(&mut self) -> String {
        self.process.line().unwrap()
    }

    /// Reads the next output line that does not start with `begin`.
    pub(crate) fn line_skipping(&mut self, begin: &str) -> String {
        loop {
            let line = self.line();
            if !line.starts_with(begin) {
                return line;
            }
        }
    }

    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.line()
    }

    /// Sends each command in `cases` and asserts its response.
    #[track_caller]
    pub(crate) fn answers(&mut self, cases: &[(&str, &str)]) {
        for (line, answer) in cases {
            assert_eq!(self.ask(line), *answer, "{line}");
        }
    }

    /// Sends `line` repeatedly until `predicate` accepts the response.
    pub(crate) fn ask_until(&mut self, line: &str, predicate: impl Fn(&str) -> bool) {
        let begin = Instant::now();
        loop {
            let answer = self.ask(line);
            if predicate(&answer) {
                return;
            }
            assert!(
                begin.elapsed() < TIMEOUT,
                "timed out; last response: {answer}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Kills the process without a graceful shutdown.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
    }

    /// Closes standard input.
    pub(crate) fn close(&mut self) {
        self.process.child.stdin = None;
    }

    /// Waits for the process to exit.
    pub(crate) fn end(&mut self) -> ExitStatus {
        self.process.end().unwrap()
    }
}
