//! Recent membership changes, so that operators can see when a member went down and what preceded
//! it.

use std::collections::{BTreeMap, VecDeque};
use std::time::SystemTime;

use dd_gossip::{Member, MemberState, NodeId, RESTART_GRACE_PERIOD, Side, Time};

/// Maximum number of events to keep.
pub(crate) const MAX_EVENTS: usize = 256;

/// A change in a member's state, as observed by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberEvent {
    /// The member whose state changed.
    pub node: NodeId,
    /// The new state.
    pub state: MemberState,
    /// When the change was observed.
    pub at: SystemTime,
}

#[derive(Debug, Default)]
pub(crate) struct MemberLog {
    events: VecDeque<MemberEvent>,
    states: BTreeMap<NodeId, MemberState>,
    /// Whether the states at startup have been recorded. A node that bootstraps has none.
    has_started: bool,
    /// For each member that is down: when it went down, and when to log that, unless we have.
    down: BTreeMap<NodeId, (Time, Option<Time>)>,
    /// When each member shut down on purpose, unless it has connected since.
    stopped: BTreeMap<NodeId, Time>,
    /// When this node became the only one that is up, if it still is.
    alone: Option<SystemTime>,
    /// Since when a majority has been up, if it still is. Suspected members don't count.
    majority_up: Option<Time>,
}

impl MemberLog {
    pub(crate) fn events(&self) -> Vec<MemberEvent> {
        self.events.iter().cloned().collect()
    }

    pub(crate) fn alone_since(&self) -> Option<SystemTime> {
        self.alone
    }

    pub(crate) fn majority_up_since(&self) -> Option<Time> {
        self.majority_up
    }

    /// Records that `node` has shut down on purpose, so that a planned restart causes no warning.
    pub(crate) fn record_stop(&mut self, now: Time, node: &NodeId) {
        if self.states.contains_key(node) {
            self.stopped.insert(node.clone(), now);
        }
    }

    /// Returns `true` if so many members have shut down on purpose that the rest are no majority.
    pub(crate) fn is_cluster_stopping(&self) -> bool {
        let others = self.states.iter().filter(|(_, state)| state.is_member());
        let running = others.clone().filter(|it| !self.stopped.contains_key(it.0));
        !Side::new(running.count() + 1, others.count() + 1).is_majority()
    }

    pub(crate) fn record_connection(&mut self, node: &NodeId) {
        self.stopped.remove(node);
    }

    /// Records the current member states. The states at store startup produce no events.
    pub(crate) fn record(&mut self, now: Time, local: &NodeId, members: &[Member]) {
        let is_start = !std::mem::replace(&mut self.has_started, true);
        let is_up = |member: &Member| member.node != *local && member.state == MemberState::Up;
        self.alone = match members.iter().any(is_up) {
            true => None,
            false => self.alone.or_else(|| Some(SystemTime::now())),
        };
        let current = members.iter().filter(|member| member.state.is_member());
        let up = current.clone().filter(|it| it.state == MemberState::Up);
        let has_majority = Side::new(up.count(), current.count()).is_majority();
        self.majority_up = has_majority.then(|| self.majority_up.unwrap_or(now));
        for member in members.iter().filter(|member| member.node != *local) {
            let (node, state) = (&member.node, member.state);
            let before = self.states.insert(node.clone(), state);
            if before == Some(state) {
                continue;
            }
            if !is_start {
                if self.events.len() == MAX_EVENTS {
                    self.events.pop_front();
                }
                let (node, at) = (node.clone(), SystemTime::now());
                self.events.push_back(MemberEvent { node, state, at });
            }
            match state {
                MemberState::Down => {
                    let due = match self.stopped.get(node) {
                        Some(at) => *at + RESTART_GRACE_PERIOD,
                        None if before.is_some_and(|before| before.is_alive()) => now,
                        // This process has not seen the member alive, so it may just be connecting.
                        None => now + RESTART_GRACE_PERIOD,
                    };
                    self.down.entry(node.clone()).or_insert((now, Some(due)));
                }
                // A suspect member does not count as recovered yet.
                MemberState::Suspect => {}
                _ => {
                    let down = self.down.remove(node);
                    if let Some((since, None)) = down.filter(|_| state == MemberState::Up) {
                        let seconds = now
                            .since_start()
                            .saturating_sub(since.since_start())
                            .as_secs();
                        // Log the recovery at the same level, so that it is visible next to the
                        // warning.
                        log!(warn, member = %node, seconds, "a member is up again");
                    }
                }
            }
        }
        self.states
            .retain(|node, _| members.iter().any(|member| member.node == *node));
        self.down.retain(|node, _| self.states.contains_key(node));
        self.stopped
            .retain(|node, _| self.states.contains_key(node));
    }

