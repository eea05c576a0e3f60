//! Runs the line commands of `--file`, and then those of standard input.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use dd_lines::{LineError, TextLines};

use super::input::Input;
use super::interpreter::Interpreter;
use crate::error::Failure;
use crate::node::running::Running;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node";

/// The line commands of `--file`.
type CommandFile = TextLines<BufReader<File>>;

/// Opens the file of `--file`.
pub(crate) fn open_commands(path: &Path) -> Result<CommandFile, Failure> {
    let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(TextLines::new(BufReader::new(file)))
}

/// The sources of a node's line commands, and the lines of the file that have failed.
pub(crate) struct Session {
    file: Option<CommandFile>,
    input: Input,
    /// Whether the node keeps running after the end of `input`.
    ignores_eof: bool,
    /// The number of lines of `file` that got an error response.
    failed_lines: usize,
    /// The number of the first such line, starting at 1.
    first_failed_line: Option<usize>,
}

impl Session {
    pub(crate) fn new(file: Option<CommandFile>, input: Input, ignores_eof: bool) -> Self {
        Self {
            file,
            input,
            ignores_eof,
            failed_lines: 0,
            first_failed_line: None,
        }
    }

    /// Runs the commands on `node`, until one of them or the end of input stops it.
    pub(crate) async fn run(&mut self, node: &Arc<Running>) -> Result<(), Failure> {
        let mut interpreter = Interpreter::new(Arc::clone(node));
        if self.run_file(&mut interpreter).await? {
            self.run_input(&mut interpreter).await?;
        }
        Ok(())
    }

    /// Fails if a line of the file has failed, also if [`run`](Self::run) was cancelled.
    pub(crate) fn into_result(self) -> Result<(), Failure> {
        match (self.first_failed_line, self.failed_lines) {
            (None, _) => Ok(()),
            (Some(first), 1) => Err(format!("line {first} of --file failed").into()),
            (Some(first), count) => {
                Err(format!("{count} lines of --file failed, starting with line {first}").into())
            }
        }
    }

    /// Returns false if the node should stop.
    async fn run_file(&mut self, interpreter: &mut Interpreter) -> Result<bool, Failure> {
        for (number, line) in (1..).zip(self.file.take().into_iter().flatten()) {
            let failures = interpreter.failures();
            let keep_running = run_line(interpreter, line).await?;
            if interpreter.failures() > failures {
                self.failed_lines += 1;
                self.first_failed_line.get_or_insert(number);
            }
            if !keep_running {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn run_input(&mut self, interpreter: &mut Interpreter) -> Result<(), Failure> {
        while let Some(line) = self.input.line().await {
            if let Err(error @ LineError::Io { .. }) = &line
                && self.ignores_eof
            {
                tracing::warn!(
                    target: LOG_TARGET,
                    %error,
                    "failed to read standard input; the node keeps running"
                );
            } else if !run_line(interpreter, line).await? {
                return Ok(());
            }
        }
        if self.ignores_eof {
            tracing::info!(
                target: LOG_TARGET,
                "standard input ended; the node keeps running until it receives a signal"
            );
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

/// Runs one command line and prints the response. Returns false if the node should stop.
async fn run_line(
    interpreter: &mut Interpreter,
    line: Result<String, LineError>,
) -> Result<bool, Failure> {
    // A long file of commands that never wait must not keep a signal from stopping the node.
    tokio::task::coop::consume_budget().await;
    match line {
        Ok(line) => Ok(interpreter.execute(&line).await),
        Err(error @ LineError::Io { .. }) => Err(error.into()),
        Err(error) => {
            interpreter.reject(error.to_string()).await;
            Ok(true)
        }
    }
}
