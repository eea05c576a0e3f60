//! Records which of a node's writes had reached the cluster when its data file was set aside.

use std::collections::BTreeMap;

use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use crdt_core::kernel::{Cut, CutKey, DotStore, ValueRef};
use crdt_core::{Context, Name, ReplicaId, Seqs};
use dd_gossip_types::NodeId;

/// Version of the encoding.
const FORMAT: u8 = 1;
/// Maximum number of candidates to try when recovering an ended incarnation's event count from the
/// digest in its seal. Trying this many takes a few seconds.
const MAX_DIGEST_SEARCH: usize = 1 << 25;

/// The writes of one node that had reached the cluster, recorded right after that node was reset.
///
/// It has to be stored with the set-aside file, because later seals and counter inheritance erase
/// this information from the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Baseline {
    pub(super) context: Context,
    /// For each incarnation of the node, all its events up to the newest one that is still live.
    live: Context,
    /// The newest known total of the node's increments to each counter.
    pub(super) runs: BTreeMap<CutKey, Cut>,
}

impl Baseline {
    /// Records which writes of `node` are in `state`. Walks the whole store.
    pub fn new(state: &DotStore, node: &NodeId) -> Self {
        let node_hash = node.hashed();
        let mut live = Context::new();
        let mut runs = Vec::new();
        state.root().visit(&mut Vec::new(), &mut |path, entry| {
            let replica = entry.dot.replica;
            if replica.node() != node_hash {
                return;
            }
            live.insert_range(replica, 1, entry.dot.seq);
            if let ValueRef::Run(run) = entry.value {
                let cut = Cut {
                    newest: entry.dot.seq,
                    total: run.total,
                };
                runs.push((run_key(path, replica, run.start), cut));
            }
        });
        // Also collect counter totals from tombstones. They are recorded there when increments are
        // reset, or taken over by a later incarnation.
        state.for_each_counted_tombstone(|_, tombstone| {
            let cuts = tombstone.cuts.iter();
            let cuts = cuts.filter(|(key, _)| key.replica.node() == node_hash);
            runs.extend(cuts.map(|(key, cut)| (key.clone(), *cut)));
        });
        Self {
            context: state.context().clone(),
            live,
            runs: newest_cuts(runs),
        }
    }

    /// Encodes the baseline for storage.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.byte(FORMAT);
        self.context.encode(&mut w);
        self.live.encode(&mut w);
        for (key, cut) in &self.runs {
            w.count(key.path.len());
            key.path.iter().for_each(|name| w.bytes(name));
            w.raw(&key.replica.to_bytes());
            w.varint(key.start);
            w.varint(cut.newest);
            w.signed(cut.total);
        }
        w.finish()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the bytes are malformed or of an unknown format.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        if r.byte()? != FORMAT {
            return Err(DecodeError::NotCanonical);
        }
        let context = Context::decode(&mut r)?;
        let live = Context::decode(&mut r)?;
        let mut runs = BTreeMap::new();
        while r.remaining() > 0 {
            let path = (0..r.count()?).map(|_| r.bytes().map(Name::new));
            let path = path.collect::<Result<Vec<_>, _>>()?;
            let key = run_key(&path, ReplicaId::from_bytes(r.array()?), r.varint()?);
            let cut = Cut {
                newest: r.varint()?,
                total: r.signed()?,
            };
            runs.insert(key, cut);
        }
        Ok(Self {
            context,
            live,
            runs,
        })
    }

    /// Returns the events in `file` that never reached the cluster, for the node whose name hashes
    /// to `node_hash`.
    pub(super) fn missing(&self, file: &Context, node_hash: u64) -> Context {
        let origins = file.iter().map(|(origin, _)| origin);
        let origins: Vec<_> = origins
            .filter(|origin| origin.node() == node_hash)
            .collect();
        let events = file.restrict(origins.iter().copied());
        let mut missing = events.difference(&self.context);
        // The cluster's context counts all events of a sealed (ended) incarnation as seen, so the
        // difference above omits them. Only the last sealed incarnation can have unreplicated
        // events, because each earlier one had a successor that reached the cluster.
        let is_sealed = |origin: &&ReplicaId| self.context.is_sealed(**origin);
        if let Some(&origin) = origins.iter().rfind(is_sealed) {
            let seen = self.sealed_prefix(file, origin);
            if seen < file.max(origin) {
                missing.insert_range(origin, seen + 1, file.max(origin));
            }
        }
        missing
    }

    /// Returns how many events of `origin` the cluster had when it sealed that incarnation, by
    /// finding the prefix that has the seal's digest. Falls back to the newest live event.
    fn sealed_prefix(&self, file: &Context, origin: ReplicaId) -> u64 {
        let at_least = self.live.max(origin);
        let Some((last, digest)) = self.context.seals().digest_of(origin) else {
            return at_least;
        };
        let mut candidate = file.clone();
        let has_digest = |prefix: &u64| {
            candidate.set(origin, Seqs::up_to(*prefix));
            candidate.digest_up_to(last) == digest
        };
        let prefixes = at_least..=file.max(origin);
        let found = prefixes.take(MAX_DIGEST_SEARCH).find(has_digest);
        found.unwrap_or(at_least)
    }
}

pub(super) fn run_key(path: &[Name], replica: ReplicaId, start: u64) -> CutKey {
    CutKey {
        path: path.into(),
        replica,
        start,
    }
}

/// Deduplicates `cuts`, keeping only the newest reset of each replica's run of counter increments.
pub(super) fn newest_cuts(mut cuts: Vec<(CutKey, Cut)>) -> BTreeMap<CutKey, Cut> {
    cuts.sort_by_key(|(_, cut)| cut.newest);
    let mut newest = BTreeMap::new();
    newest.extend(cuts);
    newest
}