    pub(crate) fn is_any_down(&self) -> bool {
        !self.down.is_empty()
    }

    /// Returns when the next warning is due.
    pub(crate) fn next(&self) -> Option<Time> {
        self.down.values().filter_map(|(_, due)| *due).min()
    }

    /// Logs a warning, once, for each member that is down.
    pub(crate) fn warn(&mut self, now: Time) {
        for (node, (_, due)) in &mut self.down {
            if due.take_if(|due| now >= *due).is_some() {
                log!(warn, member = %node, "a member is down: see dd-node status \
                    (`Store::problems` in Rust) for what to do");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_cluster_is_only_stopping_once_no_majority_is_left() {
        let up = |name: &str| Member::new(name.parse().unwrap(), name.into(), 1, MemberState::Up);
        let members = ["a", "b", "c"].map(up);
        let mut log = MemberLog::default();
        log.record(Time::ZERO, &members[0].node, &members);
        log.record_stop(Time::ZERO, &members[1].node);
        assert!(!log.is_cluster_stopping());
        log.record_stop(Time::ZERO, &members[2].node);
        assert!(log.is_cluster_stopping());
        log.record_connection(&members[1].node);
        assert!(!log.is_cluster_stopping());
    }

    #[test]
    fn a_failure_is_logged_once_and_old_events_are_dropped() {
        let (local, b): (NodeId, NodeId) = ("a".parse().unwrap(), "b".parse().unwrap());
        let at = |seconds| Time::from_start(Duration::from_secs(seconds));
        let in_state = |state| [Member::new(b.clone(), "b:1".to_owned(), 1, state)];
        let mut log = MemberLog::default();
        log.record(at(0), &local, &in_state(MemberState::Up));
        assert_eq!(log.events(), []);
        assert_eq!(log.alone_since(), None);
        log.record(at(10), &local, &in_state(MemberState::Down));
        assert_eq!(log.next(), Some(at(10)));
        let alone = log.alone_since();
        log.record(at(11), &local, &in_state(MemberState::Suspect));
        assert!(alone.is_some() && log.alone_since() == alone);
        log.record(at(20), &local, &in_state(MemberState::Up));
        assert_eq!(log.alone_since(), None);
        assert_eq!((log.next(), log.events().len()), (None, 3));
        log.record(at(30), &local, &in_state(MemberState::Down));
        log.record(at(40), &local, &in_state(MemberState::Suspect));
        log.record(at(50), &local, &in_state(MemberState::Down));
        log.warn(at(89));
        assert_eq!(log.next(), None);
        assert!(log.is_any_down());
        for state in [MemberState::Up, MemberState::Down].repeat(MAX_EVENTS) {
            log.record(at(100), &local, &in_state(state));
        }
        assert_eq!(log.events().len(), MAX_EVENTS);
        log.record(at(100), &local, &[]);
        assert_eq!((log.next(), log.down.len()), (None, 0));
        log.record(at(100), &local, &in_state(MemberState::Down));
        assert_eq!(log.next(), Some(at(160)), "it may just be connecting");
    }
}
