//! Detects multiple processes running under the same node name.
//!
//! A new process that connects under an already connected name is usually a restart, so it replaces
//! the old process. If a replaced process connects again, both must be running, and both are
//! notified. From then on, every node prefers the one with the higher process id for as long as it
//! is connected. This keeps the two from replacing each other indefinitely.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use dd_gossip::NodeId;

/// Maximum number of replaced processes, and of concurrent processes, remembered per node.
const MOST_PROCESSES: usize = 16;

/// How to handle a process that connects under the name of an already connected one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Namesake {
    /// The new process replaces the connected one.
    Replaces,
    /// A replaced process has returned, so both are running. Both are notified and may reconnect.
    Found,
    /// The new process is a known duplicate, and the connected one takes precedence.
    Refused,
}

/// The known processes for each node name. An evicted process is treated as a restart again.
#[derive(Debug)]
pub(crate) struct Namesakes {
    /// Maximum number of nodes to remember.
    most: usize,
    nodes: BTreeMap<NodeId, Processes>,
}

/// The processes seen under one node name.
#[derive(Debug, Default)]
struct Processes {
    /// Processes that have been replaced, oldest first.
    gave_way: VecDeque<u64>,
    side_by_side: BTreeSet<u64>,
}

impl Namesakes {
    pub(crate) fn new(most: usize) -> Self {
        Self {
            most,
            nodes: BTreeMap::new(),
        }
    }

    /// Decides what to do when process `new` connects as `node` while process `standing` is
    /// connected.
    pub(crate) fn judge(&mut self, node: &NodeId, standing: u64, new: u64) -> Namesake {
        if self.are_known(node, standing, new) {
            return if new > standing {
                Namesake::Replaces
            } else {
                Namesake::Refused
            };
        }
        if !self.nodes.contains_key(node) && self.nodes.len() >= self.most {
            self.nodes.pop_first();
        }
        let processes = self.nodes.entry(node.clone()).or_default();
        if processes.gave_way.contains(&new) {
            while processes.side_by_side.len() + 2 > MOST_PROCESSES {
                processes.side_by_side.pop_first();
            }
            processes.side_by_side.extend([standing, new]);
            return Namesake::Found;
        }
        if processes.gave_way.len() == MOST_PROCESSES {
            processes.gave_way.pop_front();
        }
        processes.gave_way.push_back(standing);
        Namesake::Replaces
    }

    /// Returns `true` if `standing` and `new` are known to be running concurrently.
    pub(crate) fn are_known(&self, node: &NodeId, standing: u64, new: u64) -> bool {
        self.nodes.get(node).is_some_and(|processes| {
            let known = &processes.side_by_side;
            known.contains(&standing) && known.contains(&new)
        })
    }
}

/// Builds the error message that is sent to both processes.
pub(crate) fn explain(node: &NodeId, standing: SocketAddr, new: SocketAddr) -> String {
    // Sort the addresses so that the message is always the same and each process logs it once.
    let (one, other) = (standing.min(new), standing.max(new));
    format!(
        "two processes are running as node {node}, one at {one} and one at {other}; stop one, or \
         give it a certificate with a unique name"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_replace_and_two_that_run_come_to_rest() {
        let node: NodeId = "b".parse().unwrap();
        let mut known = Namesakes::new(4);
        assert_eq!(known.judge(&node, 1, 7), Namesake::Replaces);
        assert_eq!(known.judge(&node, 7, 5), Namesake::Replaces);
        assert_eq!(known.judge(&node, 5, 9), Namesake::Replaces);
        assert!(!known.are_known(&node, 9, 5));
        assert_eq!(known.judge(&node, 9, 5), Namesake::Found);
        for _ in 0..3 {
            assert_eq!(known.judge(&node, 9, 5), Namesake::Refused);
            assert_eq!(known.judge(&node, 5, 9), Namesake::Replaces);
        }
        assert_eq!(known.judge(&node, 9, 3), Namesake::Replaces, "a restart");
    }

    #[test]
    fn any_number_of_processes_comes_to_rest() {
        let node: NodeId = "b".parse().unwrap();
        let (mut known, mut standing, mut changes) = (Namesakes::new(4), 0, Vec::new());
        for round in 0..40 {
            for process in 1..=5 {
                if process != standing && known.judge(&node, standing, process) != Namesake::Refused
                {
                    standing = process;
                    changes.push(round);
                }
            }
        }
        assert_eq!(standing, 5);
        assert!(changes.iter().all(|round| *round < 10), "{changes:?}");
    }

    #[test]
    fn so_many_nodes_are_remembered_at_most() {
        let mut known = Namesakes::new(2);
        for name in ["a", "b", "c"] {
            known.judge(&name.parse().unwrap(), 1, 2);
        }
        assert_eq!(known.nodes.len(), 2);
    }
}
