//! Problems with the progress of replication: lag, catching up and mixed versions.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_gossip::MemberState;

use super::{Diagnosis, ProblemKind, format_duration, listed};
use crate::Agreement;

/// Minimum replication lag at which a node is reported as lagging. Backpressure keeps the lag far
/// below this threshold.
const LAG_THRESHOLD: Duration = Duration::from_secs(3);

impl Diagnosis<'_> {
    /// Reports replication lag in both directions. The problem's node is the one that is behind.
    pub(super) fn check_lag(&mut self) {
        let (status, local) = (self.status, self.local());
        if status.replica.stays_behind {
            let text = format!("{local} keeps syncing, but does not catch up with the writes");
            let remedy = format!(
                "Write more slowly until it has, or give {local} a faster link or more CPU time. \
                 If it is a read replica, also check that its source is not short of memory"
            );
            self.report(ProblemKind::Lagging, text, remedy).node = Some(local.clone());
        }
        for peer in &status.replica.peers {
            // The connection to a crashed member outlives it, and it is already reported as down.
            let member = status.member(&peer.node);
            if member.is_some_and(|member| member.state == MemberState::Down) {
                continue;
            }
            // It is behind until it has loaded, and serves nobody meanwhile.
            if status.is_candidate(&peer.node) {
                continue;
            }
            let directions = [
                (&peer.node, local, peer.behind_by),
                (local, &peer.node, peer.ahead_by),
            ];
            for (behind, writer, lag) in directions {
                if lag < LAG_THRESHOLD {
                    continue;
                }
                let lag = format_duration(lag);
                let text = format!("{behind} is {lag} behind the writes of {writer}");
                let remedy = format!(
                    "Check the load on {behind} and the network between them, or write more \
                     slowly on {writer}. A crash of {writer} can lose the writes that no other \
                     member has"
                );
                self.report(ProblemKind::Lagging, text, remedy).node = Some(behind.clone());
            }
        }
    }

    /// Reports transient problems: an unfinished catch-up, members that are missing events, and
    /// mixed versions.
    pub(super) fn check_progress(&mut self) {
        let status = self.status;
        if status.replica.refused {
            let text = "this node is not ready, because the other members refuse it".to_owned();
            let remedy = "Fix the cause of the refusals. The node then catches up by itself";
            self.report(ProblemKind::Refused, text, remedy);
        } else if !status.replica.joined {
            let text = "this node has not joined a cluster, so it is not ready".to_owned();
            let remedy = match &status.transport_health.bootstrap_obstacle {
                Some(obstacle) => format!("It can't bootstrap a new one, because {obstacle}"),
                None if status.expected_nodes.is_some() => {
                    "It is looking for a member at its seeds. Check that they are running"
                        .to_owned()
                }
                None => "It waits for a member of the cluster. Check that its seeds are running. \
                    After a restart of all nodes there is no member, so they must form the cluster \
                    again: start each with `Swim::of_nodes` and seeds"
                    .to_owned(),
            };
            self.report(ProblemKind::NotJoined, text, remedy);
        } else if status.awaits_admission {
            let text = "this node has loaded the data, and waits to become a member".to_owned();
            let remedy = "Wait: it joins once a majority can take another member, and otherwise \
                after a few failure detection periods";
            self.report(ProblemKind::CatchingUp, text, remedy);
        } else if !status.replica.lost_with_data.is_empty() {
            let text = format!(
                "this node started empty, and can't reach the members that may have the data: {}",
                listed(&status.replica.lost_with_data)
            );
            let remedy = match status.stage.is_candidate() {
                true => {
                    "Start one of them, or fix the network. Otherwise this node soon searches \
                    for its cluster again"
                }
                false => {
                    "Start one of them, or fix the network. If they are gone for good, give \
                    up their data: remove them with `dd-node remove` (`Cluster::remove` in Rust), \
                    or restart this node without them in its static member list"
                }
            };
            self.report(ProblemKind::CatchingUp, text, remedy);
        } else if !status.replica.caught_up {
            let text = "this node has not caught up with the others yet".to_owned();
            self.report(ProblemKind::CatchingUp, text, "Wait: no action is needed");
        }
        if status.agreement() == Agreement::Behind {
            for peer in status.replica.peers.iter().filter(|peer| peer.up) {
                let member = status.member(&peer.node);
                let lacks = status.lacking(peer).unwrap_or(0);
                let is_reported = peer.behind_by >= LAG_THRESHOLD;
                if lacks > 0
                    && !is_reported
                    && member.is_some_and(|member| member.state.is_member())
                {
                    let events = if lacks == 1 { "event" } else { "events" };
                    let text = format!(
                        "{} is missing {lacks} {events} that this node has",
                        peer.node
                    );
                    let remedy = "Some lag is normal while nodes are writing. If it persists, \
                        check that node's load and the network to it";
                    self.report(ProblemKind::Behind, text, remedy).node = Some(peer.node.clone());
                }
            }
        }
        let members = status
            .members
            .iter()
            .filter(|member| member.state.is_member());
        let profiles = members.filter_map(|member| status.profiles.get(&member.node));
        let versions: BTreeSet<&str> = profiles.map(|profile| &*profile.version).collect();
        if versions.len() > 1 {
            let versions: Vec<&str> = versions.into_iter().collect();
            let text = format!("the nodes run versions {}", versions.join(" and "));
            self.report(
                ProblemKind::MixedVersions,
                text,
                "Continue the upgrade, one node at a time",
            );
        }
    }
}
