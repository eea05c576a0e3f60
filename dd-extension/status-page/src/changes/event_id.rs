//! Event IDs of bounded length.
//!
//! An ID is a causal context in the format of a [`Token`]. A context gains an entry with every
//! restart of a node, and proxies limit the size of the header in which a client returns its ID. A
//! long context is therefore *abbreviated*. It keeps the newest incarnation of each node, which is
//! the only one that can still write, and replaces the other entries with a digest. A node resumes
//! from such an ID if its own older entries have the same digest, and resets the client otherwise.
//!
//! The digest is stored as the seal of a node that does not exist. A node of an older version thus
//! finds that the client has seen unknown events, and resets it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use crdt_core::kernel::codec::{DecodeError, Writer};
use crdt_core::{Context, ReplicaId};
use dd_store::Token;

/// Maximum length in characters of an event ID that holds the whole causal context. A longer ID
/// replaces the entries of old incarnations with a digest. Such an ID can no longer be resumed from
/// once the cluster has compacted (sealed) those entries.
const MAX_WHOLE_ID: usize = 512;
/// Maximum length of an ID in characters, enough for about 50 writing nodes. Proxies commonly allow
/// 8 KiB for a header.
const MAX_ID: usize = 2048;
/// Upper bound on the bytes that the entry count and the digest take in an ID.
const DIGEST_BYTES: usize = 32;
/// The ID of a node that does not exist. An abbreviated event ID uses this node's seal to carry the
/// digest of the context entries that it omits, and the newest omitted incarnation.
const DIGEST_NODE: u64 = u64::MAX;

/// Formats the ID for a client that is up to date with `context`.
pub(super) fn format(context: &Context) -> String {
    let whole = Token::from(context.clone()).to_string();
    if whole.len() <= MAX_WHOLE_ID {
        return whole;
    }
    let mut kept = newest_incarnations(context);
    let omitted = omitted_entries(context, &kept, u64::MAX);
    if let Some(newest) = origins(&omitted).map(ReplicaId::incarnation).max() {
        kept.seal(ReplicaId::new(DIGEST_NODE, newest), digest(&omitted));
    }
    Token::from(kept).to_string()
}

/// An ID that a client sent in order to resume.
pub(super) struct EventId(Context);

impl FromStr for EventId {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        Ok(Self(text.parse::<Token>()?.into()))
    }
}

impl EventId {
    /// Expands the ID to the causal context that the client is up to date with, taking any omitted
    /// entries from this node's context `own`. Returns `None` if the client has seen events that
    /// are not in `own`, or if `own` does not have the omitted entries.
    pub(super) fn resolve(&self, own: &Context) -> Option<Context> {
        let context = match self.0.seals().digest_of(ReplicaId::new(DIGEST_NODE, 0)) {
            None => self.0.clone(),
            Some((newest, expected)) => {
                let kept = self.0.unsealed();
                let mut context = omitted_entries(own, &kept, newest.incarnation());
                if digest(&context) != expected {
                    return None;
                }
                context.union(&kept);
                context
            }
        };
        context.is_subset(own).then_some(context)
    }
}

/// Returns the entry of each node's newest incarnation. If they don't all fit into an ID, prefers
/// the ones that started last.
fn newest_incarnations(context: &Context) -> Context {
    let by_node: BTreeMap<u64, _> = context
        .iter()
        .map(|(origin, seqs)| (origin.node(), (origin, seqs)))
        .collect();
    let mut newest: Vec<_> = by_node.into_values().collect();
    newest.sort_by_key(|(origin, _)| Reverse(origin.incarnation()));
    let (mut kept, mut bytes_left) = (Context::new(), MAX_ID / 2 - DIGEST_BYTES);
    for (origin, seqs) in newest {
        let mut encoded = Writer::new();
        context.restrict([origin]).encode(&mut encoded);
        if let Some(left) = bytes_left.checked_sub(encoded.finish().len()) {
            bytes_left = left;
            kept.set(origin, seqs.clone());
        }
    }
    kept
}

/// Returns the entries and seals of `context` that are not in `kept`, up to the incarnation
/// `newest`.
fn omitted_entries(context: &Context, kept: &Context, newest: u64) -> Context {
    let is_omitted =
        |origin: &ReplicaId| origin.incarnation() <= newest && kept.get(*origin).is_none();
    context.restrict(origins(context).filter(is_omitted))
}

/// Iterates over the incarnations that have a seal or an entry in `context`.
fn origins(context: &Context) -> impl Iterator<Item = ReplicaId> {
    let sealed = context.seals().iter().map(|(last, _)| last);
    sealed.chain(context.iter().map(|(origin, _)| origin))
}

fn digest(context: &Context) -> u64 {
    let nodes: BTreeSet<u64> = origins(context).map(ReplicaId::node).collect();
    let digests = nodes
        .into_iter()
        .map(|node| context.digest_up_to(ReplicaId::new(node, u64::MAX)));
    digests.fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a context for `nodes` nodes, each of which was started `runs` times and wrote ten
    /// events per run.
    fn restarted(nodes: u64, runs: u64) -> Context {
        let mut context = Context::new();
        for run in 0..runs {
            for node in 1..=nodes {
                context.insert_range(ReplicaId::new(node, run * nodes + node), 1, 10);
            }
        }
        context
    }

    fn resolve(client: &Context, own: &Context) -> Option<Context> {
        format(client).parse::<EventId>().unwrap().resolve(own)
    }

    #[test]
    fn ids_are_bounded_and_resolve_to_the_same_context() {
        let mut renamed = restarted(500, 1);
        for node in 1..=497 {
            let last = ReplicaId::new(node, node);
            renamed.seal(last, renamed.digest_up_to(last));
        }
        for (context, max) in [
            (restarted(3, 1), MAX_WHOLE_ID),
            (restarted(3, 300), MAX_WHOLE_ID),
            (renamed, MAX_WHOLE_ID),
            (restarted(40, 1), MAX_ID),
            (restarted(500, 2), MAX_ID),
        ] {
            assert!(format(&context).len() <= max, "{context:?}");
            assert_eq!(resolve(&context, &context), Some(context));
        }
    }

    #[test]
    fn an_abbreviated_id_survives_writes_and_restarts() {
        let (client, mut own) = (restarted(3, 50), restarted(3, 52));
        own.insert_range(ReplicaId::new(3, 150), 11, 20);
        assert_eq!(resolve(&client, &own), Some(client));
    }

    #[test]
    fn an_abbreviated_id_never_covers_events_that_the_client_missed() {
        let client = restarted(3, 50);
        let mut late = client.clone();
        late.insert_range(ReplicaId::new(1, 1), 11, 11);
        assert_eq!(resolve(&client, &late), None);
        assert_eq!(resolve(&late, &client), None);
        let last = ReplicaId::new(1, 145);
        late.seal(last, late.digest_up_to(last));
        assert_eq!(resolve(&client, &late), None);
        assert_eq!(resolve(&client, &restarted(3, 49)), None);
    }

    #[test]
    fn an_older_node_reads_an_abbreviated_id_as_unknown_events() {
        let context = restarted(3, 50);
        let read: Context = format(&context).parse::<Token>().unwrap().into();
        assert!(!read.is_subset(&context));
    }
}
