//! The programs in `dd-testkit/processes/checks/clients/failover`, which use job queues and PHP sessions.
//!
//! Each connects to `REDIS_URL`, makes one request per line of input, and exits when the input
//! ends. The line is a job ID or, for PHP, a session ID. The programs print these lines:
//!
//! | Line | Meaning |
//! | --- | --- |
//! | `acked ID` | The job was submitted. PHP prints `SESSION=COUNT`, with the count that it stored. |
//! | `failed` | The request failed, but may have taken effect. |
//! | `ran ID` | The program's worker ran the job. |
//! | `brpop` | The worker sent a `BRPOP`. It has one outstanding at most. |
//! | `popped ID` | The reply arrived. It has no ID if the queue stayed empty. |
//! | `retrying ID` | Celery failed to reserve the job that it had popped, and tries again. |

use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dd_processes::cargo::{is_installed, root};
use dd_processes::cluster::NODES;
use dd_processes::skip::skip;
use dd_testkit::process::Process;

use super::cli::Endpoint;
use super::history::{History, Phase};
use crate::redis_clients::{command, copy};

/// The session that PHP updates while nothing fails.
pub(super) const CALM_SESSION: &str = "calm";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framework {
    BullMq,
    Celery,
    Sidekiq,
    Php,
}

impl Framework {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::BullMq => "BullMQ",
            Self::Celery => "Celery",
            Self::Sidekiq => "Sidekiq",
            Self::Php => "PHP",
        }
    }

    /// Starts the program on the host of `endpoint`, with its log in the directory `logs`.
    pub(super) fn start(
        self,
        endpoint: &Endpoint,
        history: &History,
        logs: &Path,
    ) -> Result<Client> {
        let words: &[&str] = match self {
            Self::BullMq => &["node", "bullmq_jobs.js"],
            Self::Celery => &["environment/bin/python", "celery_jobs.py"],
            Self::Sidekiq => &["sidekiq", "-r", "./sidekiq_jobs.rb", "-c", "1"],
            Self::Php => &["php", "sessions.php"],
        };
        let (name, host, history) = (self.name(), endpoint.host, history.clone());
        let log = File::create(logs.join(format!("{name}-{}.log", NODES[host])))?;
        let mut command = endpoint.command(words);
        let process = Process::start(command.current_dir(folder()).stderr(log), move |line| {
            history.record(name, host, &line);
            (line.starts_with("acked ") || line == "failed").then_some(line)
        });
        Ok(Client {
            framework: self,
            host,
            process: process.with_context(|| format!("starting {name}"))?,
        })
    }
}

/// A running program. Dropping this kills it.
pub(super) struct Client {
    framework: Framework,
    host: usize,
    process: Process,
}

impl Client {
    /// Makes one request after another until the run stops.
    pub(super) fn run(&mut self, history: &History, interval: Duration) -> Result<()> {
        let (name, node) = (self.framework.name(), NODES[self.host]);
        for number in 0.. {
            let id = match (self.framework, history.phase()) {
                (_, Phase::Stopped) => break,
                (Framework::Php, Phase::Calm) => CALM_SESSION.to_owned(),
                (Framework::Php, Phase::Faults) => "faults".to_owned(),
                _ => format!("{node}-{number}"),
            };
            history.record(name, self.host, &format!("sent {id}"));
            let outcome = self.process.say(&id).and_then(|()| self.process.line());
            outcome.with_context(|| format!("{name} on {node} did not finish the request {id}"))?;
            sleep(interval);
        }
        Ok(())
    }
}

/// Installs the programs and their libraries, and returns all frameworks.
pub(super) fn install() -> Result<&'static [Framework]> {
    copy(
        &root().join("dd-testkit/processes/checks/clients/failover"),
        &folder(),
    )?;
    run("python3 -m venv environment")?;
    run("environment/bin/pip install --quiet --requirement requirements.txt")?;
    run("npm install --silent --no-audit --no-fund")?;
    Ok(&[
        Framework::BullMq,
        Framework::Celery,
        Framework::Sidekiq,
        Framework::Php,
    ])
}

/// Runs the linter of each program's language.
pub(crate) fn lint(languages: Languages) -> Result<()> {
    let (tools, lines) = match languages {
        Languages::PythonJavascript => (
            ["python3", "npm"],
            [
                "environment/bin/ruff check --extend-select ANN001,ANN2 celery_jobs.py",
                "node_modules/.bin/eslint bullmq_jobs.js eslint.config.js",
            ],
        ),
        Languages::RubyPhp => (
            ["rubocop", "phpcs"],
            [
                "rubocop --disable-pending-cops sidekiq_jobs.rb",
                "phpcs --standard=PSR12 sessions.php",
            ],
        ),
    };
    if let Some(missing) = tools.into_iter().find(|tool| !is_installed(tool)) {
        return skip(
            "linting the failover clients",
            &format!("{missing} is missing"),
        );
    }
    install()?;
    lines.into_iter().try_for_each(run)
}

/// The clients to lint. The gate leaves out those whose linters nothing else needs.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Languages {
    PythonJavascript,
    RubyPhp,
}

fn folder() -> PathBuf {
    root().join("target/redis-clients/failover")
}

fn run(line: &str) -> Result<()> {
    let words: Vec<_> = line.split(' ').collect();
    let status = command(&folder(), &words).status();
    let status = status.with_context(|| format!("starting {line}"))?;
    ensure!(status.success(), "{line} failed: {status}");
    Ok(())
}
