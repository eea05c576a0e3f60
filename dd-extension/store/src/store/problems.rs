//! The problems of a node and its cluster, worked out in one place: the status page, `dd-node status`, metrics and services
//! show this list.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime};

use dd_gossip::{Member, MemberState, NOBODY_ANSWERED, NodeId, Region};

use crate::store::status::is_late;
use crate::{Agreement, CertificateState, StoreStatus};

/// How long a refusal is a problem after it was told. A lasting one is told once, so that of a member which is still away stays.
const REFUSED: Duration = Duration::from_secs(10 * 60);
/// How long deleted files are a problem: a clean-up job may come again the next day.
const DELETED: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a standstill is a problem.
const STOOD_STILL: Duration = Duration::from_secs(10 * 60);
/// Clocks are not judged so soon after a standstill: what others said meanwhile was read late.
const READ_LATE: Duration = Duration::from_secs(30);
/// Clocks that are so many milliseconds apart are worth a look.
const SKEW: u64 = 1000;
/// Names that a sentence lists, at most.
const NAMED: usize = 5;

const MERGED: &str = "Both sides go on, and merge everything when the network is whole again";

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Something does not work, or the next failure costs data or service: act now.
    Critical,
    /// Something will fail, or one program or machine does the wrong thing: act soon.
    Warning,
    /// It passes by itself.
    Note,
}

/// As in `/status.json`: `critical`, `warning` or `note`.
impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

/// The kinds of problems, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// A peer had seen the same events and held another state.
    Diverged,
    /// No node feeds this reader.
    NoSource,
    /// Half of the other members or more don't answer.
    CutOff,
    /// No member of a region answers.
    RegionSilent,
    /// A member is down.
    MemberDown,
    /// The cluster has fewer nodes than it should, and one more failure stops majorities.
    NodesMissing,
    /// A member has no memory left.
    OutOfMemory,
    /// A member can't write to its disk.
    DiskFails,
    /// The certificate of this node has ended.
    CertificateEnded,
    /// One side does not accept the other.
    Refused,
    /// A member is up, and this node does not reach it.
    NotConnected,
    /// Writes of this node reach a region late.
    RegionLate,
    /// This node uses most of the memory that it may.
    MemoryLow,
    /// There is little room on the disk of this node.
    DiskLow,
    /// A clock is wrong.
    ClockWrong,
    /// Another program deleted files of this node.
    FilesDeleted,
    /// The certificate of this node ends soon.
    CertificateEndsSoon,
    /// This node found its replica damaged, and made it anew.
    Reset,
    /// More members are up than the cluster is configured to have.
    TooManyNodes,
    /// A data file of this node was set aside, and may hold writes that the store lacks.
    SetAside,
    /// A key has values of several types.
    TypeConflict,
    /// This node has not caught up since its start.
    CatchingUp,
    /// This process did nothing for a while.
    StoodStill,
    /// A member did not answer just now.
    Suspect,
    /// A member lacks writes.
    Behind,
    /// Members run different versions.
    MixedVersions,
}

impl ProblemKind {
    #[cfg(feature = "metrics")]
    pub(crate) const ALL: [Self; 26] = [
        Self::Diverged,
        Self::NoSource,
        Self::CutOff,
        Self::RegionSilent,
        Self::MemberDown,
        Self::NodesMissing,
        Self::OutOfMemory,
        Self::DiskFails,
        Self::CertificateEnded,
        Self::Refused,
        Self::NotConnected,
        Self::RegionLate,
        Self::MemoryLow,
        Self::DiskLow,
        Self::ClockWrong,
        Self::FilesDeleted,
        Self::CertificateEndsSoon,
        Self::Reset,
        Self::TooManyNodes,
        Self::SetAside,
        Self::TypeConflict,
        Self::CatchingUp,
        Self::StoodStill,
        Self::Suspect,
        Self::Behind,
        Self::MixedVersions,
    ];

    /// How urgent it is.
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

/// As in `/status.json`, such as `member_down`.
impl fmt::Display for ProblemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

/// Something that is wrong, and what to do: see [`StoreStatus::problems`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Its kind.
    pub kind: ProblemKind,
    /// The node that it is about, if it is one.
    pub node: Option<NodeId>,
    /// Since when, if that is known.
    pub since: Option<SystemTime>,
    /// The problem in a few words, without a full stop.
    pub text: String,
    /// The remedy, in whole sentences.
    pub remedy: String,
    /// The command that does it, if there is one.
    pub command: Option<String>,
}

