//! Final membership checks. All nodes must agree on liveness and membership, and all dead
//! incarnations must be sealed (have their events declared final).

use std::collections::BTreeSet;
use std::time::Duration;

use dd_gossip::Membership;

use crate::sim::world::{World, name};

/// Time allowed for agreeing on liveness after healing.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(120);

impl World {
    /// Reconnects the nodes until they agree on liveness, then removes those that will not return.
    pub(in crate::sim) fn await_agreement(&mut self) -> Result<(), String> {
        match &mut self.members {
            Some(members) => members.healing = true,
            None => return Ok(()),
        }
        // Reconnecting also heals any partition whose two sides still consider each other alive.
        self.restore_connections();
        self.await_condition("liveness", World::disagreement)?;
        let gone = (0..self.nodes.len()).filter(|at| !self.runs(*at));
        let gone: Vec<usize> = gone.collect();
        let first = (0..self.nodes.len()).find(|at| self.runs(*at));
        // The cluster cannot know that these nodes are gone permanently, so remove them explicitly.
        if let (Some(members), Some(first)) = (&mut self.members, first) {
            let now = self.now;
            for whom in gone {
                if let Some(swim) = &mut members.lives[first].swim {
                    self.tally.removals += u64::from(swim.remove(now, &name(whom)));
                }
            }
            self.tick(first)?;
        }
        self.await_condition("cluster membership", World::dead_member)
    }

    /// Advances time until `wrong` returns `None`, or fails after a timeout.
    pub(in crate::sim) fn await_condition(
        &mut self,
        what: &str,
        wrong: impl Fn(&Self) -> Option<String>,
    ) -> Result<(), String> {
        let members = self.members.as_ref();
        let day = members.map_or(Duration::ZERO, |members| members.timing.remove_after);
        let deadline = self.now + AGREEMENT_TIMEOUT + day;
        while let Some(wrong) = wrong(self) {
            if self.now > deadline {
                return Err(format!(
                    "no agreement on {what} long after healing: {wrong}"
                ));
            }
            // Candidates whose members are all gone only search again after a while.
            self.bootstrap_if_needed()?;
            self.restore_connections();
            self.pass(Duration::from_millis(500))?;
        }
        Ok(())
    }

    /// Describes a process whose set of live members differs from the running nodes, if there is
    /// one.
    fn disagreement(&self) -> Option<String> {
        let members = self.members.as_ref()?;
        let all = 0..self.nodes.len();
        let running: BTreeSet<usize> = all.filter(|at| members.runs(*at)).collect();
        let wrong = running.iter().find_map(|at| {
            let states = &members.lives[*at].states;
            let alive = states.iter().filter(|(_, state)| state.is_alive());
            let alive: BTreeSet<usize> = alive.map(|(node, _)| *node).collect();
            let works = self.nodes[*at]
                .replica
                .as_ref()
                .is_some_and(|it| !it.is_candidate());
            (alive != running || !works).then(|| format!("to n{at}: {states:?}"))
        });
        wrong.map(|wrong| format!("{wrong}; running nodes: {running:?}"))
    }

    /// Describes a process that still counts a permanently gone node as a member, if there is one.
    fn dead_member(&self) -> Option<String> {
        self.disagreement().or_else(|| {
            let members = self.members.as_ref()?;
            let running = (0..self.nodes.len()).filter(|at| members.runs(*at));
            let mut counts = running.map(|at| (at, members.of(at)));
            let counts = counts.find(|(_, of)| of.iter().any(|node| !members.runs(*node)));
            counts.map(|(at, of)| format!("n{at} has the members {of:?}"))
        })
    }

    /// Describes a dead incarnation whose entry has not yet been compacted out of the causal
    /// contexts, if there is one.
    pub(in crate::sim) fn unsealed_incarnation(&self) -> Option<String> {
        self.members.as_ref()?;
        let replicas = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let running: Vec<_> = replicas
            .clone()
            .map(|replica| replica.replica_id())
            .collect();
        let mut entries = replicas.flat_map(|replica| {
            let origins = replica.context().iter().map(|(origin, _)| origin);
            origins.map(|origin| (replica.node().clone(), origin))
        });
        let (node, origin) = entries.find(|(_, origin)| !running.contains(origin))?;
        Some(format!("{node} has {origin} in its context"))
    }
}
