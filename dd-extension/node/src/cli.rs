//! The command line of `dd-node`: either a subcommand or the options of a node.

use clap::Parser;

use crate::config::options::Args;
use crate::subcommands::Subcommand;

/// Text appended to `--help`.
const AFTER_HELP: &str = "\
Options can also be set with environment variables (DD_NODE_ plus the option name in upper case, \
such as DD_NODE_TOKEN_FILE) or in a --config file (such as `token-file = \"token\"`). Arguments \
override variables, and variables override the file. To give several values, separate them with \
commas in a variable, or use a list in the file.

The node stops on SIGTERM, SIGINT, the `quit` command, or the end of standard input, after \
handing its writes over to other nodes. If standard input is /dev/null or closed at startup, as \
in a container, the node runs until it receives a signal. Use --serve or --until-input-ends to \
choose either behaviour for any input.

SIGHUP stops the node if standard input is a terminal. Otherwise it reloads certificates, \
passwords and tokens, like `dd-node renew`.

Logs go to standard error. Set the RUST_LOG environment variable to filter them, such as \
RUST_LOG=info or RUST_LOG=warn,dd_transport_quic=debug. By default, only warnings and errors are \
logged.";

/// Runs a node of a replicated store. Reads commands from standard input; type `help` to list them.
#[derive(Parser)]
#[command(name = "dd-node", version, after_help = AFTER_HELP, args_conflicts_with_subcommands = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) subcommand: Option<Subcommand>,
    #[command(flatten)]
    pub(crate) args: Args,
}
