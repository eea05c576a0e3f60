//! A Redis client on one host, which is a `redis-cli` process and so supports TLS.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use dd_processes::cluster::PollTimeout;
use dd_testkit::process::Process;

pub(super) const PASSWORD: &str = "6f1c0b7e52d94a38b0e7c41d9a5f2386";
/// How long a client waits for a reply. Shorter than a failover, so that some clients give up.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A Redis port of one node, as seen by the clients on its host.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) host: usize,
    /// The words that run a command on the host.
    pub(super) wrapper: [String; 4],
    pub(super) port: u16,
    /// The server's self-signed certificate, if it uses TLS.
    pub(super) certificate: Option<PathBuf>,
}

impl Endpoint {
    /// Returns a command that runs `words` on the host, with `REDIS_URL` set to this port.
    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.wrapper[0]);
        command.args(&self.wrapper[1..]).args(words);
        let mut scheme = "redis";
        if let Some(certificate) = &self.certificate {
            scheme = "rediss";
            command.env("SSL_CERT_FILE", certificate);
            command.env("NODE_EXTRA_CA_CERTS", certificate);
        }
        let url = format!("{scheme}://default:{PASSWORD}@127.0.0.1:{}", self.port);
        command.env("REDIS_URL", url);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    }

    /// Starts a `redis-cli` that reads commands from its input, and prints replies as CSV.
    /// Connection errors go to the same output.
    pub(super) fn start_cli(&self) -> Result<Process> {
        self.start_cli_with(&[])
    }

    /// Like [`start_cli`](Self::start_cli), with further `arguments`.
    pub(super) fn start_cli_with(&self, arguments: &[&str]) -> Result<Process> {
        let script = r#"exec redis-cli --csv --no-auth-warning -u "$REDIS_URL" "$@" 2>&1"#;
        let mut command = self.command(&["sh", "-c", script, "sh"]);
        if let Some(certificate) = &self.certificate {
            command.arg("--cacert").arg(certificate);
        }
        Process::start(command.args(arguments), Some).context("starting redis-cli")
    }
}

/// A client that reconnects after a failure.
pub(super) struct Cli<'a> {
    endpoint: &'a Endpoint,
    process: Option<Process>,
}

impl<'a> Cli<'a> {
    pub(super) fn new(endpoint: &'a Endpoint) -> Self {
        Self {
            endpoint,
            process: None,
        }
    }

    /// Sends `command` once. Returns the reply as CSV, or else why there was none, in which case
    /// the command may or may not have run.
    pub(super) fn ask(&mut self, command: &str) -> Result<Result<String, String>> {
        let mut process = match self.process.take() {
            Some(process) => process,
            None => self.endpoint.start_cli()?,
        };
        if let Err(error) = process.say(command) {
            return Ok(Err(error.to_string()));
        }
        Ok(match process.lines.recv_timeout(REPLY_TIMEOUT) {
            Ok(line) if is_value(&line) => {
                self.process = Some(process);
                Ok(line.replace('"', ""))
            }
            Ok(error) => Err(error),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Repeats `command` until it succeeds.
    pub(super) fn insist(&mut self, command: &str) -> Result<String> {
        let timeout = PollTimeout::begin();
        loop {
            match self.ask(command)? {
                Ok(reply) => return Ok(reply),
                Err(error) => timeout.wait(format_args!("{command:.30} still fails: {error}"))?,
            }
        }
    }
}

/// Returns whether `line` is a successful reply, as opposed to an error message.
fn is_value(line: &str) -> bool {
    line.starts_with('"') || line.starts_with("NULL") || line.parse::<u64>().is_ok()
}
