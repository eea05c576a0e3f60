//! Diagnoses problems of a node and its cluster. The status page, `dd-node status`, the metrics and
//! applications all use this list.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime};

use dd_gossip::{ExpiredValuesKept, Member, MemberState, NOBODY_ANSWERED, NodeId, Region};

use crate::status::is_late;
use crate::status::stocks::total_units;
use crate::{Agreement, CertificateState, StoreStatus};

/// How long a refusal is listed after it was reported. A persistent refusal is reported only once,
/// so it stays listed while the member is disconnected.
const REFUSAL_RETENTION: Duration = Duration::from_secs(10 * 60);
/// How long deleted files are listed. A cleanup job may run again the next day.
const DELETION_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a process stall is listed.
const STALL_RETENTION: Duration = Duration::from_secs(10 * 60);
/// How long to ignore clock skew after a stall, because peers' timestamps were read late.
const SKEW_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Minimum clock skew to report, in milliseconds.
const SKEW_THRESHOLD_MS: u64 = 1000;
/// Replication lag from which a peer is reported. Backpressure keeps it far below this.
const LAG_THRESHOLD: Duration = Duration::from_secs(3);
/// Maximum number of names listed in one message.
const MAX_LISTED_NAMES: usize = 5;

const PARTITION_HEALS: &str =
    "Both sides keep working and merge their data when the partition heals";

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Something is broken, or one more failure would lose data or availability. Act now.
    Critical,
    /// Something will fail, or a program or machine is misbehaving. Act soon.
    Warning,
    /// A transient condition that needs no action.
    Note,
}

/// Formats as in `/status.json`: `critical`, `warning` or `note`.
impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

/// The kind of a problem. Variants are ordered from most to least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// A peer had a different state despite having seen the same events.
    Diverged,
    /// This read replica has no source.
    NoSource,
    /// At least half of the other members are unreachable.
    CutOff,
    /// All members of a region are unreachable.
    RegionSilent,
    /// A member is down.
    MemberDown,
    /// The cluster has fewer nodes than configured, and one more failure would lose the majority.
    NodesMissing,
    /// A member is out of memory.
    OutOfMemory,
    /// This node's process is close to its memory ceiling, so the node rejects its own clients.
    MemoryCeiling,
    /// A member can't write to its disk.
    DiskFails,
    /// This node's certificate has expired.
    CertificateEnded,
    /// This node refused a peer, or was refused by one.
    Refused,
    /// A member is up, but this node can't reach it.
    NotConnected,
    /// Replication from this node to a region is lagging.
    RegionLate,
    /// A peer is several seconds behind this node's writes, or this node is behind a peer's.
    Lagging,
    /// This node is close to its memory limit.
    MemoryLow,
    /// This node started with more data than its memory limit, and uses a higher one for now.
    MemoryLimitRaised,
    /// This node is short of memory, and cannot delete its expired values.
    ExpiredValuesKept,
    /// This node is low on disk space.
    DiskLow,
    /// A clock is wrong.
    ClockWrong,
    /// Another program deleted files in this node's data directory.
    FilesDeleted,
    /// This node's certificate expires soon.
    CertificateEndsSoon,
    /// This node detected damage in its replica and reset it.
    Reset,
    /// More members are up than the cluster is configured to have.
    TooManyNodes,
    /// A data file of this node was set aside, and may hold writes that the store lacks.
    SetAside,
    /// A stock (a budget that is not refilled) cannot be spent until its units are recounted.
    StockUncounted,
    /// A crashed process held units of a stock (a budget that is not refilled). They cannot be
    /// spent until the stock is recounted.
    UnitsWrittenOff,
    /// A key has values of several types.
    TypeConflict,
    /// This node hasn't finished its initial catch-up.
    CatchingUp,
    /// This process recently stalled.
    #[doc(alias("process stall"))]
    StoodStill,
    /// A member has just stopped responding.
    Suspect,
    /// A member is missing writes.
    Behind,
    /// Members run different versions.
    MixedVersions,
}

