//! `WATCH`: keeps snapshots of watched keys, so that `EXEC` can abort if one has changed on this
//! node.

use crdt_core::Crdt;
use crdt_core::kernel::{CompareValues, Node};
use dd_gossip::Values;
use dd_redis_protocol::ErrorReply;
use dd_redis_types::bits::RedisBits;
use dd_redis_types::hyper_log_log::{RedisHyperLogLog, Registers};
use dd_redis_types::{Kind, RedisScore, RedisSet, RedisSortedSet, score};

use crate::keyspace::Reader;
use crate::keyspace::stored::Stored;
use crate::memory::{Meter, size_of_all};

/// Maximum number of keys that one client can watch. Each watched key keeps its old value in
/// memory, even after the store has replaced it.
pub const MAX_WATCHED: usize = 10_000;

/// A snapshot of a key: its `(shape, value)` pairs and its deadline, or `None` if it does not
/// exist.
type KeySnapshot = Option<(Vec<(Vec<u8>, Node)>, Option<u64>)>;

/// The store keys that one client is watching. They may be in several databases.
#[derive(Default)]
pub struct Watched(Vec<(Vec<u8>, KeySnapshot)>, Meter);

/// Takes a snapshot of everything stored under `key`.
pub fn state(values: Values<'_>, key: &[u8]) -> KeySnapshot {
    let values = Stored::at(values, key)?;
    let nodes = values
        .trees()
        .map(|(shape, tree)| (shape.to_vec(), tree.to_node()));
    Some((nodes.collect(), values.deadline()))
}

/// Returns `true` if the store key `key` looks the same to a Redis client as the snapshot `before`.
///
/// Some writes only change metadata. For example, `SADD` re-adds an existing member so that it wins
/// over a concurrent removal on another node.
fn is_same(r: Reader<'_>, key: &[u8], before: &KeySnapshot) -> bool {
    let now = state(r.values, key);
    if now == *before {
        return true;
    }
    let (Some((now, deadline)), Some((before, old_deadline))) = (&now, before) else {
        return false;
    };
    let ([(shape, now)], [(old_shape, before)]) = (&now[..], &before[..]) else {
        return false;
    };
    if shape == RedisHyperLogLog::own_shape().name().as_bytes() {
        let registers = |node: &Node| Registers::from(RedisHyperLogLog::view(Some(node.as_ref())));
        return shape == old_shape
            && deadline == old_deadline
            && registers(now) == registers(before);
    }
    if shape == RedisBits::own_shape().name().as_bytes() {
        return shape == old_shape
            && deadline == old_deadline
            && now.as_ref().has_same_values(before.as_ref());
    }
    let score_at = |node| score(&RedisScore::view(Some(node))).ok();
    let is_set = shape == RedisSet::own_shape().name().as_bytes();
    let is_ranked = shape == RedisSortedSet::own_shape().name().as_bytes();
    if shape != old_shape || deadline != old_deadline || !(is_set || is_ranked) {
        return false;
    }
    let mut differences = now
        .as_ref()
        .children()
        .differences(before.as_ref().children());
    differences.all(|(_, now, before)| {
        let both = now.zip(before);
        both.is_some_and(|(now, before)| is_set || score_at(now) == score_at(before))
    })
}

impl Watched {
    /// Starts watching the keys `names` in their current state.
    pub fn add(&mut self, r: Reader<'_>, names: &[&[u8]]) -> Result<(), ErrorReply> {
        if self.0.len() + names.len() > MAX_WATCHED {
            return Err(ErrorReply::new(format!(
                "ERR cannot watch more than {MAX_WATCHED} keys: call EXEC, DISCARD or UNWATCH first"
            )));
        }
        self.1.add(r.memory, size_of_all(names))?;
        for key in names.iter().map(|name| r.key(name)) {
            let state = state(r.values, &key);
            self.0.push((key.into_owned(), state));
        }
        Ok(())
    }

    /// Returns `true` if any watched key has changed.
    pub fn has_changed(&self, r: Reader<'_>) -> bool {
        let mut all = self.0.iter();
        all.any(|(key, before)| !is_same(r, key, before))
    }
}
