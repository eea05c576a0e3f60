//! A model of quorum writes. It checks that every majority read sees all previously confirmed
//! writes.
//!
//! Node 0 makes a single write, which the nodes pass on. Each process acknowledges it once to node
//! 0, which does not notice crashes immediately. A restarted process is empty. It has no vote in
//! reads until it has caught up with a voting majority of the other nodes, or with all of them.
//!
//! Once enough nodes have acknowledged, node 0 asks them a second time, and counts only answers
//! from the same processes. All of them then held the write at some moment between the last
//! acknowledgement and the first answer. From then on, every majority of voters includes one that
//! has the write, as long as any process has it.
//!
//! [`DisabledRule`] disables either the second round or the rule that a new process has no vote.

use std::collections::BTreeMap;

use dd_testkit::Rng;

use crate::sim::Failure;

/// A part of the protocol that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisabledRule {
    /// Acknowledgements confirm a write without a second round.
    OneRound,
    /// A process counts towards read quorums as soon as it starts, without catching up first.
    Vote,
}

#[derive(Clone, Default)]
struct Process {
    nonce: u64,
    has: bool,
    votes: bool,
    /// The members this process has caught up with since it started, and whether each counted
    /// towards read quorums.
    heard: BTreeMap<usize, bool>,
}

/// Runs one history and returns whether the write was confirmed.
///
/// # Errors
///
/// Returns a [`Failure`] if a majority read could miss a confirmed write that some process still
/// has.
pub fn run(seed: u64, broken: Option<DisabledRule>) -> Result<bool, Failure> {
    let mut rng = Rng::new(seed);
    let count = [3, 4, 5][rng.below(3)];
    let majority = count / 2 + 1;
    let mut nonces = count as u64;
    let mut nodes: Vec<Process> = (0..count as u64)
        .map(|nonce| Process {
            nonce,
            votes: true,
            ..Process::default()
        })
        .collect();
    nodes[0].has = true;
    let writer = nodes[0].nonce;
    let mut acknowledged: BTreeMap<usize, u64> = BTreeMap::new();
    let mut again: Option<(BTreeMap<usize, u64>, usize)> = None;
    let mut confirmed = false;
    for _ in 0..60 {
        let (a, b) = (rng.below(count), rng.below(count));
        match rng.below(20) {
            0 => nodes[b].has |= nodes[a].has,
            1 | 2 if a != 0 => {
                nonces += 1;
                let votes = broken == Some(DisabledRule::Vote);
                nodes[a] = Process {
                    nonce: nonces,
                    votes,
                    ..Process::default()
                };
            }
            3..=12 if a != b && !nodes[a].votes => {
                let (has, votes) = (nodes[b].has, nodes[b].votes);
                nodes[a].has |= has;
                nodes[a].heard.insert(b, votes);
                let voters = nodes[a].heard.values().filter(|votes| **votes).count();
                let all = nodes[a].heard.len() == count - 1;
                nodes[a].votes = all || voters > (count - 1) / 2;
            }
            _ if a == 0 || confirmed => {}
            _ => match &mut again {
                None if nodes[a].has => {
                    acknowledged.insert(a, nodes[a].nonce);
                    if acknowledged.len() + 1 >= majority {
                        // A majority of two needs no second round: the writer and the other node
                        // both hold the write at the moment of the acknowledgement.
                        if majority <= 2 || broken == Some(DisabledRule::OneRound) {
                            confirmed = true;
                        } else {
                            again = Some((acknowledged.clone(), 0));
                        }
                    }
                }
                None => {}
                Some((asked, answered)) => {
                    match asked.remove(&a) {
                        Some(nonce) if nonce == nodes[a].nonce => *answered += 1,
                        // The node has restarted since it acknowledged the write. Discard its
                        // acknowledgement and return to the first round.
                        Some(_) => {
                            acknowledged.remove(&a);
                            again = None;
                            continue;
                        }
                        None => {}
                    }
                    confirmed = *answered + 1 >= majority;
                }
            },
        }
        let somebody = nodes.iter().any(|node| node.has);
        let blind = nodes.iter().filter(|node| node.votes && !node.has).count();
        if confirmed && somebody && blind >= majority && nodes[0].nonce == writer {
            let what =
                format!("{blind} of {count} voters are missing a write that a majority confirmed");
            return Err(Failure { seed, what });
        }
    }
    Ok(confirmed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_read_sees_confirmed_writes() {
        let mut confirmed = 0;
        for seed in 0..200_000 {
            confirmed += u64::from(run(seed, None).unwrap());
        }
        assert!(
            confirmed > 50_000,
            "the write was confirmed in only {confirmed} runs"
        );
    }

    #[test]
    fn disabling_any_rule_is_detected() {
        for broken in [DisabledRule::OneRound, DisabledRule::Vote] {
            let failed = (0..500_000).find(|seed| run(*seed, Some(broken)).is_err());
            assert!(failed.is_some(), "disabling {broken:?} was not detected");
        }
    }
}
