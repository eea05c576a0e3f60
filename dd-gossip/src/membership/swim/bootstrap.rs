//! Bootstrap: a node that is told neither to join nor to begin a cluster joins one that answers, or begins one with other nodes.

use std::time::Duration;

use super::Swim;
use crate::Time;
#[cfg(doc)]
use crate::membership::SwimTiming;
use crate::membership::roster::{Entry, Gone};
use crate::membership::{Member, MemberState};

/// How long nodes that look for a cluster know each other before one begins it, if all are there: one of them may just
/// hear of a cluster.
const ALL_MET: Duration = Duration::from_secs(1);
/// The same if only most of them are there: the others may be members of a cluster, and slow to answer.
const MOST_MET: Duration = Duration::from_secs(10);

impl Swim {
    /// How many nodes the cluster has, the same number on each of them. They need no other word to begin it then, and
    /// replace those that are lost:
    ///
    /// * Nodes that look for a cluster begin one when most of so many have met and none belongs to one. The first by
    ///   name does it. Two groups can't both be most of them, so there is one cluster; a member that still runs and can't
    ///   be reached for 10 s has data of its own, which is joined when it is met.
    /// * While so many members have answered for a minute, two at least, one that is down is removed if most of the members that
    ///   it had beside it are among them: others have taken its place. Otherwise nodes that come under new names would leave
    ///   majorities that nobody can reach. A member that this process saw up while more than `nodes` members
    ///   were up for three times [`suspect`](SwimTiming::suspect) is exempt, until the cluster is
    ///   back to `nodes` members.
    #[must_use]
    pub fn of_nodes(mut self, nodes: usize) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// It only joins: whoever looks for a cluster with it, it does not begin one.
    #[must_use]
    pub fn only_joining(mut self) -> Self {
        self.only_joins = true;
        self
    }

    /// When this node begins the cluster, if nothing changes.
    pub(super) fn begins_at(&self) -> Option<Time> {
        let looks = !self.joined && !self.left && !self.only_joins;
        let nodes = self.nodes.filter(|_| looks)?;
        let mut met = self.states.iter().filter(|(.., state)| state.is_alive());
        let first = met.next().map(|(node, ..)| node);
        let met = met.count() + 1;
        let wait = if met >= nodes { ALL_MET } else { MOST_MET };
        let begins = first == Some(&self.own) && 2 * met > nodes;
        let since = self.met_since.map(|since| since + wait);
        begins.then(|| since.unwrap_or(Time::ZERO))
    }

    /// A node whose process was a member before, and goes on with what it knew: it still is one, and so are those
    /// members. They count as down until they answer. To be called right after [`new`](Self::new).
    #[must_use]
    pub fn resume(mut self, members: &[Member]) -> Self {
        for member in members.iter().filter(|member| member.node != self.own) {
            let gone = match member.state {
                MemberState::Removed if member.may_return => Some(Gone::Removed),
                // Those who know that it was removed tell more than that it left.
                MemberState::Left | MemberState::Removed => Some(Gone::Left),
                MemberState::Up | MemberState::Suspect | MemberState::Down => None,
            };
            let (generation, address) = (member.generation, member.address.clone());
            let entry = Entry {
                generation,
                gone,
                address,
            };
            self.roster.join(Time::ZERO, &member.node, entry);
        }
        self.joined = true;
        self.refresh_states(Time::ZERO);
        self
    }
}
