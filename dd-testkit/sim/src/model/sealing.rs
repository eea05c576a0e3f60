//! A model of sealing, which declares the events of a dead process final.
//!
//! A process R has created events, sent each to some of the members, and died. A member may *seal*
//! R, declaring that the events it holds from R are the only ones. R's entry is then dropped from
//! contexts, and any event from R that arrives later is void. This is only safe if no member holds,
//! or will ever receive, another event from R.
//!
//! # Protocol
//!
//! A member asks all others for their set of R's events, in two rounds. The second round starts
//! once all answers to the first have arrived. Members that are still connected to R do not answer.
//! R is sealed if the same processes answer both rounds, all with the asker's own set.
//!
//! A process's set only grows, so all sets were equal at some moment between the rounds. After
//! that, no member can receive a new event from another member or from R.
//!
//! R represents everything from one node that is not sealed yet. Each seal builds on the previous
//! one, which is part of the comparison, so a member that lacks the previous seal has a different
//! set.
//!
//! [`DisabledRule`] disables the second round, the process identity check, or the requirement to be
//! disconnected from R.
//!
//! # Replicas that were not asked
//!
//! A second model, [`run_split`], covers replicas that the sealer did not know or had removed. They
//! may hold events from R that the seal voids. If those events were removals, the removed writes
//! are still live elsewhere. The events can no longer be identified, and a replica that learned
//! their effect second-hand cannot name the removed writes.
//!
//! * A replica that learns of a seal and has seen a different, non-empty set of R's events is
//!   reset: it restarts empty with a new id. Until then, replicas that have the seal accept no data
//!   from it.
//! * A replica that has seen nothing from R reconciles instead: any event that its peer has seen
//!   but does not hold live is dead.
//! * If both sides sealed R with different sets, the side with the lesser seal is reset.
//!
//! [`DisabledSplitRule`] disables the reset (leaving only the reconciliation), the refusal of data,
//! or the comparison of seals.

use std::collections::BTreeSet;
use std::ops::Range;

use dd_testkit::Rng;

use crate::sim::Failure;

/// A part of the protocol that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisabledRule {
    /// There is only one round.
    OneRound,
    /// Different processes may answer the first and second rounds.
    AnyProcess,
    /// Members may answer while still connected to R, the dead process that is being sealed.
    Connected,
}

type Events = BTreeSet<u8>;

/// Number of events that R, the dead process, created.
const EVENT_COUNT: u8 = 2;

struct Member {
    nonce: u64,
    holds: Events,
    connected: bool,
    kept: Events,
    sealed: Option<Events>,
}

/// The responding process's nonce and its set of events.
type Response = (u64, Events);

struct Request {
    requester: usize,
    /// The nonce of the asking process. The request is abandoned if that process restarts.
    nonce: u64,
    rounds: Vec<Vec<Option<Response>>>,
}

/// Runs one history and returns whether the dead process R was sealed (its events declared final).
///
/// # Errors
///
/// Returns a [`Failure`] if a member holds an event from R that a seal voids.
pub fn run(seed: u64, broken: Option<DisabledRule>) -> Result<bool, Failure> {
    let mut rng = Rng::new(seed);
    let count = rng.range(2, 4);
    let mut nonces = 0;
    let mut members: Vec<Member> = Vec::new();
    for _ in 0..count {
        nonces += 1;
        let some: Events = (1..=EVENT_COUNT).filter(|_| rng.chance(20)).collect();
        members.push(Member {
            nonce: nonces,
            holds: some.clone(),
            connected: rng.chance(30),
            kept: some,
            sealed: None,
        });
    }
    let mut question: Option<Request> = None;
    let rounds = if broken == Some(DisabledRule::OneRound) {
        1
    } else {
        2
    };
    for _ in 0..40 {
        let (a, b) = (rng.below(count), rng.below(count));
        match rng.below(20) {
            // An in-flight event from the dead process R arrives.
            0 if members[a].connected => {
                let event = rng.range(1, EVENT_COUNT.into()) as u8;
                members[a].take(&[event].into());
            }
            // The member's connection to the dead process closes. No more events can arrive on it,
            // because everything received is processed first.
            1 | 2 => members[a].connected = false,
            3..=8 => {
                let holds = members[a].holds.clone();
                members[b].take(&holds);
                if let Some(sealed) = members[a].sealed.clone() {
                    members[b].seal(sealed);
                }
            }
            9 => members[a].kept = members[a].holds.clone(),
            10 | 11 => {
                nonces += 1;
                members[a].restart(nonces, rng.chance(70));
            }
            12 if question.is_none() => {
                question = Some(Request {
                    requester: a,
                    nonce: members[a].nonce,
                    rounds: vec![vec![None; count]],
                });
            }
            _ => {
                let Some(asked) = &mut question else { continue };
                if members[asked.requester].nonce != asked.nonce {
                    question = None;
                    continue;
                }
                let answer = (members[a].nonce, members[a].holds.clone());
                let may = !members[a].connected || broken == Some(DisabledRule::Connected);
                let round = asked.rounds.len() - 1;
                if may && members[a].sealed.is_none() && asked.rounds[round][a].is_none() {
                    asked.rounds[round][a] = Some(answer);
                }
                let full = |round: &Vec<Option<Response>>| round.iter().all(Option::is_some);
                if !full(&asked.rounds[round]) {
                    continue;
                }
                if asked.rounds.len() < rounds {
                    asked.rounds.push(vec![None; count]);
                    continue;
                }
                let own = members[asked.requester].holds.clone();
                let same = asked
                    .rounds
                    .iter()
                    .flatten()
                    .flatten()
                    .all(|(_, set)| *set == own);
                let processes = |round: &Vec<Option<Response>>| -> Vec<u64> {
                    round.iter().flatten().map(|(nonce, _)| *nonce).collect()
                };
                let first = processes(&asked.rounds[0]);
                let steady = asked.rounds.iter().all(|round| processes(round) == first);
                if same && (steady || broken == Some(DisabledRule::AnyProcess)) {
                    members[asked.requester].seal(own);
                }
                question = None;
            }
        }
        check(seed, &members)?;
    }
    Ok(members.iter().any(|member| member.sealed.is_some()))
}

