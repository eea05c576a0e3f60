//! Limits how much each excuse may cover, and how often each check may be excused, in the default seeds
//! and in a campaign.
//!
//! An excuse that grows, through a change to the harness or the product, turns checks off without
//! failing any. A ceiling is up to one and a half times the usual share, and at most halfway from that
//! to 100 %. It is higher if there are few samples, so that a change in traffic does not reach it.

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
        ("the documented time to replace a gateway has not passed", _) => 12.0,
        ("a link of the primary was broken for long", _) => 30.0,
        // A cut lasts for as long as QUIC may stay silent.
        ("the link is cut", SwarmKind::Quic) => 55.0,
        ("the read replica's source is down", SwarmKind::Quic) => 50.0,
        ("the network has had a fault", SwarmKind::Scaling) => 42.0,
        ("half of the voters may have vanished", SwarmKind::Scaling) => 21.0,
        ("all pods that had the data were lost", SwarmKind::Scaling) => 18.0,
        ("pods that held the write were lost before it had spread", SwarmKind::Scaling) => 13.0,
        ("a pod that may have been the leader was killed", SwarmKind::Scaling) => 10.0,
        ("fewer pods serve than the minimum", SwarmKind::Scaling) => 6.0,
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
        "a peer is behind, which slows writers" => 24.0,
        "the command is WAIT" => 12.0,
        "the rate limiter may have to lease units" => 5.0,
        // These come from a few seeds only.
        "a link of the primary was broken for long" => 20.0,
        "another node has just been the primary" => 6.0,
        "the documented failover time has not passed" => 18.0,
        "a majority lost its memory" => 10.0,
        "a node with a lease may be out of reach" => 50.0,
        "the other members are not all connected" => 50.0,
        "only a minority extended a session beside a full cache" => 25.0,
        "a GETDEL got no reply" => 40.0,
        "the reply to a trim was lost" => 50.0,
        "two nodes saved a session at once" => 15.0,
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

/// Returns the percentages of its attempts in which `check` may be excused, and may need that.
pub(crate) fn of_check(check: Check, swarm: Option<SwarmKind>) -> (f64, f64) {
    let name = check.to_string();
    let row = CHECKS.iter().find(|(listed, ..)| *listed == name);
    let (excused, needed) = match (row, swarm) {
        (Some((_, _, excused, needed)), Some(SwarmKind::Regions)) => (*excused, *needed),
        (Some((_, excused, _, needed)), _) => (*excused, *needed),
        (None, _) => OTHER_CHECKS,
    };
    (excused.into(), needed.into())
}

/// How often a check that is not listed may be excused, and may need that.
const OTHER_CHECKS: (u8, u8) = (25, 5);

/// How often each check may be excused without regions and with them, and how often it may need that.
#[rustfmt::skip]
const CHECKS: &[(&str, u8, u8, u8)] = &[
    ("bans: an earlier TTL ended a key whose later deadline was confirmed", 65, 65, 5),
    ("blocking pops: a blocked client got no reply", 83, 38, 10),
    ("blocking pops: a job did not arrive", 73, 90, 32),
    ("carts: a healthy node refused to update an expired key", 63, 94, 16),
    ("cluster: a command waited without a reason", 42, 28, 17),
    ("cluster: a majority call failed", 49, 49, 9),
    ("cluster: a majority lacks events that were on its disks", 25, 25, 13),
    ("cluster: a majority read missed a confirmed write", 25, 25, 6),
    ("cluster: a node next to a majority is still starting", 91, 53, 89),
    ("cluster: a pod became ready without the data", 25, 25, 12),
    ("cluster: a pod next to a majority refused to update an expired key", 49, 49, 5),
    ("cluster: a ready node did not serve a command", 25, 25, 7),
    ("cluster: a stop failed", 45, 45, 5),
    ("cluster: a stray was refused although it could have merged", 25, 25, 11),
    ("cluster: a write did not reach a connected node", 69, 94, 44),
    ("cluster: connected nodes did not confirm a write", 51, 95, 20),
    ("cluster: the leader was missing for too long", 68, 68, 24),
    ("cluster: the majority did not return", 42, 42, 14),
    ("cluster: the primary was missing for too long", 72, 72, 15),
    ("cluster: the shared limit is closed", 79, 79, 16),
    ("cluster: the writes of a pod that stopped cleanly are lost", 37, 37, 6),
    ("extensions: a healthy node refused to update an expired key", 63, 94, 16),
    ("extensions: an expired key was not announced in time", 73, 73, 35),
    ("handles: a healthy node refused to update an expired key", 92, 94, 16),
    ("lasting fault: the primary port of a healthy node did not answer", 25, 25, 7),
    ("lasting fault: the role had no leader", 25, 25, 9),
    ("leadership: a healthy candidate with a majority did not get a leader", 95, 98, 12),
    ("notifications: a delete was not notified", 87, 89, 10),
    ("notifications: a write was not notified", 69, 88, 21),
    ("presence: a connected node's service disappeared", 91, 98, 15),
    ("presence: a silent node's service stayed for too long", 82, 47, 5),
    ("primary: a healthy primary lost its term", 92, 93, 5),
    ("primary: a node next to a majority did not answer", 88, 96, 34),
    ("pub/sub: missed a message", 62, 86, 22),
    ("quorum: a majority read failed", 63, 92, 20),
    ("quorum: a majority write failed", 62, 94, 16),
    ("rate limit layer: responded with 503 next to a majority", 64, 95, 29),
    ("read replica: a write did not arrive", 79, 88, 41),
    ("read replica: the read replica has no working source", 58, 27, 14),
    ("rename: a rename did not arrive", 68, 91, 34),
    ("scripts: a script's write did not arrive", 77, 89, 37),
    ("sliding sessions: a load failed next to a majority", 72, 93, 27),
    ("sliding sessions: a request failed", 28, 25, 28),
    ("sliding sessions: a session ended although it was extended", 73, 58, 20),
    ("sliding sessions: an idle session did not expire", 34, 34, 5),
    ("subscriptions: a write did not arrive", 86, 90, 27),
    ("throttle: found no majority", 65, 94, 42),
    ("throttle: granted less than the limit", 32, 25, 5),
    ("trim: a trim did not arrive", 78, 78, 22),
    ("web sessions: a change waited for a member that had missed a login", 83, 93, 22),
    ("web sessions: a connected node accepted a session after its logout", 57, 85, 9),
    ("web sessions: a connected node missed a login", 69, 93, 15),
    ("web sessions: a request failed next to a majority", 72, 93, 27),
    ("web sessions: a slow request undid a confirmed change", 69, 93, 22),
];
