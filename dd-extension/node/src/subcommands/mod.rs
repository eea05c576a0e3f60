//! The subcommands, which manage certificates and data files or talk to a running node.

#[cfg(unix)]
mod admin;
mod certs;
mod data;
#[cfg(unix)]
mod export;
mod import;
#[cfg(unix)]
mod key_words;
mod progress;
#[cfg(unix)]
mod report;

use std::process::ExitCode;

use crate::error::Failure;
#[cfg(unix)]
use admin::AdminCommand;
use certs::Certs;
use data::{Restore, Verify};
use import::Import;

/// Subcommands, which run instead of a node.
#[derive(clap::Subcommand)]
pub(crate) enum Subcommand {
    Certs(Certs),
    Verify(Verify),
    Restore(Restore),
    Import(Import),
    #[cfg(unix)]
    Export(export::Export),
    #[cfg(unix)]
    #[command(flatten)]
    Admin(AdminCommand),
}

impl Subcommand {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        match self {
            Self::Certs(certs) => certs.run(),
            Self::Verify(verify) => verify.run(),
            Self::Restore(restore) => restore.run(),
            Self::Import(import) => import.run(),
            #[cfg(unix)]
            Self::Export(export) => export.run(),
            #[cfg(unix)]
            Self::Admin(command) => return command.run(),
        }?;
        Ok(ExitCode::SUCCESS)
    }
}