impl Member {
    fn take(&mut self, events: &Events) {
        if self.sealed.is_none() {
            self.holds.extend(events);
        }
    }

    /// Adopts a seal, which declares the dead process's set of events final. In the real code, a
    /// process with a different set reconciles with the sender, and any events it held beyond the
    /// seal become void.
    fn seal(&mut self, sealed: Events) {
        self.sealed.get_or_insert(sealed);
    }

    fn restart(&mut self, nonce: u64, empty: bool) {
        self.nonce = nonce;
        if empty {
            // The disk is lost, and no older backup is restored. Events that existed only in such a
            // backup are considered lost, like those held only by a removed node.
            self.kept = Events::new();
        }
        self.holds = self.kept.clone();
        // A new process is not connected to the dead process R and has not learned of any seal yet.
        self.connected = false;
        self.sealed = None;
    }
}

/// Checks that no member holds an event of the dead process beyond the set that a seal declared
/// final.
fn check(seed: u64, members: &[Member]) -> Result<(), Failure> {
    let Some(sealed) = members.iter().find_map(|member| member.sealed.as_ref()) else {
        return Ok(());
    };
    for (at, member) in members.iter().enumerate() {
        if let Some(lost) = member.holds.difference(sealed).next() {
            let what =
                format!("member {at} holds event {lost}, which the seal over {sealed:?} voids");
            return Err(Failure { seed, what });
        }
    }
    Ok(())
}

/// A rule that `run_split` can disable. These rules handle replicas that were not consulted when
/// a dead process's events were declared final (sealed).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisabledSplitRule {
    /// A replica with extra events reconciles instead of being reset.
    NoReset,
    /// Data is accepted from a replica that does not know the seal and has events beyond the sealed
    /// set.
    AcceptsSurplus,
    /// Different seals are treated as equal.
    AnySeal,
}

/// A set of event numbers.
type Numbers = BTreeSet<usize>;

/// Number of keys.
const KEYS: usize = 2;

/// An event at one key: a write, a removal of the events seen there, or both.
struct KeyEvent {
    by_r: bool,
    key: usize,
    writes: bool,
    /// The events that this event removes, if any.
    removes: Option<Numbers>,
}

#[derive(Clone, Default)]
struct ModelReplica {
    seen: Numbers,
    live: Numbers,
    /// The removals that this replica still remembers.
    tombstones: Numbers,
    /// The events of the dead process R at the time that it was sealed. Once this is set, `seen` no
    /// longer contains them.
    sealed: Option<Numbers>,
}

/// The outcome of [`run_split`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Split {
    /// Whether the dead process R was sealed, meaning that its events were declared final.
    pub sealed: bool,
    /// Number of replica resets.
    pub resets: u64,
    /// Number of reconciliations.
    pub comparisons: u64,
}

struct SplitRun {
    made: Vec<KeyEvent>,
    nodes: Vec<ModelReplica>,
    broken: Option<DisabledSplitRule>,
    split: Split,
}

