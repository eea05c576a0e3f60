//! The options for joining a cluster.

use std::time::SystemTime;

/// Parses the value of `--bootstrap-until`. A duration is refused, because it would apply anew at
/// every start.
///
/// # Errors
///
/// Returns a message with the expected format.
pub fn parse_bootstrap_time(text: &str) -> Result<SystemTime, &'static str> {
    humantime::parse_rfc3339(text).map_err(
        |_| "expected a time in UTC, such as the output of `date -u -d '30 minutes' +%FT%TZ`",
    )
}

/// Returns what to do about an option of 0.1.8 that no longer exists, or `None` for any other.
/// `name` is that of its variable, without the prefix.
pub fn removed_option(name: &str) -> Option<&'static str> {
    Some(match name {
        "AUTOSCALE" | "LEAVE_ON_STOP" => {
            "this option no longer exists, because a node that is not needed always leaves when it \
             stops. Remove it, and if the node has no data directory, set --in-memory or \
             DD_NODE_IN_MEMORY=true"
        }
        "BOOTSTRAP_WITH_ALL" => {
            "this option no longer exists, because a bootstrap always waits for all nodes. Remove \
             it. To start a new cluster with only a majority, set --bootstrap-until or \
             DD_NODE_BOOTSTRAP_UNTIL to a time within the next hour"
        }
        "BOOTSTRAP" => {
            "this option no longer exists, because it started a second cluster after the loss of a \
             disk. For a single node, use --nodes 1 instead. Otherwise give all nodes --nodes and \
             the same seeds. To start a new cluster with only a majority of them, set \
             --bootstrap-until or DD_NODE_BOOTSTRAP_UNTIL to a time within the next hour"
        }
        _ => return None,
    })
}
