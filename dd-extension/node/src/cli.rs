//! The command line of `dd-node`: either a subcommand or the options of a node.

use clap::Parser;

use crate::config::options::Args;
use crate::subcommands::Subcommand;

/// The output of `-h`. `--help` lists every option.
pub(crate) const SHORT_HELP: &str = "\
Runs a node of a replicated, Redis-compatible store.

Usage: dd-node [OPTIONS]
       dd-node COMMAND [OPTIONS]

Examples:
  # One node, to try it out
  dd-node --dev secret --node a --nodes 1 --redis localhost:6379 --data try/a

  # One of three nodes in production
  dd-node --node n1 --cluster shop --secret-file cluster-secret \\
      --nodes 3 --seed n1:7400,n2:7400,n3:7400 \\
      --listen '[::]:7400' --redis '[::]:6379' \\
      --redis-password-file password --data /var/lib/dd-node

  dd-node status --data try/a

Common options:
  --config FILE        Read options from a TOML file
  --node NAME          This node's name
  --secret-file FILE   The secret that all nodes share
  --nodes COUNT        Minimum number of nodes in the cluster
  --seed HOST:PORT     Addresses of the nodes
  --listen ADDRESS     UDP address for other nodes
  --redis ADDRESS      TCP address for Redis clients
  --data DIR           Keep the data on disk
  --in-memory          Keep the data only in memory
  --max-memory SIZE    Limit on the stored data, such as 4GB
  --metrics ADDRESS    TCP address for metrics and health probes

Commands:
  Setup      check, certs, renew
  Cluster    status, members, leave, remove
  Keys       keys, get, who, expire-all
  Backups    backup, verify, restore, restore-keys, revert, merge-aside
  Migration  import, export

See `dd-node --help` for all options, and `dd-node COMMAND --help` for a
command.
";

/// Text appended to `--help`.
const AFTER_HELP: &str = "\
Options can also be set with environment variables (DD_NODE_ plus the option name in upper case, \
such as DD_NODE_TOKEN_FILE) or in a --config file (such as `token-file = \"token\"`). Arguments \
override variables, and variables override the file. To give several values, separate them with \
commas in a variable, or use a list in the file.

The node stops on SIGTERM, SIGINT, the `quit` command, or the end of standard input, after \
handing its writes over to other nodes. It exits with 1 if those may be lost. A node that the \
cluster does not need, and that no seed names, also leaves the cluster.

If standard input is /dev/null or closed at startup, as in a container, the node runs until it \
receives a signal. Use --serve or --until-input-ends to choose either behaviour for any input.

SIGHUP stops the node if standard input is a terminal. Otherwise it reloads certificates, \
passwords, users, tokens and the --config file, like `dd-node renew`.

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
