//! Discovers the events that a replica created by inspecting its state. This is used for automatic
//! actions, and for calls whose effects are easiest to read from the state. Also handles replica
//! resets.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::{Dot, DotStore, ValueRef};
use crdt_core::{Context, Path, ReplicaId, Seqs};

use crate::oracle::{Event, Kind};
use crate::sim::op::runs_of;
use crate::sim::world::World;

impl World {
    /// Records in the oracle the events that replica `at` created since the state `before`, and
    /// returns them with their paths. They are assumed to follow any events received in between.
    ///
    /// An event that is missing from the state was overwritten by a later one before it could be
    /// observed.
    pub(super) fn record_new_events(
        &mut self,
        at: usize,
        before: &DotStore,
    ) -> Result<Vec<(Dot, Path, Kind)>, String> {
        let Some(replica) = &self.nodes[at].replica else {
            return Ok(Vec::new());
        };
        let (id, state) = (replica.replica_id(), replica.state());
        let known = before.context().max(id);
        if state.context().max(id) <= known {
            return Ok(Vec::new());
        }
        let is_new = |dot: Dot| dot.replica == id && dot.seq > known;
        let mut made: BTreeMap<u64, (Path, Kind)> = BTreeMap::new();
        let mut heirs: BTreeMap<u64, Vec<(ReplicaId, u64)>> = BTreeMap::new();
        for (path, tombstone) in state
            .tombstones()
            .filter(|(_, tombstone)| is_new(tombstone.dot))
        {
            made.insert(tombstone.dot.seq, (path.clone(), Kind::Remove));
        }
        state.root().visit(&mut Vec::new(), &mut |path, entry| {
            if !is_new(entry.dot) {
                return;
            }
            let kind = match entry.value {
                ValueRef::Run(run) => {
                    let place = before.root().get(path);
                    let previous = place.and_then(|place| place.run(id));
                    let previous = previous.filter(|(_, previous)| previous.start == run.start);
                    let mut previous = previous.map_or(0, |(_, previous)| previous.amount());
                    let mut tombstones = state.tombstones_at(path).into_iter();
                    if let Some(heir) =
                        tombstones.find(|r| r.dot == entry.dot && r.starts_heir_run())
                    {
                        previous = heir.cuts.iter().map(|(_, cut)| cut.total).sum();
                        heirs.insert(entry.dot.seq, runs_of(id.node(), place));
                    }
                    Kind::Count {
                        n: run.amount() - previous,
                        start: run.start,
                    }
                }
                ValueRef::Unit | ValueRef::Bytes(_) => Kind::Write,
            };
            made.insert(entry.dot.seq, (path.into(), kind));
        });
        if state.tombstones().next().is_none() {
            // A node without peers collects a tombstone in the step that creates it, so only the
            // missing key shows that there was a delete.
            let new = known + 1..=state.context().max(id);
            let missing: Vec<u64> = new.filter(|seq| !made.contains_key(seq)).collect();
            for (seq, key) in missing.into_iter().zip(vanished_keys(before, &state)) {
                made.insert(seq, (key, Kind::Remove));
            }
        }
        self.record_seals(at, state.context())?;
        let full = self.unsealed(state.context())?;
        for (seq, (path, kind)) in &made {
            let mut seen = full.clone();
            seen.set(id, Seqs::up_to(seq - 1));
            let (path, kind) = (path.clone(), *kind);
            let (dot, event) = (Dot::new(id, *seq), Event { path, kind, seen });
            match heirs.get(seq) {
                Some(runs) => {
                    self.tally.inherited += 1;
                    self.oracle.record_heir(dot, event, runs);
                }
                None => self.oracle.record(dot, event),
            }
        }
        let made = made.into_iter();
        let made = made.map(|(seq, (path, kind))| (Dot::new(id, seq), path, kind));
        Ok(made.collect())
    }

    /// Resets a replica that has reported damage, as soon as it has a peer to catch up from.
    pub(super) fn repair(&mut self, at: usize, damaged: bool) -> Result<(), String> {
        let now = self.now;
        let others = (0..self.nodes.len()).filter(|other| *other != at);
        let connected = others
            .filter(|other| self.network.link(at, *other).connection != 0)
            .count();
        let members = self.members.as_ref();
        let was_asked = members.is_some_and(|members| !members.may_contradict_seal(at));
        if damaged && was_asked && self.tally.removals == 0 {
            let what = "loses its own writes, although no node was removed";
            return Err(format!("at {now:?} node {at} {what}"));
        }
        self.nodes[at].damaged |= damaged;
        if !self.nodes[at].damaged || connected == 0 {
            return Ok(());
        }
        let Some(replica) = self.nodes[at].replica.take() else {
            return Ok(());
        };
        self.count(&replica);
        self.tally.made_anew += 1;
        let nonce = self.rng.next_u64();
        self.nodes[at].incarnation += 1;
        let id = self.id(at, self.nodes[at].incarnation);
        let node = &mut self.nodes[at];
        node.replica = Some(replica.reset(id, nonce, now));
        (node.checked, node.full) = (Context::new(), Context::new());
        (node.timer, node.forgotten, node.damaged) = (None, 0, false);
        self.process_ended();
        // Record the events of the new replica, which starts by rewriting its process's owned keys.
        self.tally.owned_put_right += self.record_new_events(at, &DotStore::new())?.len() as u64;
        self.restore_after_reset(at)?;
        self.assign_regions(at, &[]);
        self.pump(at, "a reset")
    }
}

/// Returns the keys that exist in `before`, but not in `after`.
fn vanished_keys(before: &DotStore, after: &DotStore) -> BTreeSet<Path> {
    let mut keys = BTreeSet::new();
    before.root().visit(&mut Vec::new(), &mut |path, _| {
        if let Some(key) = path.get(..1).filter(|key| after.get(key).is_none()) {
            keys.insert(key.into());
        }
    });
    keys
}
