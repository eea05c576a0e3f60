//! The `export` subcommand, which writes a snapshot that Redis and Valkey can load.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write, stdout};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::Args;

use super::admin::NodeSelector;
use super::backup_source::BackupSource;
use super::progress::Progress;
use super::report::counted;
use crate::control::backup::{STDOUT, hide_from_others};
use crate::control::export::{Counts, Report, from_backup, from_node};
use crate::error::Failure;
use crate::process::output::print_error;

/// Size in bytes of the buffer for the file.
const BUFFER_SIZE: usize = 256 * 1024;
const APPEND_ONLY_NOTE: &str = "\
    note: Redis ignores and overwrites this file if it starts with `appendonly yes`. Start it with \
    `appendonly no`, run `CONFIG SET appendonly yes`, and let that finish before any restart";

/// Writes the keys of a running node or a backup as a snapshot (dump.rdb) for Redis 7.0 or later,
/// or Valkey. Names each key that cannot be exported completely, and then fails.
#[derive(Args)]
pub(crate) struct Export {
    /// The file to create, or - for standard output
    file: PathBuf,
    /// Export this backup (a directory, a .dd file, or - for standard input) instead of a running node
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    #[command(flatten)]
    node: NodeSelector,
}

impl Export {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let is_stdout = self.file == Path::new(STDOUT);
        let counts = match is_stdout {
            true => self.write_to_stdout()?,
            false => self.write_to_file()?,
        };
        let Counts {
            exported,
            incomplete,
            skipped,
            budget_counters,
        } = counts;
        let summary = match self.node.json {
            true => serde_json::to_string(&counts)?,
            false => format!(
                "exported: {exported}, of which incomplete: {incomplete}, skipped: {skipped}"
            ),
        };
        match is_stdout {
            true => print_error(summary),
            false => writeln!(stdout(), "{summary}")?,
        }
        if budget_counters > 0 {
            let counters = counted(budget_counters, "counter");
            print_error(format_args!(
                "note: left out {counters} of rate limits and other budgets"
            ));
        }
        if !self.node.json {
            print_error(APPEND_ONLY_NOTE);
        }
        match skipped + incomplete {
            0 => Ok(()),
            keys => Err(format!(
                "the file is valid, but lacks all or part of {}",
                counted(keys, "key")
            )
            .into()),
        }
    }

    fn write_to_stdout(&self) -> Result<Counts, Failure> {
        if stdout().is_terminal() {
            return Err("refusing to write a snapshot to a terminal: specify a file".into());
        }
        // Bypass the line buffering of `Stdout`.
        let out = File::from(stdout().as_fd().try_clone_to_owned()?);
        if let Err(error) = hide_from_others(&out) {
            print_error(format_args!(
                "warning: failed to make the file unreadable for other users: {error}"
            ));
        }
        self.write(&out)
    }

    /// Creates the file, which only gets its name once it is complete.
    fn write_to_file(&self) -> Result<Counts, Failure> {
        let in_file = |error: io::Error| format!("{}: {error}", self.file.display());
        // An existing snapshot may be the only copy of a Redis server's data.
        if self.file.symlink_metadata().is_ok() {
            let file = self.file.display();
            return Err(format!("{file} already exists: choose another name").into());
        }
        let path = std::path::absolute(&self.file).map_err(in_file)?;
        let directory = path.parent().unwrap_or(&path);
        let partial = tempfile::Builder::new()
            .prefix("partial-export-")
            .tempfile_in(directory)
            .map_err(in_file)?;
        let counts = self.write(partial.as_file())?;
        partial.as_file().sync_all().map_err(in_file)?;
        partial
            .persist_noclobber(&path)
            .map_err(|failed| in_file(failed.error))?;
        File::open(directory)
            .and_then(|directory| directory.sync_all())
            .map_err(in_file)?;
        Ok(counts)
    }

    fn write(&self, file: &File) -> Result<Counts, Failure> {
        let out = BufWriter::with_capacity(BUFFER_SIZE, file);
        let (mut progress, mut last) = (Progress::new(), Counts::default());
        if self.from.is_some() {
            progress.update(None, || "checking the backup".to_owned());
        }
        let mut report = |report| match report {
            Report::Progress(counts, part) => {
                last = counts;
                progress.update(Some(part), || format!("{} keys exported", counts.exported));
            }
            Report::Missing(text) => progress.print(text),
        };
        match &self.from {
            Some(backup) => {
                let backup = BackupSource::open(backup)?;
                from_backup(&backup.path, out, &mut report)
                    .map_err(|error| backup.describe(error))?;
            }
            None => from_node(&self.node.socket()?, out, &mut report)?,
        }
        Ok(last)
    }
}
