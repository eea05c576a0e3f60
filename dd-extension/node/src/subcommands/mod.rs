//! The subcommands, which manage certificates and data files or talk to a running node.

#[cfg(unix)]
mod admin;
mod backup_source;
mod certs;
mod check;
mod data;
#[cfg(unix)]
mod export;
mod import;
mod import_target;
mod import_tls;
#[cfg(unix)]
mod key_words;
mod progress;
mod redis_certs;
#[cfg(unix)]
mod report;

use std::process::ExitCode;

use crate::error::Failure;
#[cfg(unix)]
use admin::AdminCommand;
use certs::Certs;
use check::Check;
use data::{Restore, Verify};
use import::Import;

/// Subcommands, which run instead of a node.
#[derive(clap::Subcommand)]
pub(crate) enum Subcommand {
    Check(Check),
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
    pub(crate) async fn run(&self) -> Result<ExitCode, Failure> {
        match self {
            Self::Check(check) => check.run().await,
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
