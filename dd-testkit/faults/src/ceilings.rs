//! Limits how much each excuse may cover in the default seeds, and in a campaign.
//!
//! An excuse that grows, through a change to the harness or the product, turns checks off without
//! failing any. Each ceiling is about one and a half times the usual share, and more for an excuse
//! with few samples, so that a new workload or a change in traffic does not reach it.

use crate::SwarmKind;
use crate::checks::{Check, Excuse};

/// Returns the percentage that `excuse` may take of the checks in which it occurs, in classic
/// seeds or in those of a `swarm`.
pub(crate) fn of_excuse(excuse: Excuse, swarm: Option<SwarmKind>) -> f64 {
    match swarm {
        None => classic(excuse),
        Some(kind) => in_storms(excuse, kind),
    }
}

/// Storms leave less time without faults, so some excuses cover more than in classic seeds.
fn in_storms(excuse: Excuse, kind: SwarmKind) -> f64 {
    match (excuse, kind) {
        // Only the check of a node's start has this excuse there.
        ("the node is cut off from the majority", SwarmKind::Registry) => 90.0,
        ("the node is cut off from the majority", _) => 55.0,
        // Gateways need many links, and nodes wait three times as long for a silent member.
        ("a gateway may be changing", _) => 37.0,
        ("the links to a majority are too slow or busy", SwarmKind::Regions) => 52.0,
        ("the node is starting", SwarmKind::Regions) => 38.0,
        ("the primary may be failing over", SwarmKind::Regions) => 93.0,
        ("the primary may have been out of reach", SwarmKind::Regions) => 97.0,
        // A cut lasts for as long as QUIC may stay silent.
        ("the link is cut", SwarmKind::Quic) => 55.0,
        ("the read replica's source is down", SwarmKind::Quic) => 50.0,
        ("the network has had a fault", SwarmKind::Scaling) => 42.0,
        ("half of the voters may have vanished", SwarmKind::Scaling) => 21.0,
        ("all pods that had the data were lost", SwarmKind::Scaling) => 18.0,
        ("pods that held the write were lost before it had spread", SwarmKind::Scaling) => 9.0,
        ("a pod that may have been the leader was killed", SwarmKind::Scaling) => 6.0,
        ("fewer pods serve than the minimum", SwarmKind::Scaling) => 5.0,
        ("the node is starting", _) => 26.0,
        ("the node is paused", _) => 4.0,
        ("the rate limiter may have to lease units", _) => 12.0,
        ("no member could have been the source", _) => 45.0,
        ("the read replica's source is down", _) => 30.0,
        ("the other members are not all connected", _) => 78.0,
        _ => classic(excuse),
    }
}

fn classic(excuse: Excuse) -> f64 {
    match excuse {
        "the link is cut" => 42.0,
        "the node is cut off from the majority" => 25.0,
        "the links to a majority are too slow or busy" => 15.0,
        "the link delays frames for too long" => 8.0,
        "a node is receiving a third node's backlog" => 6.0,
        "the link is busy" => 4.0,
        // A third of the seeds acknowledge from disk.
        "a disk that has to confirm is sick" => 6.0,
        "the node is starting" => 9.0,
        "a peer is behind, which slows writers" => 18.0,
        "the command is WAIT" => 12.0,
        "the rate limiter may have to lease units" => 5.0,
        // These come from a few seeds only.
        "the primary may be failing over" => 82.0,
        "the primary may have been out of reach" => 90.0,
        "the documented failover time has not passed" => 18.0,
        "the role may be failing over" => 25.0,
        "a majority lost its memory" => 10.0,
        "a node with a lease may be out of reach" => 50.0,
        "the other members are not all connected" => 50.0,
        "only a minority extended a session beside a full cache" => 25.0,
        "a GETDEL got no reply" => 40.0,
        "the reply to a trim was lost" => 50.0,
        "the majority that had the extension has changed" => 40.0,
        "the network loses probes" => 25.0,
        "no member could have been the source" => 35.0,
        "the read replica has just found its source" => 5.0,
        "the read replica is ahead of its source" => 15.0,
        "the read replica's source is down" => 15.0,
        "a restarted node may have no vote yet" => 12.0,
        "the backup may have deleted keys" => 35.0,
        "the power failed before a disk had to have it" => 5.0,
        "the node reports that it is syncing" => 8.0,
        "the node could not correct its clock yet" => 6.0,
        // One gap in a thousand checks would be many times today's rate.
        "the partition has leaked" => 0.1,
        _ => 3.0,
    }
}

pub(crate) fn of_check(_: Check, _: Option<SwarmKind>) -> (f64, f64) {
    (100.0, 100.0)
}
