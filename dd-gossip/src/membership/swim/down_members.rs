//! Members that are down: nobody but a person knows whether they are gone for good, or only cut off.
//!
//! Which history loses a write if a member that is silent for a day is removed by itself? Each in which it runs and is
//! written to: its processes would be sealed, and it would have to begin anew when it is back. That holds for half of the
//! nodes, and as well for a single one among many that answer. So silence alone removes nobody, and the log names who is
//! silent.
//!
//! Where others have taken its place, majorities can't wait for a person. So a member counts no more as soon as it is
//! removed, and what it wrote is given up a day later: see [`Member::may_return`].

use crdt_core::holds;

use super::Swim;
#[cfg(doc)]
use crate::membership::Member;
use crate::membership::roster::{Entry, Gone};
use crate::{NodeId, Time};

/// A node takes the place of another when it has run for so many times [`SwimTiming::suspect`]: a minute by default. A start that
/// fails, or a process that fails again and again, takes nobody's place.
///
/// [`SwimTiming::suspect`]: crate::SwimTiming::suspect
const STEADY: u32 = 12;

/// Since when a member is down, and when that was logged last.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub(super) since: Time,
    pub(super) logged: Time,
}

impl Swim {
    /// Members that are down and whose places others have taken, and when they are removed. Two sides of a partition must not
    /// remove each other. So only the side with most of the members removes, or with half of them and the first by name.
    pub(super) fn replaced(&self) -> Vec<(Time, NodeId)> {
        // Mostly that is all, and each packet asks.
        if self.silent.is_empty() {
            return Vec::new();
        }
        let members = || self.states.iter().filter(|(.., state)| state.is_member());
        let up = members().filter(|(.., state)| state.is_alive()).count();
        let nodes = self.nodes.filter(|nodes| *nodes > 1);
        // A member that is only cut off would otherwise be removed, and lose the writes that it still takes.
        if nodes.map_or(holds!("silence"), |nodes| up < nodes) {
            return Vec::new();
        }
        // This process began when its clock did.
        let since = |node: &NodeId| match *node == self.own {
            true => Some(Time::ZERO),
            false => self.connected_since.get(node).copied(),
        };
        let running = members().filter(|(.., state)| state.is_alive());
        let mut since: Vec<Time> = running.filter_map(|(node, ..)| since(node)).collect();
        since.sort_unstable();
        let last = since.get(nodes.map_or(0, |nodes| nodes - 1));
        let Some(last) = last else { return Vec::new() };
        let taken_at = match holds!("steady") {
            true => *last + self.timing.suspect * STEADY,
            false => Time::ZERO,
        };
        let all = members().count();
        let first = members().map(|(node, ..)| node).min();
        let has_first = first.is_some_and(|first| !self.silent.contains_key(first));
        // New nodes may have come to the lesser side of a partition: they have no say in who belonged to it before.
        let most = |node: &&NodeId| {
            self.before.get(*node).is_some_and(|before| {
                // One that only does not answer any more counts as up for a while.
                let here = |node: &&NodeId| **node == self.own || self.connected.contains(*node);
                2 * before.iter().filter(here).count() > before.len()
            })
        };
        let silent = self.silent.keys().filter(most);
        let silent = silent.filter(|node| !self.surplus.exempt.contains(*node));
        let silent = silent.filter(|_| 2 * up > all || 2 * up == all && has_first);
        let replaced_at =
            |node: &NodeId| Some((self.replaced_at(node)?.max(taken_at), node.clone()));
        silent.filter_map(replaced_at).collect()
    }

    /// Names members that are down for long in the log. Nobody but a person knows whether they are gone for good.
    pub(super) fn log_silent(&mut self, now: Time) {
        for (member, silence) in &mut self.silent {
            if now.since(silence.logged) < self.timing.remove_after {
                continue;
            }
            silence.logged = now;
            let (node, hours) = (&self.own, now.since(silence.since).as_secs() / 3600);
            tracing::warn!(%node, %member, hours, "a member is down for long and stays one, as it may only be cut off: what it writes is merged when it is back. Remove it if it is gone for good: contexts and tombstones grow until then");
        }
    }

    /// The writes of removed members are waited for no longer than this.
    pub(super) fn give_up(&mut self, then: Time, now: Time) {
        for (node, entry) in self.roster.not_returned(then) {
            let gone = Some(Gone::GivenUp);
            self.learn(now, &node, Entry { gone, ..entry }, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{Membership, SwimTiming};

    #[test]
    fn connections_of_readers_leave_nothing_behind() {
        let node = |name: &str| -> NodeId { name.parse().unwrap() };
        let timing = SwimTiming::default();
        let mut swim = Swim::new(node("a"), "a".to_owned(), 1, true, timing, 1);
        for n in 0..10 {
            let reader = node(&format!("dashboard{n}"));
            swim.handle_connected(Time::ZERO, &reader);
            swim.handle_message(
                Time::ZERO,
                &reader,
                &[crate::membership::reader_slots::LOOKS],
            )
            .unwrap();
            swim.handle_disconnected(Time::ZERO, &reader);
        }
        assert!(swim.before.is_empty());
    }
}
