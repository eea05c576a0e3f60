//! Keeps a cloned data directory from joining the cluster that it was copied from.
//!
//! A clone has the name, the saved members and often the secret of its original, but another
//! address. So a node at a new address looks at its seeds, and for its original:
//!
//! | Its seeds | The original answers | Nothing answers |
//! | --- | --- | --- |
//! | Include itself, and no other member | Forgets the saved addresses | The same |
//! | None | Forgets them | Keeps them |
//! | Any others | Refuses to join | Keeps them, because the seeds may be outdated |
//!
//! In Kubernetes, a pod starts before its Service resolves, so the node first waits for that.
//!
//! An empty address is saved like any other, is never dialled, and loses to a real one when rosters
//! merge. A clone thus stays apart after a restart, and a moved node learns the addresses again.
//! The members still count towards majorities.

#[cfg(test)]
mod tests;

use std::time::Duration;

use dd_gossip::{Member, NodeId};
use dd_transport_quic::QuicTransport;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Members;
use crate::cluster::error::JoinError;
use crate::data_dir::DataDir;

/// How long a node resolves its seeds, and how long it looks for its original.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node waits for seeds that don't resolve. Their names may have been retired.
const MAX_LOOKUP_WAIT: Duration = Duration::from_secs(60);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
const WAITING: &str = "this node's address has changed, so it waits up to a minute until its seeds \
                       resolve or a member connects: check the names of the seeds";

/// What a starting node can find out about its network. It accepts no connections yet.
pub(super) trait Network {
    /// Returns the sockets that `address` leads to, or none if it can't be resolved.
    async fn resolve(&self, address: &str) -> Vec<String>;

    fn is_own_socket(&self, socket: &str) -> bool;

    async fn has_namesake_at(&self, address: &str) -> bool;

    /// Starts to accept connections, and waits until one of `nodes` has connected.
    async fn accept_any(&self, nodes: &[NodeId]);
}

impl Network for QuicTransport {
    async fn resolve(&self, address: &str) -> Vec<String> {
        self.resolve(address)
            .await
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    fn is_own_socket(&self, socket: &str) -> bool {
        self.is_own_socket(socket)
    }

    async fn has_namesake_at(&self, address: &str) -> bool {
        self.has_namesake_at(address).await
    }

    async fn accept_any(&self, nodes: &[NodeId]) {
        self.start_accepting();
        self.connected_to_any(nodes).await;
    }
}

/// Where a node's seeds lead.
#[derive(Clone, Copy)]
struct Seeds {
    has_self: bool,
    /// Whether they include another saved member.
    has_member: bool,
    is_resolved: bool,
}

impl Seeds {
    /// Returns whether the seeds are the node's own. A copy has to be sure of that, because a name
    /// that does not resolve yet may lead to its original's cluster.
    fn are_own(self, is_copy: bool) -> bool {
        self.has_self && !self.has_member && (self.is_resolved || !is_copy)
    }

    fn are_undecided(self, is_copy: bool) -> bool {
        !self.is_resolved && !self.has_member && !self.are_own(is_copy)
    }
}

/// Clears the addresses in `saved`, or fails, if `node` seems to be a clone.
pub(super) async fn check_move(
    node: &NodeId,
    saved: &mut [Member],
    members: &Members,
    folder: &DataDir,
    network: &impl Network,
    progress: Option<&watch::Sender<String>>,
) -> Result<(), JoinError> {
    let Members::Found {
        seeds, advertise, ..
    } = members
    else {
        return Ok(());
    };
    let has_moved = |it: &&Member| it.node == *node && it.address != *advertise;
    let Some(previous) = saved.iter().find(has_moved).filter(|_| saved.len() > 1) else {
        return Ok(folder.remove_copy_marker()?);
    };
    let previous = previous.address.clone();
    let mut found = classify(seeds, advertise, saved, network).await;
    let was_refused = folder.has_copy_marker()?;
    let mut is_copy = was_refused;
    if !is_copy
        && !found.are_own(true)
        && timeout(PROBE_TIMEOUT, network.has_namesake_at(&previous)).await == Ok(true)
    {
        folder.write_copy_marker()?;
        is_copy = true;
    }
    let mut is_connected = false;
    if !was_refused && found.are_undecided(is_copy) {
        log!(warn, %node, ?seeds, "{WAITING}");
        if let Some(progress) = progress {
            progress.send_replace(WAITING.to_owned());
        }
        let lookups = async {
            while found.are_undecided(is_copy) {
                sleep(LOOKUP_INTERVAL).await;
                found = classify(seeds, advertise, saved, network).await;
            }
        };
        let names: Vec<_> = saved.iter().map(|member| member.node.clone()).collect();
        is_connected = tokio::select! {
            biased;
            _ = timeout(MAX_LOOKUP_WAIT, lookups) => false,
            () = network.accept_any(&names), if !is_copy => true,
        };
    }
    // A member that has connected may be a clone too. Either way, it has the right addresses.
    if found.are_own(is_copy) || is_connected || is_copy && seeds.is_empty() {
        log!(warn, %node, %previous, "this node's address has changed, so it only looks for its members at its seeds");
        saved.iter_mut().for_each(|member| member.address.clear());
        folder.remove_copy_marker()?;
    } else if is_copy {
        return Err(JoinError::Copied {
            node: node.clone(),
            original: previous,
            marker: folder.copy_marker(),
        });
    }
    Ok(())
}

async fn classify(
    seeds: &[String],
    advertise: &str,
    saved: &[Member],
    network: &impl Network,
) -> Seeds {
    let members = saved.iter().filter(|member| member.state.is_member());
    let addresses: Vec<_> = members.map(|member| member.address.clone()).collect();
    let ((targets, is_resolved), (members, _)) = tokio::join!(
        resolve_all(seeds, network),
        resolve_all(&addresses, network)
    );
    let is_own = |target: &String| target == advertise || network.is_own_socket(target);
    Seeds {
        has_self: targets.iter().any(is_own),
        has_member: targets.iter().any(|it| members.contains(it) && !is_own(it)),
        is_resolved,
    }
}

/// Returns `addresses` with the sockets that they lead to, and whether each leads to one.
async fn resolve_all(addresses: &[String], network: &impl Network) -> (Vec<String>, bool) {
    let mut targets = addresses.to_vec();
    let lookups = async {
        let mut is_resolved = true;
        for address in addresses {
            let sockets = network.resolve(address).await;
            is_resolved &= !sockets.is_empty();
            targets.extend(sockets);
        }
        is_resolved
    };
    let is_resolved = timeout(PROBE_TIMEOUT, lookups).await == Ok(true);
    (targets, is_resolved)
}
