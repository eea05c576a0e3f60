//! Keeps a cloned data directory from dialling the cluster that it was copied from.
//!
//! A clone has the name, the saved members and often the secret of its original. Only its address and
//! its seeds differ, so a node whose address has changed lets its seeds decide whom it meets.

use std::time::Duration;

use dd_gossip::{Member, NodeId};
use dd_transport_quic::QuicTransport;
use tokio::time::timeout;

use super::Members;

/// How long a node resolves its seeds or, without any, looks for its original.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Clears the addresses in `saved` if that of `node` has changed. The members still count towards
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
    let forgets = match (seeds.is_empty(), transport) {
        (false, _) => timeout(PROBE_TIMEOUT, lead_to(seeds, saved, transport)).await != Ok(true),
        // Without seeds, the saved addresses are the only way to the cluster.
        (true, Some(transport)) => {
            timeout(PROBE_TIMEOUT, transport.has_namesake_at(&previous.address)).await == Ok(true)
        }
        (true, None) => false,
    };
    if forgets {
        log!(warn, %node, previous = %previous.address, "this node's address has changed, so it only looks for its members at its seeds");
        saved.iter_mut().for_each(|member| member.address.clear());
    }
}

/// Returns true if one of `seeds` is a `saved` address, so that the node asks for that cluster anyway.
async fn lead_to(seeds: &[String], saved: &[Member], transport: Option<&QuicTransport>) -> bool {
    let is_saved = |address: &String| saved.iter().any(|member| member.address == *address);
    if seeds.iter().any(is_saved) {
        return true;
    }
    let Some(transport) = transport else {
        return false;
    };
    for seed in seeds {
        let targets = transport.resolve(seed).await;
        if targets.iter().any(|target| is_saved(&target.to_string())) {
            return true;
        }
    }
    false
}
