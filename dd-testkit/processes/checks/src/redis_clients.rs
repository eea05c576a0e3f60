//! `cargo xtask redis-clients`: runs Redis clients in other languages, which write to one of three
//! nodes and read from another.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};

use dd_processes::cargo::root;
use dd_processes::cluster::{Cluster, NODES, Settings};
use dd_processes::skip::skip;

/// Test three nodes with the Redis client libraries of several languages
///
/// The test programs are in dd-testkit/processes/checks/clients, and their dependencies are installed into
/// target/redis-clients. A language is skipped with a message if it is not installed or its
/// libraries cannot be installed. If the CI variable is set, that is a failure instead.
#[derive(Debug, Args)]
pub(crate) struct RedisClients {
    /// Languages to test [default: all]
    languages: Vec<Language>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Language {
    Shell,
    Python,
    Node,
    Go,
    Java,
}

impl Language {
    /// Returns the commands that install the dependencies, and the command that runs the test
    /// program. All of them run in the program's directory.
    fn commands(self) -> (&'static [&'static [&'static str]], &'static [&'static str]) {
        match self {
            Self::Shell => (&[&["redis-cli", "--version"]], &["bash", "main.sh"]),
            Self::Python => (
                &[
                    &["python3", "-m", "venv", "environment"],
                    &[
                        "environment/bin/pip",
                        "install",
                        "--quiet",
                        "--requirement",
                        "requirements.txt",
                    ],
                ],
                &["environment/bin/python", "main.py"],
            ),
            Self::Node => (
                &[&["npm", "install", "--silent", "--no-audit", "--no-fund"]],
                &["node", "main.js"],
            ),
            Self::Go => (&[&["go", "build", "-o", "main"]], &["./main"]),
            Self::Java => (
                &[&["mvn", "--quiet", "--batch-mode", "package"]],
                &["java", "-cp", "target/classes:target/libraries/*", "Main"],
            ),
        }
    }

    /// Runs this language's test program against the nodes at `addresses`. Returns `false` if its
    /// setup failed and it was skipped.
    fn run(self, addresses: &[String]) -> Result<bool> {
        let name = format!("{self:?}").to_lowercase();
        let folder = root().join("target/redis-clients").join(&name);
        copy(
            &root()
                .join("dd-testkit/processes/checks/clients")
                .join(&name),
            &folder,
        )?;
        let (install, run) = self.commands();
        for step in install {
            let status = command(&folder, step).status();
            if !status.is_ok_and(|status| status.success()) {
                skip(&name, &format!("`{}` failed", step.join(" ")))?;
                return Ok(false);
            }
        }
        let status = command(&folder, run)
            .args(addresses)
            .env("REDIS_GUIDE", root().join("docs/redis.md"))
            .status();
        let status = status.with_context(|| format!("starting {}", run.join(" ")))?;
        ensure!(
            status.success(),
            "{name}: {} failed: {status}",
            run.join(" ")
        );
        println!("{name}: all replies were correct.");
        Ok(true)
    }
}

/// Returns the command `words`, which runs in `folder`.
pub(crate) fn command(folder: &Path, words: &[&str]) -> Command {
    // Use the full path for programs in `folder`, so that the working directory does not matter.
    let program = Some(folder.join(words[0])).filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| words[0].into()));
    command.current_dir(folder).args(&words[1..]);
    command
}

/// Copies the directory `from` into `to`, recursively.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("making {}", to.display()))?;
    for entry in fs::read_dir(from).with_context(|| format!("reading {}", from.display()))? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), &to).with_context(|| format!("writing {}", to.display()))?;
        }
    }
    Ok(())
}

impl RedisClients {
    pub(crate) fn run(&self) -> Result<()> {
        let mut cluster = Cluster::start(Settings {
            redis: true,
            ..Settings::default()
        })?;
        let addresses = (0..NODES.len()).map(|at| Ok(cluster.node(at)?.redis()?.to_owned()));
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        let all = match &self.languages[..] {
            [] => Language::value_variants(),
            some => some,
        };
        let mut done = 0;
        for language in all {
            done += usize::from(language.run(&addresses)?);
        }
        if done == 0 {
            bail!("none of the languages is installed; install one of them, or redis-cli");
        }
        Ok(())
    }
}