impl Problem {
    /// How urgent it is.
    pub fn severity(&self) -> Severity {
        self.kind.severity()
    }
}

/// The text, what to do and what to type, on one line.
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
    /// All problems, the most urgent first, as the status page and `dd-node status` show it. Empty if all is well.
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
        diagnosis.data();
        diagnosis.members();
        diagnosis.clocks();
        diagnosis.resources();
        diagnosis.progress();
        // Those of one kind stay in the order of their nodes.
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
    fn find(&mut self, kind: ProblemKind, text: String, remedy: impl Into<String>) -> &mut Problem {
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

    fn own(&self) -> &'s NodeId {
        &self.status.replica.node
    }

    fn data(&mut self) {
        let status = self.status;
        for (node, since) in &status.diverged {
            let text = format!("{node} had the same events as this node, and another state");
            let remedy = "The memory of one of the two is damaged. With three nodes or more it is reset by itself. With two, stop \
                          the wrong one, and start it with an empty folder";
            let problem = self.find(ProblemKind::Diverged, text, remedy);
            (problem.node, problem.since) = (Some(node.clone()), Some(*since));
        }
        for repair in &status.repairs {
            let damage = format!("{:?}", repair.damage).to_lowercase();
            let text = format!("this node found its replica damaged ({damage}), and made it anew");
            let remedy = match repair.unshared {
                0 => {
                    "Nothing was lost. If it comes again, test the memory of its machine".to_owned()
                }
                lost => format!("{lost} of its own writes may be lost. The log says more"),
            };
            self.find(ProblemKind::Reset, text, remedy).since = Some(repair.at);
        }
        for file in status.disk.iter().flat_map(|disk| &disk.set_aside) {
            let text = format!("{} may hold writes that the store lacks", file.display());
            let remedy = "This node set the file aside after a reset or damage. Delete it to give \
                          those writes up, or merge them back in";
            let problem = self.find(ProblemKind::SetAside, text, remedy);
            problem.node = Some(status.replica.node.clone());
            problem.command = Some("dd-node merge-aside".to_owned());
        }
        for key in &status.conflicts {
            let text = format!("the key {key:?} has values of several types");
            let remedy = "Programs disagree about it: correct one of them, and delete the key";
            self.find(ProblemKind::TypeConflict, text, remedy);
        }
    }

    fn members(&mut self) {
        let status = self.status;
        if status.is_reader && status.source().is_none() {
            let text = "no node feeds this reader".to_owned();
            let remedy = "It shows the state that it had. See that one of its seeds runs, and that this machine reaches it";
            self.find(ProblemKind::NoSource, text, remedy).since = status.alone_since;
        }
        let others = status.members.iter();
        let others: Vec<&Member> = others
            .filter(|member| member.node != *self.own() && member.state.is_member())
            // The nodes that a reader asks to feed it are down to it until one agrees.
            .filter(|member| !status.is_reader || member.state == MemberState::Up)
            .collect();
        let refused = self.refusals();
        let silent = self.silent(&others);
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
                "One more failure stops majorities. Start the others, or, if there are to be {all}, restart each with --nodes {all}"
            );
            self.find(ProblemKind::NodesMissing, text, remedy);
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
            self.find(ProblemKind::TooManyNodes, text, remedy);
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
                        Ordering::Less => ", but calls that ask a majority fail",
                        Ordering::Equal => ", but one more failure stops majorities",
                        Ordering::Greater => "",
                    };
                    let remedy = format!(
                        "Start it, or fix its network: nothing is lost{then}. Only if it is gone for good, remove it"
                    );
                    let problem = self.find(kind, format!("{node} is down"), remedy);
                    problem.command = Some(format!("dd-node remove {node}"));
                    problem
                }
                ProblemKind::Suspect => {
                    let text = format!("{node} did not answer just now");
                    self.find(kind, text, "Wait some seconds")
                }
                _ => {
                    let text = format!("{node} is up, and this node does not reach it");
                    let remedy =
                        "Fix the network between the two: UDP has to pass in both directions";
                    self.find(kind, text, remedy)
                }
            };
            (problem.node, problem.since) = (Some(node.clone()), since);
        }
        for region in status.regions.iter().filter(|region| is_late(region)) {
            let lag = in_words(region.lag.unwrap_or_default());
            let text = format!("writes of this node need {lag} to reach {}", region.region);
            let remedy = "Look at the network in between, and at the load there";
            self.find(ProblemKind::RegionLate, text, remedy);
        }
    }

    /// Finds the members that fell silent together: more than one node does not fail at a time as often as the network does. To
    /// remove one of them would be wrong.
    fn silent(&mut self, others: &[&'s Member]) -> BTreeSet<&'s NodeId> {
        let with = |state| others.iter().filter(move |member| member.state == state);
        let (up, down) = (
            with(MemberState::Up).count(),
            with(MemberState::Down).count(),
        );
        let is_silent = |member: &&&Member| member.state != MemberState::Up;
        let silent: Vec<&NodeId> = others.iter().filter(is_silent).map(|m| &m.node).collect();
        let own = self.status.member(self.own());
        let own = own.and_then(|own| own.region.as_ref());
        if down > 1 && down == others.len() {
            let text = "no other node answers: this one may be cut off".to_owned();
            let remedy = format!("Fix its network, and remove no node. {MERGED}");
            self.find(ProblemKind::CutOff, text, remedy).since = self.since(&silent);
            return silent.into_iter().collect();
        }
        let mut regions: BTreeMap<&Region, Vec<&Member>> = BTreeMap::new();
        for member in others {
            if let Some(region) = member
                .region
                .as_ref()
                .filter(|region| own.is_some_and(|own| own != *region))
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
            let text = format!("no member of {region} answers: that region may be cut off");
            let remedy = format!("Fix the network, and remove no node. {MERGED}");
            self.find(ProblemKind::RegionSilent, text, remedy).since = self.since(&there);
            found.extend(there);
        }
        // A node that has just started does not know the regions of those that are down.
        if found.is_empty() && down > 1 && silent.len() > up {
            let all = others.len() + 1;
            let text = format!(
                "{} of {all} members don't answer: {}",
                silent.len(),
                listed(&silent)
            );
            // Containers that are replaced within seconds are all down before one of them is removed for its successor.
            let are_replaced = (self.status.expected_nodes).is_some_and(|nodes| up + 1 >= nodes);
            let remedy = if are_replaced {
                format!(
                    "As many nodes are up as there should be. If these were replaced under new names, remove them, and for the next \
                     time let nodes leave whose names don't come back. Otherwise fix the network, and remove no node. {MERGED}"
                )
            } else {
                format!("The network may be cut: fix it, and remove no node. {MERGED}")
            };
            self.find(ProblemKind::CutOff, text, remedy).since = self.since(&silent);
            found.extend(silent);
        }
        found
    }

    /// Since when one of these is silent.
    fn since(&self, nodes: &[&NodeId]) -> Option<SystemTime> {
        let since = nodes
            .iter()
            .filter_map(|node| self.status.state_since(node));
        since.min()
    }

    /// Finds those that one side does not accept. A failed attempt to reach an address is over when the member there is connected, and
    /// says nothing new if nobody answered: then it is down. Returns the members that are away for that reason.
    fn refusals(&mut self) -> BTreeSet<&'s NodeId> {
        let status = self.status;
        let is_connected = |node: &NodeId| {
            let mut peers = status.replica.peers.iter();
            peers.any(|peer| peer.node == *node && peer.up)
        };
        let has_met = status.replica.peers.iter().any(|peer| peer.up);
        // The last of each reason, with everybody to whom it applies.
        let mut reasons: BTreeMap<&str, (SystemTime, BTreeSet<&str>)> = BTreeMap::new();
        let mut refused = BTreeSet::new();
        for ((whom, reason), at) in status.refusals.iter().zip(&status.refused_at) {
            let is_recent = self.now.duration_since(*at).unwrap_or_default() < REFUSED;
            let member = status.members.iter().find(|member| is_at(member, whom));
            let is_over = match member {
                _ if reason.starts_with(NOBODY_ANSWERED) => {
                    member.is_some() || whom.starts_with("seed ") && has_met
                }
                // Under a bare name a connected process did something wrong.
                Some(member) if member.node.as_str() != whom => is_connected(&member.node),
                _ => false,
            };
            let away =
                member.filter(|member| !is_connected(&member.node) && member.state.is_member());
            if is_over || !is_recent && away.is_none() {
                continue;
            }
            refused.extend(away.map(|member| &member.node));
            let (last, all) = reasons.entry(reason).or_insert((*at, BTreeSet::new()));
            *last = (*last).max(*at);
            all.insert(whom);
        }
        for (reason, (last, all)) in reasons {
            let all: Vec<&str> = all.into_iter().collect();
            let is_silence = reason.starts_with(NOBODY_ANSWERED);
            let how = if is_silence {
                "is not reached"
            } else {
                "was refused"
            };
            let text = format!("{} {how}", listed(&all));
            let problem = self.find(ProblemKind::Refused, text, reason);
            problem.since = Some(last);
        }
        refused
    }

    /// Names the clocks that differ from the median. With two clocks it is not known which one is wrong.
    fn clocks(&mut self) {
        const REMEDY: &str = "Set it, and let NTP keep it right";
        if let Some((ended, lasted)) = self.status.standstill {
            let ago = self.now.duration_since(ended).unwrap_or_default();
            if ago < STOOD_STILL {
                let text = format!("this process stood still for {}", in_words(lasted));
                let remedy = "Its machine was suspended, moved or overloaded. Others take a node for down after some seconds of that";
                self.find(ProblemKind::StoodStill, text, remedy).since = Some(ended);
            }
            if ago < READ_LATE {
                return;
            }
        }
        let peers = self.status.replica.peers.iter();
        let skews = peers.filter_map(|peer| {
            let member = self.status.member(&peer.node)?;
            Some((peer.skew?, &peer.node)).filter(|_| member.state.is_member())
        });
        let mut skews: Vec<(i64, &NodeId)> = skews.chain([(0, self.own())]).collect();
        skews.sort();
        let apart = |by: u64| in_words(Duration::from_millis(by));
        if let [(slow, one), (fast, other)] = &skews[..] {
            let by = fast.abs_diff(*slow);
            if by >= SKEW {
                let text = format!("the clocks of {one} and {other} are {} apart", apart(by));
                self.find(
                    ProblemKind::ClockWrong,
                    text,
                    "Set the wrong one, and let NTP keep both right",
                );
            }
            return;
        }
        let median = skews[(skews.len() - 1) / 2].0;
        for (skew, node) in skews {
            let by = skew.abs_diff(median);
            if by >= SKEW {
                let way = if skew > median { "ahead" } else { "behind" };
                let text = format!("the clock of {node} is {} {way}", apart(by));
                self.find(ProblemKind::ClockWrong, text, REMEDY).node = Some(node.clone());
            }
        }
    }

    fn resources(&mut self) {
        let (status, own) = (self.status, self.own());
        for node in &status.out_of_memory {
            let text = format!("{node} has no memory left");
            let remedy = format!(
                "Delete data on any node, or start {node} with more: --max-memory. Until then no node takes writes that make the store grow"
            );
            let problem = self.find(ProblemKind::OutOfMemory, text, remedy);
            problem.node = Some(node.clone());
            problem.since = status.out_of_memory_since.get(node).copied();
        }
        if let (Some(in_use), Some(limit)) = (status.memory_in_use, status.memory_limit)
            && in_use > limit / 5 * 4
            && !status.out_of_memory.contains(own)
        {
            let (in_use, limit) = (in_use / 1_000_000, limit / 1_000_000);
            let text = format!("{own} uses {in_use} of the {limit} MB of memory that it may");
            let remedy = "Delete data, or give it more: when none is left, no node takes writes that make the store grow";
            self.find(ProblemKind::MemoryLow, text, remedy).node = Some(own.clone());
        }
        if let Some(disk) = &status.disk {
            let low = disk.free.filter(|free| *free < disk.needed());
            let low = low.map(|free| (free / 1_000_000, disk.needed() / 1_000_000));
            if let Some(error) = &disk.error {
                let why = low.map(|(free, needed)| {
                    format!(": {free} of the {needed} MB that it needs are free")
                });
                let text = format!("{own} can't write to its disk{}", why.unwrap_or_default());
                let remedy = format!("{}. Until then it goes on in memory", capital(error));
                let problem = self.find(ProblemKind::DiskFails, text, remedy);
                (problem.node, problem.since) = (Some(own.clone()), disk.written);
            } else if let Some((free, needed)) = low {
                let text = format!("{own} has {free} MB left on its disk, and needs {needed}");
                let remedy =
                    "Make room: now and then all data is written anew, beside the former file";
                self.find(ProblemKind::DiskLow, text, remedy).node = Some(own.clone());
            }
            let is_recent =
                |at: &SystemTime| self.now.duration_since(*at).unwrap_or_default() < DELETED;
            if let Some(at) = disk.deleted.filter(is_recent) {
                let text = "another program deleted files in the folder of this node".to_owned();
                let remedy = "They were written anew: keep that program out of there";
                self.find(ProblemKind::FilesDeleted, text, remedy).since = Some(at);
            }
        }
        for (node, profile) in &status.profiles {
            let is_up = status
                .member(node)
                .is_some_and(|member| member.state == MemberState::Up);
            if node != own && profile.disk_fails && is_up {
                let text = format!("{node} can't write to its disk");
                let remedy = format!(
                    "Type `dd-node status` on {node}, which says why. Until then it goes on in memory"
                );
                self.find(ProblemKind::DiskFails, text, remedy).node = Some(node.clone());
            }
        }
        let ends = match status.certificate {
            Some(CertificateState::Over) => {
                let how = "has ended, so peers refuse it".to_owned();
                Some((ProblemKind::CertificateEnded, how))
            }
            Some(CertificateState::EndsSoon) => {
                let left = status
                    .valid_until
                    .map(|until| until.duration_since(self.now));
                let left = in_words(left.and_then(Result::ok).unwrap_or_default());
                Some((ProblemKind::CertificateEndsSoon, format!("ends in {left}")))
            }
            _ => None,
        };
        if let Some((kind, how)) = ends {
            let text = format!("the certificate of this node {how}");
            let problem = self.find(kind, text, "Put new files in place, and let it read them");
            problem.command = Some("dd-node renew".to_owned());
        }
    }

    /// Finds the problems that pass by themselves.
    fn progress(&mut self) {
        let status = self.status;
        if !status.replica.caught_up {
            let text = "this node has not caught up with the others yet".to_owned();
            self.find(ProblemKind::CatchingUp, text, "Wait: it goes on by itself");
        }
        if status.agreement() == Agreement::Behind {
            for peer in status.replica.peers.iter().filter(|peer| peer.up) {
                let member = status.member(&peer.node);
                let lacks = status.lacking(peer).unwrap_or(0);
                if lacks > 0 && member.is_some_and(|member| member.state.is_member()) {
                    let events = if lacks == 1 {
                        "event that is"
                    } else {
                        "events that are"
                    };
                    let text = format!("{} lacks {lacks} {events} here", peer.node);
                    let remedy = "Some always do while others write. If it lasts, look at its load, and at the wire to it";
                    self.find(ProblemKind::Behind, text, remedy).node = Some(peer.node.clone());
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
            self.find(
                ProblemKind::MixedVersions,
                text,
                "Go on with the upgrade, one node after the other",
            );
        }
    }
}

/// Whether a refusal names this member: by its name, or by its address.
fn is_at(member: &Member, whom: &str) -> bool {
    let name = member.node.as_str();
    let is_named = whom == name
        || whom
            .strip_prefix(name)
            .is_some_and(|rest| rest.starts_with(" at "));
    is_named || !member.address.is_empty() && whom.rsplit(' ').next() == Some(&member.address)
}

fn listed(names: &[impl fmt::Display]) -> String {
    let named: Vec<String> = names.iter().take(NAMED).map(ToString::to_string).collect();
    match names.len().checked_sub(NAMED) {
        None | Some(0) => named.join(", "),
        Some(more) => format!("{} and {more} more", named.join(", ")),
    }
}

/// A sentence of an error that began as the end of another one.
fn capital(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_uppercase());
    first.into_iter().flatten().chain(letters).collect()
}

/// A length of time in its largest unit, rounded.
fn in_words(time: Duration) -> String {
    let seconds = (time.as_millis() + 500) / 1000;
    let units = [(86_400, "days"), (3600, "h"), (60, "min")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "s"));
    format!("{} {name}", (seconds + unit / 2) / unit)
}
