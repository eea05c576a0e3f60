//! Keeps a cloned data directory from dialling the cluster that it was copied from.
//!
//! A clone has the name, the saved members and often the secret of its original. Only its address
//! and its seeds differ. A node at a new address counts as a clone if none of its seeds is a
//! member, and they either include the node itself, or its original answers at the previous
//! address.

use std::time::Duration;

use dd_gossip::{Member, NodeId};
use dd_transport_quic::QuicTransport;
use tokio::time::timeout;

use super::Members;

/// How long a node resolves its seeds, and how long it looks for its original.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Clears the addresses in `saved` if `node` seems to be a clone. The members still count towards
/// majorities. `transport` is `None` on a simulated network.
///
/// An empty address is saved like any other, is never dialled, and loses to a real one when rosters
/// merge. A clone thus stays apart after a restart, and a moved node learns the addresses again.
pub(super) async fn forget_addresses_if_moved(
    node: &NodeId,
    saved: &mut [Member],
    members: &Members,
    transport: Option<&QuicTransport>,
) {
    let Members::Found {
        seeds, advertise, ..
    } = members
    else {
        return;
    };
    let has_moved = |it: &&Member| it.node == *node && it.address != *advertise;
    let Some(previous) = saved.iter().find(has_moved).filter(|_| saved.len() > 1) else {
        return;
    };
    let targets = timeout(PROBE_TIMEOUT, resolve(seeds, transport)).await;
    let targets = targets.unwrap_or_else(|_| seeds.clone());
    let is_own = |target: &String| {
        target == advertise || transport.is_some_and(|it| it.is_own_socket(target))
    };
    let is_member = |target: &String| {
        (saved.iter()).any(|member| member.state.is_member() && member.address == *target)
    };
    let forgets = if targets.iter().any(|it| is_member(it) && !is_own(it)) {
        // The node asks for that cluster anyway.
        false
    } else if targets.iter().any(is_own) {
        true
    } else if let Some(transport) = transport {
        // The seeds may just be outdated, and the saved addresses the only way to the cluster.
        timeout(PROBE_TIMEOUT, transport.has_namesake_at(&previous.address)).await == Ok(true)
    } else {
        false
    };
    if forgets {
        log!(warn, %node, previous = %previous.address, "this node's address has changed, so it only looks for its members at its seeds");
        saved.iter_mut().for_each(|member| member.address.clear());
    }
}

/// Returns `seeds`, and the sockets that they lead to.
async fn resolve(seeds: &[String], transport: Option<&QuicTransport>) -> Vec<String> {
    let mut targets = seeds.to_vec();
    if let Some(transport) = transport {
        for seed in seeds {
            let sockets = transport.resolve(seed).await;
            targets.extend(sockets.iter().map(ToString::to_string));
        }
    }
    targets
}