/// Runs one history in which some replicas remove the process R from the cluster and declare its
/// events final, while other replicas are still connected to R.
///
/// # Errors
///
/// Returns a [`Failure`] if a replica's live events do not follow from the events it has seen.
pub fn run_split(seed: u64, broken: Option<DisabledSplitRule>) -> Result<Split, Failure> {
    let mut rng = Rng::new(seed);
    // The replicas that seal the dead process R have the lowest indexes, and R has the highest.
    let (sealers, others) = (rng.range(1, 2), rng.range(1, 2));
    let r = sealers + others;
    let mut run = SplitRun {
        made: Vec::new(),
        nodes: vec![ModelReplica::default(); r + 1],
        broken,
        split: Split::default(),
    };
    let (mut parted, mut gone) = (false, false);
    for _ in 0..60 {
        let (a, b) = (rng.below(r + 1), rng.below(r + 1));
        let healed = run.split.sealed && rng.chance(50);
        let knows = |node: usize| run.nodes[node].sealed.is_some();
        let side = |node: usize| usize::from(node >= sealers);
        match rng.below(10) {
            0 => parted = true,
            1 if parted && rng.chance(80) => run.seal(0..sealers),
            1 if parted && gone => run.seal(sealers..r),
            1 => gone |= parted,
            2..=4 if a != r || !gone => run.write(a, a == r, &mut rng),
            // Do not sync with the process R once it is dead or sealed. If R learned of its seal,
            // it would be reset and continue under a new id.
            _ if (a == r || b == r) && (gone || knows(a) || knows(b)) => {}
            _ if a == b => {}
            _ if !parted || healed || side(a) == side(b) => run.sync(a, b),
            _ => {}
        }
        run.check(seed)?;
    }
    Ok(run.split)
}

impl SplitRun {
    fn write(&mut self, at: usize, by_r: bool, rng: &mut Rng) {
        let (number, key) = (self.made.len(), rng.below(KEYS));
        let node = &self.nodes[at];
        let seen = node
            .seen
            .union(node.sealed.as_ref().unwrap_or(&Numbers::new()))
            .copied()
            .collect();
        let (writes, removes) = [(true, false), (true, true), (false, true)][rng.below(3)];
        self.made.push(KeyEvent {
            by_r,
            key,
            writes,
            removes: removes.then_some(seen),
        });
        self.take(at, number, writes);
    }

    /// Applies the new event `number` on node `at`. `lives` is false if the event is a pure removal
    /// or has already been overwritten.
    fn take(&mut self, at: usize, number: usize, lives: bool) {
        let (made, node) = (&self.made, &mut self.nodes[at]);
        let event = &made[number];
        let kills = |by: usize, number: usize| {
            let seen = made[by].removes.as_ref();
            made[by].key == made[number].key && seen.is_some_and(|seen| seen.contains(&number))
        };
        if event.removes.is_some() {
            node.live.retain(|live| !kills(number, *live));
            node.tombstones.insert(number);
        }
        if lives
            && !node
                .tombstones
                .iter()
                .any(|tombstone| kills(*tombstone, number))
        {
            node.live.insert(number);
        }
        node.seen.insert(number);
    }

    fn of_r(&self, at: usize) -> Numbers {
        let seen = self.nodes[at].seen.iter().copied();
        seen.filter(|number| self.made[*number].by_r).collect()
    }

    /// Seals the dead process R (declares its events final) on the first of `nodes`, if all of
    /// `nodes` have seen the same events from R. The other nodes are not consulted.
    fn seal(&mut self, mut nodes: Range<usize>) {
        let first = nodes.start;
        let seen = self.of_r(first);
        let same = nodes.all(|at| self.nodes[at].sealed.is_none() && self.of_r(at) == seen);
        if same && !seen.is_empty() {
            self.adopt_seal(first, seen);
            self.split.sealed = true;
        }
    }

    fn adopt_seal(&mut self, at: usize, sealed: Numbers) {
        let (made, node) = (&self.made, &mut self.nodes[at]);
        node.seen.retain(|number| !made[*number].by_r);
        // Drop the dead process's tombstones, because all remaining members have seen them.
        node.tombstones.retain(|number| !made[*number].by_r);
        node.sealed = Some(sealed);
    }

    /// Syncs the state of `from` into `to`.
    fn sync(&mut self, from: usize, to: usize) {
        let (theirs, own) = (self.nodes[from].clone(), self.nodes[to].clone());
        match (&theirs.sealed, &own.sealed) {
            (Some(sealed), None) => {
                let seen = self.of_r(to);
                if seen == *sealed {
                    self.adopt_seal(to, seen);
                } else if seen.is_empty() || self.broken == Some(DisabledSplitRule::NoReset) {
                    return self.compare(&theirs, to);
                } else {
                    return self.reset(to);
                }
            }
            (None, Some(sealed)) => {
                let seen = self.of_r(from);
                let same = seen.is_empty() || seen == *sealed;
                if !same && self.broken != Some(DisabledSplitRule::AcceptsSurplus) {
                    return;
                }
            }
            (Some(sealed), Some(own))
                if sealed != own && self.broken != Some(DisabledSplitRule::AnySeal) =>
            {
                if sealed > own {
                    self.reset(to);
                }
                return;
            }
            _ => {}
        }
        let sealed = self.nodes[to].sealed.is_some();
        let has_seen =
            |number: &usize| own.seen.contains(number) || sealed && self.made[*number].by_r;
        let news: Vec<usize> = theirs.tombstones.union(&theirs.live).copied().collect();
        let news: Vec<usize> = news
            .into_iter()
            .filter(|number| !has_seen(number))
            .collect();
        // The receiver also marks as seen the events that the sender has seen but no longer stores.
        let void: Vec<usize> = theirs
            .seen
            .iter()
            .copied()
            .filter(|n| !has_seen(n))
            .collect();
        for number in news {
            self.take(to, number, theirs.live.contains(&number));
        }
        self.nodes[to].seen.extend(void);
    }

