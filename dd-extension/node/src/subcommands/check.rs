//! The `check` subcommand, which validates a node's configuration.

use std::ffi::OsString;
use std::io::{Write, stdout};
use std::path::Path;

use clap::Args;

use crate::config::check::validate;
use crate::config::sources::{DEFAULT_CONFIG, parse_node};
use crate::error::Failure;

/// Validates a node's options, certificates, secrets and users without starting it. Changes nothing,
/// so it is safe while the node is running.
#[derive(Args)]
pub(crate) struct Check {
    /// The node's options, such as --config FILE. Environment variables apply as they do to a node.
    /// Defaults to the configuration file of the package
    #[arg(
        value_name = "OPTION",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    options: Vec<OsString>,
}

impl Check {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut options = self.options.clone();
        if options.is_empty()
            && std::env::var_os("DD_NODE_CONFIG").is_none()
            && Path::new(DEFAULT_CONFIG).exists()
        {
            options = vec!["--config".into(), DEFAULT_CONFIG.into()];
        }
        let (args, _) = parse_node(options.into_iter())?;
        validate(&args).await?;
        writeln!(
            stdout(),
            "the options and the files that they name are valid"
        )?;
        Ok(())
    }
}