impl ProblemKind {
    #[cfg(feature = "metrics")]
    pub(crate) const ALL: [Self; 32] = [
        Self::Diverged,
        Self::NoSource,
        Self::CutOff,
        Self::RegionSilent,
        Self::MemberDown,
        Self::NodesMissing,
        Self::OutOfMemory,
        Self::MemoryCeiling,
        Self::DiskFails,
        Self::CertificateEnded,
        Self::Refused,
        Self::NotConnected,
        Self::RegionLate,
        Self::Lagging,
        Self::MemoryLow,
        Self::MemoryLimitRaised,
        Self::ExpiredValuesKept,
        Self::DiskLow,
        Self::ClockWrong,
        Self::FilesDeleted,
        Self::CertificateEndsSoon,
        Self::Reset,
        Self::TooManyNodes,
        Self::SetAside,
        Self::StockUncounted,
        Self::UnitsWrittenOff,
        Self::TypeConflict,
        Self::CatchingUp,
        Self::StoodStill,
        Self::Suspect,
        Self::Behind,
        Self::MixedVersions,
    ];

    /// Returns the severity of this kind of problem.
    pub fn severity(self) -> Severity {
        if self <= Self::CertificateEnded {
            Severity::Critical
        } else if self <= Self::TypeConflict {
            Severity::Warning
        } else {
            Severity::Note
        }
    }
}

/// Formats as in `/status.json`, for example `member_down`.
impl fmt::Display for ProblemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

/// A problem and its remedy. See [`StoreStatus::problems`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// The affected node, if the problem concerns a single node.
    pub node: Option<NodeId>,
    /// When the problem began, if known.
    pub since: Option<SystemTime>,
    /// A short description, without a trailing period.
    pub text: String,
    /// How to fix the problem, in full sentences.
    pub remedy: String,
    /// A command that applies the remedy, if there is one.
    pub command: Option<String>,
}

impl Problem {
    /// Returns the problem's severity.
    pub fn severity(&self) -> Severity {
        self.kind.severity()
    }
}

/// Formats the description, remedy and command on one line.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.text, self.remedy)?;
        match &self.command {
            Some(command) => write!(f, ": {command}"),
            None => Ok(()),
        }
    }
}

impl StoreStatus {
    /// Returns all problems, most urgent first, as shown by the status page and `dd-node status`.
    /// The list is empty if the node is healthy.
    ///
    /// ```
    /// # fn example(store: dd_extension::Store) -> Result<(), dd_extension::StoreError> {
    /// for problem in store.problems()? {
    ///     eprintln!("{:?}: {problem}", problem.severity());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn problems(&self) -> Vec<Problem> {
        let mut diagnosis = Diagnosis {
            status: self,
            now: SystemTime::now(),
            found: Vec::new(),
        };
        diagnosis.check_data();
        diagnosis.check_stocks();
        diagnosis.check_members();
        diagnosis.check_clocks();
        diagnosis.check_resources();
        diagnosis.check_memory_ceiling();
        diagnosis.check_raised_memory_limit();
        diagnosis.check_lag();
        diagnosis.check_expired_values();
        diagnosis.check_progress();
        // The sort is stable, so problems of the same kind stay ordered by node.
        diagnosis.found.sort_by_key(|problem| problem.kind);
        diagnosis.found
    }
}

struct Diagnosis<'s> {
    status: &'s StoreStatus,
    now: SystemTime,
    found: Vec<Problem>,
}

impl<'s> Diagnosis<'s> {
    fn report(
        &mut self,
        kind: ProblemKind,
        text: String,
        remedy: impl Into<String>,
    ) -> &mut Problem {
        let problem = Problem {
            kind,
            node: None,
            since: None,
            text,
            remedy: remedy.into(),
            command: None,
        };
        self.found.push(problem);
        let last = self.found.len() - 1;
        &mut self.found[last]
    }