    fn reset(&mut self, at: usize) {
        self.split.resets += 1;
        self.nodes[at] = ModelReplica::default();
    }

    fn compare(&mut self, theirs: &ModelReplica, to: usize) {
        self.split.comparisons += 1;
        let made = &self.made;
        let has_seen = |number: &usize| theirs.seen.contains(number) || made[*number].by_r;
        let own = self.nodes[to].clone();
        self.nodes[to]
            .live
            .retain(|number| theirs.live.contains(number) || !has_seen(number));
        let news = theirs.live.union(&theirs.tombstones).copied();
        let news: Vec<usize> = news.filter(|number| !own.seen.contains(number)).collect();
        for number in news {
            self.take(to, number, theirs.live.contains(&number));
        }
        self.nodes[to].seen.extend(&theirs.seen);
        if let Some(sealed) = theirs.sealed.clone() {
            self.adopt_seal(to, sealed);
        }
    }

    /// Checks that each replica's live writes are exactly those it has seen and not seen removed,
    /// and that equal contexts imply equal states.
    fn check(&self, seed: u64) -> Result<(), Failure> {
        for (at, node) in self.nodes.iter().enumerate() {
            let sealed = node.sealed.iter().flatten();
            let seen: Numbers = node.seen.iter().chain(sealed).copied().collect();
            let is_dead = |number: usize| {
                seen.iter().any(|by| {
                    let by = &self.made[*by];
                    let saw = by.removes.as_ref().is_some_and(|saw| saw.contains(&number));
                    saw && by.key == self.made[number].key
                })
            };
            let live = seen.iter().copied();
            let live = live.filter(|number| self.made[*number].writes && !is_dead(*number));
            let live: Numbers = live.collect();
            if live != node.live {
                let what = format!(
                    "node {at} has the live events {:?}, expected {live:?}",
                    node.live
                );
                return Err(Failure { seed, what });
            }
            let same = |other: &&ModelReplica| {
                other.seen == node.seen && other.sealed.is_some() == node.sealed.is_some()
            };
            if self
                .nodes
                .iter()
                .filter(same)
                .any(|other| other.live != node.live)
            {
                let what = format!("node {at} differs from a node with an equal context");
                return Err(Failure { seed, what });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seal_never_voids_an_event_that_a_member_holds() {
        let mut sealed = 0;
        for seed in 0..40_000 {
            sealed += u64::from(run(seed, None).unwrap());
        }
        assert!(sealed > 1_000, "only {sealed} runs produced a seal");
    }

    #[test]
    fn disabling_any_rule_is_detected() {
        // `AnyProcess` rarely fails, so start shortly before a known failing seed.
        let all = [
            (DisabledRule::OneRound, 0),
            (DisabledRule::AnyProcess, 845_000),
            (DisabledRule::Connected, 0),
        ];
        for (broken, first) in all {
            let failed = (first..1_000_000).find(|seed| run(*seed, Some(broken)).is_err());
            assert!(failed.is_some(), "disabling {broken:?} was not detected");
        }
    }

    #[test]
    fn replica_with_events_beyond_a_seal_is_reset() {
        let mut all = Split::default();
        for seed in 0..5_000 {
            let split = run_split(seed, None).unwrap();
            all.resets += split.resets;
            all.comparisons += split.comparisons;
        }
        assert!(all.resets > 130 && all.comparisons > 60, "{all:?}");
    }

    #[test]
    fn disabling_any_reset_rule_is_detected() {
        // `AnySeal` rarely fails, so start shortly before a known failing seed.
        let all = [
            (DisabledSplitRule::NoReset, 0),
            (DisabledSplitRule::AcceptsSurplus, 0),
            (DisabledSplitRule::AnySeal, 38_000),
        ];
        for (broken, first) in all {
            let failed = (first..100_000).find(|seed| run_split(*seed, Some(broken)).is_err());
            assert!(failed.is_some(), "disabling {broken:?} was not detected");
        }
    }
}
