//! Final checks. Every write that was not deleted and has not expired must be present, and
//! everything else must eventually be cleaned up.

use std::time::Duration;

use crdt_core::Name;
use crdt_core::kernel::DotStore;
use dd_gossip::{Member, MemberState, Replica, Time};

use crate::sim::machines::clients::{Key, ONLINE, shown};
use crate::sim::machines::history::Command;
use crate::sim::machines::machine::StartRole;
use crate::sim::machines::world::{DAY, World};

/// Time allowed for connected nodes to sync completely.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces `SYNC_TIMEOUT` if clients wrote nothing that could be lost.
const SHORT_SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for membership changes to propagate.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time allowed for cleanup after all deadlines have passed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3 * 60 * 60);
/// Keys with a longer remaining TTL are deleted by a client at the end, to avoid waiting for them.
const LONG_TTL: Duration = Duration::from_secs(5 * 60);
/// Minimum uptime of the voters that remove a member.
const MIN_VOTER_UPTIME: Duration = Duration::from_secs(30);
/// Time within which all nodes notice that a process has exited.
const FAILURE_DETECTION_TIME: Duration = Duration::from_secs(20);
/// Shape name of a key's expiry record.
const EXPIRY_SHAPE: &[u8] = b"deadline";

impl World {
    /// Stops all faults, then checks the state both after convergence and after cleanup.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        if self.is_lost {
            return Ok(());
        }
        self.log_line("all machines are running and connected".to_owned());
        self.heal()?;
        for at in 0..self.machines.len() {
            self.resume(at)?;
            let process = self.machines[at].process.as_ref();
            let is_there = process.is_some_and(|process| !process.membership.is_reader());
            if self.machines[at].belongs && !is_there {
                self.start(at, StartRole::Member)?;
            }
        }
        self.update_connections()?;
        self.check_convergence()?;
        if self.machines.iter().any(|machine| machine.ahead != 0) {
            self.log_line("all clocks are corrected".to_owned());
            self.machines
                .iter_mut()
                .for_each(|machine| machine.ahead = 0);
            self.check_convergence()?;
        }
        self.clients.regular.clear();
        self.delete_long_lived_keys()?;
        if self.any_member_absent() {
            self.pass(MEMBERSHIP_TIMEOUT)?;
        }
        // The cluster cannot know that these nodes will not return, so remove them explicitly.
        for at in 0..self.machines.len() {
            if self.machines[at].process.is_none() {
                self.remove(0, at)?;
            }
        }
        self.sell_out()?;
        let deadline = self.now + LONG_TTL + DAY * 2 + CLEANUP_TIMEOUT;
        while let Err(left) = self.check_cleanup() {
            if self.now > deadline {
                return Err(format!("after cleanup, {left}"));
            }
            self.pass(Duration::from_secs(5))?;
        }
        self.check_expiry()?;
        self.check_writes()
    }

    /// Checks that connected nodes converge without losing writes.
    fn check_convergence(&mut self) -> Result<(), String> {
        let has_keys = self.clients.keys().next().is_some();
        self.pass(if has_keys {
            SYNC_TIMEOUT
        } else {
            SHORT_SYNC_TIMEOUT
        })?;
        // Poll until the replicas are equal. Clients keep writing, so they are only equal
        // intermittently.
        let deadline = self.now + SYNC_TIMEOUT;
        while let Err(differs) = self.check_equal() {
            if self.now > deadline {
                return Err(differs);
            }
            self.pass(Duration::from_millis(70))?;
        }
        self.check_writes()
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.machines.iter().filter_map(|machine| machine.replica())
    }

    fn check_equal(&self) -> Result<(), String> {
        let mut states = self
            .replicas()
            .map(|replica| (replica.node(), replica.state()));
        let Some((first, state)) = states.next() else {
            return Err("no node has a store".to_owned());
        };
        let differs =
            |other: &DotStore| other.context() != state.context() || other.root() != state.root();
        match states.find(|(_, other)| differs(other)) {
            Some((other, _)) => Err(format!("{first} and {other} differ")),
            None => Ok(()),
        }
    }

    /// Checks that every node has the values that clients expect.
    fn check_writes(&self) -> Result<(), String> {
        for (at, machine) in self.machines.iter().enumerate() {
            let (wall, Some(replica)) = (self.wall(at), machine.replica()) else {
                continue;
            };
            for (name, key) in self.clients.keys() {
                let Some([due, possible]) = key.expected(self.now) else {
                    continue;
                };
                let (node, shown) = (replica.node(), shown(replica, wall, name));
                if let Some(lost) = due.difference(&shown).next() {
                    return Err(format!("{node} has lost write {lost} of {name}"));
                }
                if let Some(more) = shown.difference(&possible).next() {
                    let why = "which was deleted or has expired";
                    return Err(format!("{node} shows write {more} of {name}, {why}"));
                }
            }
        }
        Ok(())
    }

    /// Returns true if any node knows a member that is not running, and so might hold unknown data.
    fn any_member_absent(&self) -> bool {
        let processes = self.machines.iter().filter_map(|m| m.process.as_ref());
        let mut members = processes.flat_map(|process| process.membership.members());
        members.any(|member| {
            let mut machines = self.machines.iter();
            let machine = machines.find(|machine| machine.name == member.node);
            machine.is_some_and(|machine| machine.process.is_none())
        })
    }

    fn delete_long_lived_keys(&mut self) -> Result<(), String> {
        let is_long = |expires_at: Option<Time>| {
            expires_at.is_some_and(|expires_at| expires_at > self.now + LONG_TTL)
        };
        let is_wrong = |name: &str, key: &Key| {
            let expires_at = self.replicas().filter_map(|r| r.deadline(name.as_bytes()));
            key.is_indeterminate
                && expires_at.max() > Some(self.wall(0) + LONG_TTL.as_millis() as u64)
        };
        let keys = self.clients.keys();
        let keys = keys.filter(|(name, key)| is_long(key.expires_at()) || is_wrong(name, key));
        let keys: Vec<String> = keys.map(|(name, _)| name.clone()).collect();
        let mut deletes = keys
            .into_iter()
            .map(|key| self.send_command(0, key, Command::Delete("")));
        deletes.try_for_each(|done| done)
    }

    /// Checks that expired keys, context entries of dead processes and tombstones have all been
    /// cleaned up.
    fn check_cleanup(&self) -> Result<(), String> {
        self.check_equal()?;
        let running: Vec<_> = self.replicas().map(Replica::replica_id).collect();
        // If a node restarted with a lower incarnation number, its earlier incarnation stays in the
        // contexts for good. Random histories can run into this known limit.
        let may_stay = self.has_gone_back && self.setting.is_random;
        for replica in self.replicas() {
            let (node, state) = (replica.node(), replica.state());
            if state.tombstone_count() > 0 {
                return Err(format!("{node} still has a tombstone"));
            }
            let mut origins = state.context().iter().map(|(origin, _)| origin);
            let gone = origins.find(|origin| !running.contains(origin) && !may_stay);
            if let Some(gone) = gone {
                return Err(format!(
                    "{node} still has the dead incarnation {gone} in its context"
                ));
            }
            for (name, key) in state.root().children().iter() {
                let text = String::from_utf8_lossy(name);
                let is_reserved = dd_gossip::is_reserved(name);
                if !is_reserved && key.children().get(EXPIRY_SHAPE).is_some() {
                    return Err(format!("{node} still has an expiry record for {text}"));
                }
            }
        }
        self.check_owned()
    }

    /// Checks that the only ephemeral (owned) keys are those of the running members, and that none
    /// of these is missing.
    fn check_owned(&self) -> Result<(), String> {
        let Some(first) = self.replicas().next() else {
            return Ok(());
        };
        for machine in &self.machines {
            let key = [ONLINE, machine.name.as_str().as_bytes(), b"/here"].concat();
            let is_there = first
                .state()
                .root()
                .get(&[Name::new(key.as_slice())])
                .is_some();
            let runs = machine
                .replica()
                .is_some_and(|replica| !replica.is_reader());
            if is_there != runs {
                let name = &machine.name;
                return Err(format!(
                    "wrong owned key for {name}: running: {runs}, key exists: {is_there}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that no read replica has managed to catch up while using the name of a cluster
    /// member.
    pub(super) fn check_readers(&self) -> Result<(), String> {
        let readers = self.replicas().filter(|replica| replica.is_reader());
        for reader in readers.filter(|reader| reader.is_caught_up()) {
            let machine = self.machines.iter().find(|m| m.name == *reader.node());
            if machine.is_some_and(|machine| machine.belongs) {
                return Err(format!(
                    "{} is a member, but is served as a read replica",
                    reader.node()
                ));
            }
        }
        Ok(())
    }

    /// Checks that a member is only removed automatically if it is not needed: the minimum number of
    /// other nodes must be running, and enough of them for a while to outnumber it.
    pub(super) fn check_removals(&mut self, at: usize, members: &[Member]) -> Result<(), String> {
        let now = self.now;
        let removed = members.iter().filter(|m| m.state == MemberState::Removed);
        for member in removed {
            let Some(whom) = self.number(&member.node) else {
                continue;
            };
            let life = (whom, member.generation);
            if self.removed.contains_key(&life) {
                continue;
            }
            self.removed.insert(life, now);
            if !self.machines[whom].has_run {
                continue;
            }
            let (by, whom) = (&self.machines[at].name, &member.node);
            self.log_line(format!("{by} has removed {whom}"));
            let others = self.machines.iter().filter(|other| other.name != *whom);
            let starts = Vec::from_iter(others.filter_map(|other| {
                let store = other.process.as_ref().and_then(|p| p.store.as_ref());
                let ran = other
                    .ran
                    .filter(|(_, end)| now.since(*end) < FAILURE_DETECTION_TIME);
                store
                    .map(|store| store.began)
                    .or(ran.map(|(began, _)| began))
            }));
            let steady = starts
                .iter()
                .filter(|began| now.since(**began) >= MIN_VOTER_UPTIME);
            if starts.len() < self.setting.nodes.unwrap_or(usize::MAX) || steady.count() < 2 {
                return Err(format!("{whom} was removed without having been replaced"));
            }
        }
        Ok(())
    }
}
