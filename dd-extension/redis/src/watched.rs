//! Keys that a client watches, as they were. `EXEC` does nothing if one of them has changed on this node since then.

use crdt_core::Crdt;
use crdt_core::kernel::Node;
use dd_gossip::Values;

use crate::error_reply::ErrorReply;
use crate::keyspace::{Reader, key_of};
use crate::types::bits::RedisBits;
use crate::types::hyper_log_log::RedisHyperLogLog;
use crate::types::{Kind, RedisScore, RedisSet, RedisSortedSet, score};

/// Keys that a client watches at one time, at most. Memory that the store has replaced since is kept for them.
pub const MAX_WATCHED: usize = 10_000;

/// Values with their shapes, and their deadline; `None` if there were none.
type State = Option<(Vec<(Vec<u8>, Node)>, Option<u64>)>;

/// The watched keys of a client.
#[derive(Default)]
pub(super) struct Watched(Vec<(Vec<u8>, State)>);

/// Everything that stands under a key.
pub(super) fn state(values: Values<'_>, key: &[u8]) -> State {
    let values = values.key(key)?;
    let place = |shape: &[u8]| Some((shape.to_vec(), values.place(shape)?.to_node()));
    let places = values.shapes().filter_map(place);
    Some((places.collect(), values.deadline()))
}

/// Returns true if a write changed nothing for clients of Redis. A member that is in a set already is added again, for other nodes
/// that remove it at the same time.
fn is_same(r: Reader<'_>, name: &[u8], before: &State) -> bool {
    let now = state(r.values, &key_of(name));
    if now == *before {
        return true;
    }
    let (Some((now, ends)), Some((before, ended))) = (&now, before) else {
        return false;
    };
    let ([(shape, now)], [(former, before)]) = (&now[..], &before[..]) else {
        return false;
    };
    let rewritten = [RedisBits::own_shape(), RedisHyperLogLog::own_shape()];
    if rewritten.iter().any(|own| shape == own.name().as_bytes()) {
        return shape == former && ends == ended && now.as_ref().has_same_values(before.as_ref());
    }
    let score_at = |place| score(&RedisScore::view(Some(place))).ok();
    let is_set = shape == RedisSet::own_shape().name().as_bytes();
    let is_ranked = shape == RedisSortedSet::own_shape().name().as_bytes();
    if shape != former || ends != ended || !(is_set || is_ranked) {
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
    /// Watches more keys, as they are now.
    pub(super) fn add(&mut self, r: Reader<'_>, names: &[&[u8]]) -> Result<(), ErrorReply> {
        if self.0.len() + names.len() > MAX_WATCHED {
            return Err(ErrorReply::new(format!(
                "ERR a client watches {MAX_WATCHED} keys at most: EXEC, DISCARD or UNWATCH them first"
            )));
        }
        let state = |name| state(r.values, &key_of(name));
        let states = names.iter().map(|name| (name.to_vec(), state(name)));
        self.0.extend(states);
        Ok(())
    }

    /// Returns true if one of the keys is another one than it was.
    pub(super) fn has_changed(&self, r: Reader<'_>) -> bool {
        let mut all = self.0.iter();
        all.any(|(name, before)| !is_same(r, name, before))
    }
}