    fn local(&self) -> &'s NodeId {
        &self.status.replica.node
    }

    fn check_data(&mut self) {
        let status = self.status;
        for (node, since) in &status.diverged {
            let text = format!(
                "{node} has a different state than this node despite having seen the same events"
            );
            let remedy = "The memory of one of the two nodes is corrupted. With three or more \
                nodes, the corrupted replica is reset automatically. With two, stop the \
                faulty node and restart it with an empty data directory";
            let problem = self.report(ProblemKind::Diverged, text, remedy);
            (problem.node, problem.since) = (Some(node.clone()), Some(*since));
        }
        for repair in &status.repairs {
            let damage = format!("{:?}", repair.damage).to_lowercase();
            let text = format!("this node detected damage in its replica ({damage}) and reset it");
            let remedy = match repair.unshared {
                0 => {
                    "Nothing was lost. If this happens again, test the machine's memory".to_owned()
                }
                lost => {
                    format!("{lost} of this node's writes may be lost. See the log for details")
                }
            };
            self.report(ProblemKind::Reset, text, remedy).since = Some(repair.at);
        }
        for file in status.disk.iter().flat_map(|disk| &disk.set_aside) {
            let text = format!(
                "{} may contain writes that are missing from the store",
                file.display()
            );
            let remedy = "This node set the file aside after a reset or damage. Delete it to \
                discard those writes, or merge them back in";
            let problem = self.report(ProblemKind::SetAside, text, remedy);
            problem.node = Some(status.replica.node.clone());
            problem.command = Some("dd-node merge-aside".to_owned());
        }
        for key in &status.conflicts {
            let text = format!("the key {key:?} has values of several types");
            let remedy =
                "Applications disagree about its type: fix one of them, then delete the key";
            self.report(ProblemKind::TypeConflict, text, remedy);
        }
    }

    fn check_stocks(&mut self) {
        let stocks = &self.status.stocks;
        let subject = |first: &str, count: usize| match count - 1 {
            0 => format!("the stock {first:?}"),
            more => format!("the stock {first:?} and {more} more"),
        };
        if let Some(first) = stocks.uncounted.first() {
            let subject = subject(first, stocks.uncounted.len());
            let text = format!("{subject} cannot be sold until a count completes");
            let remedy = "Unless a count is running, call `count` in the application";
            self.report(ProblemKind::StockUncounted, text, remedy);
        }
        if let Some((first, _)) = stocks.written_off.first() {
            let subject = subject(first, stocks.written_off.len());
            let units = total_units(&stocks.written_off);
            let text = format!("up to {units} units of {subject} were written off");
            let remedy = "A process ended while it held them. Call `count` in the application to \
                put the unsold ones back on sale";
            self.report(ProblemKind::UnitsWrittenOff, text, remedy);
        }
    }

    fn check_members(&mut self) {
        let status = self.status;
        if status.is_reader && status.source().is_none() {
            let text = "this read replica has no source".to_owned();
            let remedy = "It keeps serving its last state. Check that one of its seeds is running \
                and reachable from this machine";
            self.report(ProblemKind::NoSource, text, remedy).since = status.alone_since;
        }
        let others = status.members.iter();
        let others: Vec<&Member> = others
            .filter(|member| member.node != *self.local() && member.state.is_member())
            // A read replica lists its candidate sources as down until one accepts.
            .filter(|member| !status.is_reader || member.state == MemberState::Up)
            .collect();
        let refused = self.check_refusals();
        let silent = self.check_partitions(&others);
        let up = others.iter().filter(|member| member.state.is_alive());
        let (up, all) = (up.count() + 1, others.len() + 1);
        let majority = all / 2 + 1;
        if let Some(nodes) = status.expected_nodes
            && all < nodes
            && up == majority
            && !status.is_reader
        {
            let text = format!("the cluster has {all} of its {nodes} nodes");
            let remedy = format!(
                "One more failure would lose the majority. Start the missing nodes or, if the \
                 cluster should have only {all}, restart each node with --nodes {all}"
            );
            self.report(ProblemKind::NodesMissing, text, remedy);
        }
        let answering = others
            .iter()
            .filter(|member| member.state == MemberState::Up);
        let answering = answering.count() + 1;
        if let Some(nodes) = status.expected_nodes
            && answering > nodes
            && !status.is_reader
        {
            let text = format!("{answering} members are up, but --nodes is {nodes}");
            let remedy = format!(
                "Restart each node with --nodes {all}, or run `dd-node leave` on the extra ones"
            );
            self.report(ProblemKind::TooManyNodes, text, remedy);
        }
        for member in others {
            let node = &member.node;
            if silent.contains(node) || refused.contains(node) {
                continue;
            }
            let peer = status.replica.peers.iter().find(|peer| peer.node == *node);
            let kind = match member.state {
                MemberState::Down => ProblemKind::MemberDown,
                MemberState::Suspect => ProblemKind::Suspect,
                _ if peer.is_some_and(|peer| peer.up) => continue,
                _ => ProblemKind::NotConnected,
            };
            let since = status.state_since(node);
            let problem = match kind {
                ProblemKind::MemberDown => {
                    let then = match up.cmp(&majority) {
                        Ordering::Less => ", but calls that need a majority fail",
                        Ordering::Equal => ", but one more failure would lose the majority",
                        Ordering::Greater => "",
                    };
                    let remedy = format!(
                        "Start it, or fix its network: nothing is lost{then}. Remove it only \
                         if it is gone permanently"
                    );
                    let problem = self.report(kind, format!("{node} is down"), remedy);
                    problem.command = Some(format!("dd-node remove {node}"));
                    problem
                }
                ProblemKind::Suspect => {
                    let text = format!("{node} has just stopped responding");
                    self.report(kind, text, "Wait a few seconds")
                }
                _ => {
                    let text = format!("{node} is up, but this node cannot reach it");
                    let remedy = "Fix the network between the two nodes: UDP must be allowed in both \
                         directions";
                    self.report(kind, text, remedy)
                }
            };
            (problem.node, problem.since) = (Some(node.clone()), since);
        }
        for region in status.regions.iter().filter(|region| is_late(region)) {
            let lag = format_duration(region.lag.unwrap_or_default());
            let text = format!("this node's writes take {lag} to reach {}", region.region);
            let remedy =
                "Check the network between the regions, and the load on that region's nodes";
            self.report(ProblemKind::RegionLate, text, remedy);
        }
    }

    /// Reports and returns members that became unreachable together. A network partition is more
    /// likely than several simultaneous node failures, so removing them would be a mistake.
    fn check_partitions(&mut self, others: &[&'s Member]) -> BTreeSet<&'s NodeId> {
        let with = |state| others.iter().filter(move |member| member.state == state);
        let (up, down) = (
            with(MemberState::Up).count(),
            with(MemberState::Down).count(),
        );
        let is_silent = |member: &&&Member| member.state != MemberState::Up;
        let silent: Vec<&NodeId> = others.iter().filter(is_silent).map(|m| &m.node).collect();
        let local = self.status.member(self.local());
        let local = local.and_then(|local| local.region.as_ref());
        if down > 1 && down == others.len() {
            let text = "no other node responds: this node may be partitioned".to_owned();
            let remedy =
                format!("Fix this node's network, and do not remove any node. {PARTITION_HEALS}");
            self.report(ProblemKind::CutOff, text, remedy).since = self.since(&silent);
            return silent.into_iter().collect();
        }
        let mut regions: BTreeMap<&Region, Vec<&Member>> = BTreeMap::new();
        for member in others {
            if let Some(region) = member
                .region
                .as_ref()
                .filter(|region| local.is_some_and(|local| local != *region))
            {
                regions.entry(region).or_default().push(member);
            }
        }
        regions.retain(|_, there| {
            there.len() > 1 && there.iter().all(|member| member.state != MemberState::Up)
        });
        let mut found = BTreeSet::new();
        for (region, there) in regions {
            let there: Vec<&NodeId> = there.into_iter().map(|member| &member.node).collect();
            let text = format!("no member of {region} responds: that region may be partitioned");
            let remedy = format!("Fix the network, and do not remove any node. {PARTITION_HEALS}");
            self.report(ProblemKind::RegionSilent, text, remedy).since = self.since(&there);
            found.extend(there);
        }
        // A node that has just started doesn't know the regions of members that are down.
        if found.is_empty() && down > 1 && silent.len() > up {
            let all = others.len() + 1;
            let text = format!(
                "{} of {all} members are not responding: {}",
                silent.len(),
                listed(&silent)
            );
            // If containers are replaced within seconds, all the old ones are down before any is
            // removed in favor of its successor.
            let are_replaced = (self.status.expected_nodes).is_some_and(|nodes| up + 1 >= nodes);
            let remedy = if are_replaced {
                format!(
                    "The expected number of nodes is up. If these members were replaced under \
                     new names, remove them, and in future make a node leave if its name will \
                     not be reused. Otherwise fix the network, and do not remove any node. \
                     {PARTITION_HEALS}"
                )
            } else {
                format!(
                    "The network may be partitioned: fix it, and do not remove any node. \
                    {PARTITION_HEALS}"
                )
            };
            self.report(ProblemKind::CutOff, text, remedy).since = self.since(&silent);
            found.extend(silent);
        }
        found
    }

    /// Returns the earliest time at which one of `nodes` became unreachable.
    fn since(&self, nodes: &[&NodeId]) -> Option<SystemTime> {
        let since = nodes
            .iter()
            .filter_map(|node| self.status.state_since(node));
        since.min()
    }

    /// Reports refusals, and returns the members that are disconnected because of one.
    ///
    /// A failed connection attempt is ignored once the member at that address is connected. An
    /// unanswered attempt is ignored too, because the member is already reported as down.
    fn check_refusals(&mut self) -> BTreeSet<&'s NodeId> {
        let status = self.status;
        let is_connected = |node: &NodeId| {
            let mut peers = status.replica.peers.iter();
            peers.any(|peer| peer.node == *node && peer.up)
        };
        let has_met = status.replica.peers.iter().any(|peer| peer.up);
        // For each reason: its latest occurrence and all affected peers.
        let mut reasons: BTreeMap<&str, (SystemTime, BTreeSet<&str>)> = BTreeMap::new();
        let mut refused = BTreeSet::new();
        for ((peer_label, reason), at) in status.refusals.iter().zip(&status.refused_at) {
            let is_recent = self.now.duration_since(*at).unwrap_or_default() < REFUSAL_RETENTION;
            let member = status
                .members
                .iter()
                .find(|member| identifies(member, peer_label));
            let is_resolved = match member {
                _ if reason.starts_with(NOBODY_ANSWERED) => {
                    member.is_some() || peer_label.starts_with("seed ") && has_met
                }
                // A bare node name means that a connected peer misbehaved, so reconnecting doesn't
                // clear it.
                Some(member) if member.node.as_str() != peer_label => is_connected(&member.node),
                _ => false,
            };
            let away =
                member.filter(|member| !is_connected(&member.node) && member.state.is_member());
            if is_resolved || !is_recent && away.is_none() {
                continue;
            }
            refused.extend(away.map(|member| &member.node));
            let (last, all) = reasons.entry(reason).or_insert((*at, BTreeSet::new()));
            *last = (*last).max(*at);
            all.insert(peer_label);
        }
        for (reason, (last, all)) in reasons {
            let all: Vec<&str> = all.into_iter().collect();
            let is_silence = reason.starts_with(NOBODY_ANSWERED);
            let how = if is_silence {
                "is unreachable"
            } else {
                "was refused"
            };
            let text = format!("{} {how}", listed(&all));
            let problem = self.report(ProblemKind::Refused, text, reason);
            problem.since = Some(last);
        }
        refused
    }

    /// Reports clocks that differ from the median. With only two clocks, we can't tell which is
    /// wrong.
    fn check_clocks(&mut self) {
        const REMEDY: &str = "Correct the clock, and keep it synchronized with NTP";
        if let Some((ended, lasted)) = self.status.standstill {
            let ago = self.now.duration_since(ended).unwrap_or_default();
            if ago < STALL_RETENTION {
                let text = format!("this process stalled for {}", format_duration(lasted));
                let remedy = "Its machine was suspended, migrated or overloaded. Other nodes \
                    consider a node down if it stalls for several seconds";
                self.report(ProblemKind::StoodStill, text, remedy).since = Some(ended);
            }
            if ago < SKEW_GRACE_PERIOD {
                return;
            }
        }
        let peers = self.status.replica.peers.iter();
        let skews = peers.filter_map(|peer| {
            let member = self.status.member(&peer.node)?;
            Some((peer.skew?, &peer.node)).filter(|_| member.state.is_member())
        });
        let mut skews: Vec<(i64, &NodeId)> = skews.chain([(0, self.local())]).collect();
        skews.sort();
        let apart = |by: u64| format_duration(Duration::from_millis(by));
        if let [(slow, one), (fast, other)] = &skews[..] {
            let by = fast.abs_diff(*slow);
            if by >= SKEW_THRESHOLD_MS {
                let text = format!("the clocks of {one} and {other} are {} apart", apart(by));
                self.report(
                    ProblemKind::ClockWrong,
                    text,
                    "Correct the wrong clock, and keep both synchronized with NTP",
                );
            }
            return;
        }
        let median = skews[(skews.len() - 1) / 2].0;
        for (skew, node) in skews {
            let by = skew.abs_diff(median);
            if by >= SKEW_THRESHOLD_MS {
                let way = if skew > median { "ahead" } else { "behind" };
                let text = format!("the clock of {node} is {} {way}", apart(by));
                self.report(ProblemKind::ClockWrong, text, REMEDY).node = Some(node.clone());
            }
        }
    }

    fn check_memory_ceiling(&mut self) {
        let (status, local) = (self.status, self.local());
        let (true, Some(resident), Some(ceiling), Some(data)) = (
            status.is_memory_critical,
            status.memory,
            status.memory_ceiling,
            status.memory_in_use,
        ) else {
            return;
        };
        // The default limit is half of the ceiling, and replicated writes can overshoot it.
        let (cause, remedy) = if data > ceiling / 5 * 3 {
            (
                "its memory limit leaves too little headroom",
                "Give the node twice as much memory as its limit",
            )
        } else if !status.replica.caught_up || status.replica.syncing {
            (
                "it is catching up",
                "Wait until the node has caught up, or give it more memory",
            )
        } else {
            (
                "the rest is client buffers, snapshots or fragmentation",
                "Look for clients with large buffers in `CLIENT LIST`, and for a running backup or \
                 restore. If there are none, restart the node to undo fragmentation",
            )
        };
        let [resident, ceiling, data] = [resident, ceiling, data].map(|bytes| bytes / 1_000_000);
        let text = format!(
            "{local} uses {resident} MB of its {ceiling} MB memory ceiling for {data} MB of data: \
             {cause}"
        );
        let remedy = format!(
            "{remedy}. Until then, {local} rejects writes from its own clients that grow the \
             store. Other nodes are not affected"
        );
        self.report(ProblemKind::MemoryCeiling, text, remedy).node = Some(local.clone());
    }

    fn check_raised_memory_limit(&mut self) {
        let (status, local) = (self.status, self.local());
        if let (Some(from), Some(limit)) = (status.memory_limit_raised_from, status.memory_limit) {
            let (from, limit) = (from / 1_000_000, limit / 1_000_000);
            let text = format!(
                "{local} started with more data than its {from} MB memory limit, and allows \
                 {limit} MB until it stops"
            );
            let remedy = "This leaves too little headroom to rule out an out-of-memory kill. \
                Restart the node with more memory, or after reducing the data";
            let problem = self.report(ProblemKind::MemoryLimitRaised, text, remedy);
            problem.node = Some(local.clone());
        }
    }

    fn check_resources(&mut self) {
        let (status, local) = (self.status, self.local());
        for node in &status.out_of_memory {
            let text = format!("{node} has no memory left");
            let remedy = format!(
                "Delete data on any node, or restart {node} with a higher --max-memory. Until \
                 then, all nodes reject writes that grow the store"
            );
            let problem = self.report(ProblemKind::OutOfMemory, text, remedy);
            problem.node = Some(node.clone());
            problem.since = status.out_of_memory_since.get(node).copied();
        }
        if let (Some(in_use), Some(limit)) = (status.memory_in_use, status.memory_limit)
            && in_use > limit / 5 * 4
            && !status.can_evict
            && !status.out_of_memory.contains(local)
        {
            let (in_use, limit) = (in_use / 1_000_000, limit / 1_000_000);
            let text = format!("{local} uses {in_use} MB of its {limit} MB memory limit");
            let remedy = "Delete data, or raise the limit. At the limit, all nodes reject writes \
                that grow the store";
            self.report(ProblemKind::MemoryLow, text, remedy).node = Some(local.clone());
        }
        if let Some(disk) = &status.disk {
            let low = disk.free.filter(|free| *free < disk.needed());
            let low = low.map(|free| (free / 1_000_000, disk.needed() / 1_000_000));
            if let Some(error) = &disk.error {
                let why = low.map(|(free, needed)| {
                    format!(": {free} MB are free, and it needs {needed} MB")
                });
                let text = format!("{local} can't write to its disk{}", why.unwrap_or_default());
                let remedy = format!(
                    "{}. Until then, the node keeps its data in memory only",
                    capitalize(error)
                );
                let problem = self.report(ProblemKind::DiskFails, text, remedy);
                (problem.node, problem.since) = (Some(local.clone()), disk.written);
            } else if let Some((free, needed)) = low {
                let text = format!("{local} has {free} MB left on its disk, and needs {needed} MB");
                let remedy = "Free some disk space: compaction periodically writes a full copy of the \
                     data before it deletes the previous file";
                self.report(ProblemKind::DiskLow, text, remedy).node = Some(local.clone());
            }
            let is_recent = |at: &SystemTime| {
                self.now.duration_since(*at).unwrap_or_default() < DELETION_RETENTION
            };
            if let Some(at) = disk.deleted.filter(is_recent) {
                let text = "another program deleted files in this node's data directory".to_owned();
                let remedy =
                    "The files were rewritten. Keep that program out of the data directory";
                self.report(ProblemKind::FilesDeleted, text, remedy).since = Some(at);
            }
        }
        for (node, profile) in &status.profiles {
            let is_up = status
                .member(node)
                .is_some_and(|member| member.state == MemberState::Up);
            if node != local && profile.disk_fails && is_up {
                let text = format!("{node} can't write to its disk");
                let remedy = format!(
                    "Run `dd-node status` on {node} to see the cause. Until that is fixed, \
                     the node keeps its data in memory only"
                );
                self.report(ProblemKind::DiskFails, text, remedy).node = Some(node.clone());
            }
        }
        let ends = match status.certificate {
            Some(CertificateState::Over) => {
                let how = "has expired, so peers refuse it".to_owned();
                Some((ProblemKind::CertificateEnded, how))
            }
            Some(CertificateState::EndsSoon) => {
                let left = status
                    .valid_until
                    .map(|until| until.duration_since(self.now));
                let left = format_duration(left.and_then(Result::ok).unwrap_or_default());
                Some((
                    ProblemKind::CertificateEndsSoon,
                    format!("expires in {left}"),
                ))
            }
            _ => None,
        };
        if let Some((kind, how)) = ends {
            let text = format!("the certificate of this node {how}");
            let problem = self.report(
                kind,
                text,
                "Install the new certificate files, then reload them",
            );
            problem.command = Some("dd-node renew".to_owned());
        }
    }

    /// Reports replication lag in both directions. The problem's node is the one that is behind.
    fn check_lag(&mut self) {
        let (status, local) = (self.status, self.local());
        for peer in &status.replica.peers {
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

    fn check_expired_values(&mut self) {
        let Some(reason) = self.status.expired_values_kept else {
            return;
        };
        let (cause, fix) = match reason {
            ExpiredValuesKept::Minority => (
                "it reaches fewer than half of the members",
                "Bring the other members back, or run `dd-node remove` for those that are gone \
                 permanently",
            ),
            ExpiredValuesKept::ClockDisputed => {
                ("the members' clocks disagree", "Correct the wrong clock")
            }
            _ => (
                "no majority of the members has agreed with its clock",
                "Check the clocks. Then bring the other members back, or run `dd-node remove` for \
                 those that are gone permanently",
            ),
        };
        let local = self.local();
        let text = format!("{local} is short of memory but keeps expired values, because {cause}");
        let remedy = format!(
            "{fix}. If all data is disposable, FLUSHALL frees the memory, and deletes the keys on \
             all nodes"
        );
        let problem = self.report(ProblemKind::ExpiredValuesKept, text, remedy);
        problem.node = Some(local.clone());
    }

    /// Reports transient problems.
    fn check_progress(&mut self) {
        let status = self.status;
        if !status.replica.caught_up {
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

/// Returns whether `peer_label` in a refusal identifies `member`, by name or by address.
fn identifies(member: &Member, peer_label: &str) -> bool {
    let name = member.node.as_str();
    let is_named = peer_label == name
        || peer_label
            .strip_prefix(name)
            .is_some_and(|rest| rest.starts_with(" at "));
    is_named || !member.address.is_empty() && peer_label.rsplit(' ').next() == Some(&member.address)
}

fn listed(names: &[impl fmt::Display]) -> String {
    let named: Vec<String> = names
        .iter()
        .take(MAX_LISTED_NAMES)
        .map(ToString::to_string)
        .collect();
    match names.len().checked_sub(MAX_LISTED_NAMES) {
        None | Some(0) => named.join(", "),
        Some(more) => format!("{} and {more} more", named.join(", ")),
    }
}

/// Capitalizes an error message so that it can start a sentence.
fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_uppercase());
    first.into_iter().flatten().chain(letters).collect()
}

/// Formats a duration, rounded to the largest suitable unit.
fn format_duration(time: Duration) -> String {
    let seconds = (time.as_millis() + 500) / 1000;
    let units = [(86_400, "days"), (3600, "h"), (60, "min")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "s"));
    format!("{} {name}", (seconds + unit / 2) / unit)
}
