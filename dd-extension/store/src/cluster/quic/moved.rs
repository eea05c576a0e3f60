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
//! An empty address is saved like any other, is never dialled, and loses to a real one when rosters
//! merge. A clone thus stays apart after a restart, and a moved node learns the addresses again.
//! The members still count towards majorities.

use std::time::Duration;

use dd_gossip::{Member, NodeId};
use dd_transport_quic::QuicTransport;
use tokio::time::timeout;

use super::Members;
use crate::cluster::error::JoinError;
use crate::data_dir::DataDir;

/// How long a node resolves its seeds, and how long it looks for its original.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a starting node can find out about its network. It accepts no connections yet.
pub(super) trait Network {
    /// Returns the sockets that `address` leads to, or none if it can't be resolved.
    async fn resolve(&self, address: &str) -> Vec<String>;

    fn is_own_socket(&self, socket: &str) -> bool;

    async fn has_namesake_at(&self, address: &str) -> bool;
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
}

/// Where a node's seeds lead.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seeds {
    /// To the node itself, and to no other saved member.
    Own,
    Others,
}

/// Clears the addresses in `saved`, or fails, if `node` seems to be a clone.
pub(super) async fn check_move(
    node: &NodeId,
    saved: &mut [Member],
    members: &Members,
    folder: &DataDir,
    network: &impl Network,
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
    let found = classify(seeds, advertise, saved, network).await;
    let mut is_copy = folder.has_copy_marker()?;
    if !is_copy
        && found != Seeds::Own
        && timeout(PROBE_TIMEOUT, network.has_namesake_at(&previous)).await == Ok(true)
    {
        folder.write_copy_marker()?;
        is_copy = true;
    }
    if found == Seeds::Own || is_copy && seeds.is_empty() {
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
    let mut targets = seeds.to_vec();
    let resolve = async {
        for seed in seeds {
            targets.extend(network.resolve(seed).await);
        }
    };
    // After a timeout, go by the seeds that have resolved.
    let _ = timeout(PROBE_TIMEOUT, resolve).await;
    let is_own = |target: &String| target == advertise || network.is_own_socket(target);
    let is_member = |target: &String| {
        saved
            .iter()
            .any(|member| member.state.is_member() && member.address == *target)
    };
    if targets.iter().any(|it| is_member(it) && !is_own(it)) {
        Seeds::Others
    } else if targets.iter().any(is_own) {
        Seeds::Own
    } else {
        Seeds::Others
    }
}
