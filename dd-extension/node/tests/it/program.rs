//! Helpers to spawn a `dd-node` process and talk to it.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use dd_testkit::free_address;
use dd_testkit::process::{Process, node_command};
use parking_lot::Mutex;
use tempfile::TempDir;

/// Timeout for responses. Much longer than any should take.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two polls, which leaves the processor to the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Arguments for a single-node cluster.
pub(crate) const ALONE: [&str; 5] = ["--dev", "secret", "--node", "a", "--nodes=1"];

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
    /// Set for a [single node that can grow](Self::first).
    seeds: Option<Seeds>,
}

/// The seeds that a test has given to a single node, and the directory of its options file.
struct Seeds {
    folder: TempDir,
    addresses: Mutex<Vec<String>>,
}

/// The name of the options file in that directory.
const SEEDS_FILE: &str = "seeds.toml";

/// Replaces the file at `path` in one step, because a node may be reading it.
fn replace_file(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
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
        Self {
            process,
            first,
            seeds: None,
        }
    }

    /// Starts a node whose `arguments` include `--nodes=1`, so that others can be
    /// [invited](Self::invite) to join it.
    pub(crate) fn first(arguments: &[&str]) -> Self {
        Self::spawn_first(&mut command(arguments), Self::spawn)
    }

    /// Like [`first`](Self::first) if `command` has the argument `--nodes=1`, and otherwise like
    /// [`spawn`](Self::spawn).
    pub(crate) fn spawn_any(command: &mut Command) -> Self {
        match command.get_args().any(|argument| argument == "--nodes=1") {
            true => Self::spawn_first(command, Self::spawn),
            false => Self::spawn(command),
        }
    }

    /// Like [`first`](Self::first), for a `command` that `spawn` starts.
    pub(crate) fn spawn_first(
        command: &mut Command,
        spawn: impl FnOnce(&mut Command) -> Self,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(SEEDS_FILE);
        replace_file(&file, "");
        let mut node = spawn(command.env("DD_NODE_CONFIG", file));
        let addresses = Mutex::new(vec![node.address().to_owned()]);
        node.seeds = Some(Seeds { folder, addresses });
        node
    }

    /// Wraps a `child` whose output the test reads itself, after it has printed `first`.
    pub(crate) fn of(child: Child, first: &str) -> Self {
        let lines = std::sync::mpsc::channel().1;
        Self {
            process: Process { child, lines },
            first: first.trim().to_owned(),
            seeds: None,
        }
    }

    /// Adds `address` to the seeds of this [first](Self::first) node, so that it admits the node
    /// that listens there.
    pub(crate) fn admit(&self, address: &str) {
        let seeds = self.seeds.as_ref().expect("started with `first`");
        let mut addresses = seeds.addresses.lock();
        addresses.push(address.to_owned());
        let file = seeds.folder.path().join(SEEDS_FILE);
        replace_file(&file, &format!("seed = {addresses:?}"));
        self.signal("HUP");
    }

    /// [Admits](Self::admit) a free address. Returns the option with which one node listens there,
    /// and has this node as its seed.
    pub(crate) fn invite(&self) -> String {
        let address = free_address().unwrap();
        self.admit(&address.to_string());
        let folder = self.seeds.as_ref().unwrap().folder.path();
        let file = folder.join(format!("{}.toml", address.port()));
        let options = format!("listen = '{address}'\nseed = '{}'", self.address());
        replace_file(&file, &options);
        format!("--config={}", file.display())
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
