//! The subcommands, which manage certificates and data files or talk to a running node.

#[cfg(unix)]
mod admin;
mod certs;
mod data;
#[cfg(unix)]
mod key_words;
#[cfg(unix)]
mod report;

use std::process::ExitCode;

use crate::error::Failure;
#[cfg(unix)]
use admin::AdminCommand;
use certs::Certs;
use data::{Restore, Verify};

/// Subcommands, which run instead of a node.
#[derive(clap::Subcommand)]
pub(crate) enum Subcommand {
    Certs(Certs),
    Verify(Verify),
    Restore(Restore),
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
            #[cfg(unix)]
            Self::Admin(command) => return command.run(),
        }?;
        Ok(ExitCode::SUCCESS)
    }
}
