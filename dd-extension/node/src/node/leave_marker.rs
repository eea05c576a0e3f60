//! The marker file that keeps a node from rejoining after `dd-node leave`.
//!
//! Docker and Kubernetes restart an exited process immediately, which would undo the leave. A node
//! that finds the marker waits instead of joining.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::left";
/// Name of the marker file in the data directory.
const FILE: &str = "left";
/// The message that explains why a node with the marker is idle.
pub(crate) const WAITING_MESSAGE: &str = "\
    this node left its cluster with `dd-node leave` and is waiting. Restart it with --rejoin to \
    join again";

/// Creates the marker in the data directory `folder`.
#[cfg(unix)]
pub(crate) fn create(folder: &Path) {
    let path = folder.join(FILE);
    if let Err(error) = fs::write(&path, format!("{WAITING_MESSAGE}\n")) {
        tracing::warn!(
            target: LOG_TARGET,
            path = %path.display(),
            %error,
            "failed to record that this node left; it will rejoin if restarted with this data \
             directory"
        );
    }
}

/// Returns true if `folder` contains the marker.
pub(crate) fn exists(folder: &Path) -> bool {
    folder.join(FILE).exists()
}

/// Removes the marker after the node has rejoined.
pub(crate) fn remove(folder: &Path) {
    let path = folder.join(FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(
                target: LOG_TARGET,
                path = %path.display(),
                %error,
                "failed to remove the leave marker; delete this file, or the node will wait \
                 instead of joining on its next start"
            );
        }
        _ => {}
    }
}
