//! The Redis view of the store's key space.
//!
//! Commands access keys through a [`Reader`] or a [`Writer`], which enforce that each key has one
//! type. A *name* is a key as the client sends it, and can be any byte string. It is escaped to
//! form a valid store key.

pub(crate) mod budget;
pub(crate) mod cursors;
pub(crate) mod effects;
pub(crate) mod gaps;
pub(crate) mod ranks;
pub(crate) mod recent_positions;
pub(crate) mod watched;

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use crdt_core::kernel::NodeRef;
use crdt_core::{Context, Crdt};
use dd_gossip::{KeyValues, Transaction, Values, is_budget_counter, rate_limit_counters};

use crate::keyspace::budget::WriteBudget;
use crate::keyspace::cursors::Cursors;
use crate::keyspace::effects::Effects;
use crate::keyspace::gaps::StalledOrigins;
use crate::keyspace::ranks::Indexes;
use crate::memory::Memory;
use crate::protocol::error_reply::ErrorReply;
use crate::types::bits::{Bits, RedisBits, RedisBitsEdit};
use crate::types::stream::Horizon;
use crate::types::{Kind, RedisString, Text, TextView, bytes_of, name_of};

/// Prefix for names that are not valid store keys, and for names that start with this byte.
const ESCAPE: u8 = 1;
/// Prefix of the server's internal keys.
pub(crate) const INTERNAL_PREFIX: &str = "\u{1}\u{2}";

/// Maps `name` to its store key, preserving order. Escaping is needed because store keys can't be
/// empty, and those that start with a zero byte are reserved.
pub(crate) fn key_of(name: &[u8]) -> Cow<'_, [u8]> {
    match name.first() {
        Some(first) if *first > ESCAPE => Cow::Borrowed(name),
        _ => Cow::Owned([&[ESCAPE], name].concat()),
    }
}

/// Maps a store key back to its name. Returns `None` for keys that clients can't address, such as
/// the server's internal keys.
pub(crate) fn name_of_key(key: &[u8]) -> Option<&[u8]> {
    match key {
        [ESCAPE, name @ ..] => name
            .first()
            .is_none_or(|next| *next <= ESCAPE)
            .then_some(name),
        name => Some(name),
    }
}

/// Hit and miss counters for key lookups by read commands.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
}

/// A consistent, read-only view of all keys.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) values: Values<'a>,
    /// The causal context that belongs to `values`.
    pub(crate) context: &'a Context,
    pub(crate) stalled: &'a StalledOrigins,
    pub(crate) indexes: &'a Indexes,
    pub(crate) memory: &'a Memory,
    /// The scan cursors of the client that is reading.
    pub(crate) cursors: &'a Cursors,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub(crate) wall: u64,
    /// Counters to update on each lookup. Only set for read-only commands.
    pub(crate) lookups: Option<&'a Lookups>,
}

impl<'a> Reader<'a> {
    /// Returns the horizon that decides which stream entries can be delivered.
    pub(crate) fn horizon(self) -> Horizon<'a> {
        Horizon {
            context: self.context,
            released: self.stalled.released(self.context),
            // Unlike a consumer group's replicated progress, an `XREAD` position is local, so it
            // never refers to a writer's log that has yet to arrive.
            may_lack_logs: false,
        }
    }

    fn find(self, name: &[u8]) -> Option<KeyValues<'a>> {
        let found = self.values.key(&key_of(name));
        if let Some(lookups) = self.lookups {
            let count = match found {
                Some(_) => &lookups.hits,
                None => &lookups.misses,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
        found
    }

    /// Returns the tree node of the value at `name`, or `None` if the key does not exist.
    pub(crate) fn node<T: Kind>(self, name: &[u8]) -> Result<Option<NodeRef<'a>>, ErrorReply> {
        self.find(name).map_or(Ok(None), node_of::<T>)
    }

    /// Returns the value at `name`, or `None` if the key does not exist.
    pub(crate) fn get<T: Kind>(self, name: &[u8]) -> Result<Option<T::View<'a>>, ErrorReply> {
        let node = self.node::<T>(name)?;
        Ok(node.map(|node| T::view(Some(node))))
    }

    /// Returns the value at `name`, or an empty value if the key does not exist.
    pub(crate) fn view<T: Kind>(self, name: &[u8]) -> Result<T::View<'a>, ErrorReply> {
        Ok(T::view(self.node::<T>(name)?))
    }

    /// Returns the two parts of the string at `name`: the bytes that were set as a whole, and the
    /// tree node of any individually written bits. Returns `None` if the key does not exist.
    #[expect(clippy::type_complexity, reason = "two callers, both below")]
    fn string_parts(
        self,
        name: &[u8],
    ) -> Result<Option<(Cow<'a, [u8]>, Option<NodeRef<'a>>)>, ErrorReply> {
        let Some(values) = self.find(name) else {
            return Ok(None);
        };
        let whole = values.value(Text::own_shape());
        let bits = values.value(RedisBits::own_shape());
        if whole.is_none() && bits.is_none() {
            let is_other = values.shapes().next().is_some();
            return if is_other {
                Err(ErrorReply::WRONG_TYPE)
            } else {
                Ok(None)
            };
        }
        let whole = whole.map(|node| bytes_of(&Text::view(Some(node))));
        Ok(Some((whole.transpose()?.unwrap_or_default(), bits)))
    }

    /// Returns the string at `name` as a bitmap, or `None` if the key does not exist.
    pub(crate) fn bits(self, name: &[u8]) -> Result<Option<Bits<'a>>, ErrorReply> {
        let parts = self.string_parts(name)?;
        Ok(parts.map(|(whole, bits)| Bits::new(whole, RedisBits::view(bits))))
    }

    /// Returns the string at `name`, or `None` if the key does not exist.
    pub(crate) fn string(self, name: &[u8]) -> Result<Option<Cow<'a, [u8]>>, ErrorReply> {
        match self.string_parts(name)? {
            None => Ok(None),
            // The common case.
            Some((whole, None)) => Ok(Some(whole)),
            Some((whole, bits)) => {
                // A single stored bit can stand for a string of many megabytes.
                let bits = Bits::new(whole, RedisBits::view(bits));
                self.memory.reserve(bits.len())?;
                Ok(Some(bits.into_bytes()))
            }
        }
    }

    pub(crate) fn exists(self, name: &[u8]) -> bool {
        self.values.shapes(&key_of(name)).next().is_some()
    }

    /// Returns the type of the value at `name`. If concurrent writes created values of several
    /// types, returns the first.
    pub(crate) fn kind(self, name: &[u8]) -> Option<String> {
        self.values.shapes(&key_of(name)).next().map(name_of)
    }

    pub(crate) fn deadline(self, name: &[u8]) -> Option<u64> {
        self.values.deadline(&key_of(name))
    }

    /// Iterates over the names in ascending order, starting at `from`.
    pub(crate) fn names(self, from: Bound<&[u8]>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let from = from.map(key_of);
        let from = from.as_ref().map(AsRef::as_ref);
        let names = self.values.keys(from).filter_map(name_of_key);
        names.filter(move |name| self.exists(name))
    }

    /// Like [`names`](Self::names), but includes expired keys whose values are still stored.
    pub(crate) fn stored_names(
        self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let values = self.values.including_expired();
        Self { values, ..self }.names(from)
    }

    /// Returns whether commands that list keys should show `name`. Those commands omit the counters
    /// behind rate limits and stocks (budgets with a fixed supply of units).
    pub(crate) fn is_listed(self, name: &[u8]) -> bool {
        !is_budget_counter(self.values, &key_of(name))
    }

    /// Returns the number of names, including expired ones that have not been deleted yet.
    pub(crate) fn len(self) -> usize {
        let own = self
            .values
            .keys(Bound::Included(INTERNAL_PREFIX.as_bytes()));
        let own = own.take_while(|key| key.starts_with(INTERNAL_PREFIX.as_bytes()));
        self.values.len() - own.count()
    }

    /// Returns the name of the store key at index `n`, if that key exists and has a name.
    pub(crate) fn name_at(self, n: usize) -> Option<&'a [u8]> {
        self.values.nth(n).and_then(name_of_key)
    }
}

/// Finds the value of type `T` among the `values` of one key. Fails with `WRONGTYPE` if the key
/// only holds other types.
fn node_of<T: Kind>(values: KeyValues<'_>) -> Result<Option<NodeRef<'_>>, ErrorReply> {
    match values.value(T::own_shape()) {
        Some(node) => Ok(Some(node)),
        None if values.shapes().next().is_some() => Err(ErrorReply::WRONG_TYPE),
        None => Ok(None),
    }
}

/// The expiry to apply when setting a string.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ttl {
    /// Keep the key's current expiry.
    Keep,
    At(Option<u64>),
}

/// Exclusive access to all keys for the duration of a write command.
pub(crate) struct Writer<'t, 'a> {
    pub(crate) tx: &'t mut Transaction<'a>,
    pub(crate) stalled: &'t StalledOrigins,
    pub(crate) indexes: &'t Indexes,
    pub(crate) budget: &'t WriteBudget<'t>,
    pub(crate) cursors: &'t Cursors,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub(crate) wall: u64,
    /// Whether this is the only node in the cluster.
    pub(crate) is_alone: bool,
    pub(crate) effects: &'t mut Effects,
}

/// Key access for commands that may write. On a read replica, it is read-only.
pub(crate) enum Keys<'r, 't, 'a> {
    Write(&'r mut Writer<'t, 'a>),
    Read(Reader<'r>),
}

impl<'t, 'a> Keys<'_, 't, 'a> {
    /// Returns a reader that sees the writes made so far.
    pub(crate) fn read(&self) -> Reader<'_> {
        match self {
            Self::Write(writer) => writer.read(),
            Self::Read(reader) => *reader,
        }
    }

    /// Reborrows `self` for a shorter lifetime.
    pub(crate) fn borrow(&mut self) -> Keys<'_, 't, 'a> {
        match self {
            Self::Write(writer) => Keys::Write(writer),
            Self::Read(reader) => Keys::Read(*reader),
        }
    }
}

impl Writer<'_, '_> {
    /// Returns a reader that sees the writes made so far.
    pub(crate) fn read(&self) -> Reader<'_> {
        Reader {
            values: self.tx.values(),
            context: self.tx.context(),
            stalled: self.stalled,
            indexes: self.indexes,
            memory: self.budget.memory,
            cursors: self.cursors,
            wall: self.wall,
            lookups: None,
        }
    }

    /// Runs `part` as a nested transaction. If it fails, its writes and effects are rolled back,
    /// and the outer transaction continues.
    pub(crate) fn attempt<R>(
        &mut self,
        part: impl FnOnce(&mut Writer<'_, '_>) -> Result<R, ErrorReply>,
    ) -> Result<R, ErrorReply> {
        let (indexes, cursors) = (self.indexes, self.cursors);
        let (stalled, budget) = (self.stalled, self.budget);
        let (wall, is_alone) = (self.wall, self.is_alone);
        let (before, effects) = (self.effects.savepoint(), &mut *self.effects);
        let result = self.tx.attempt(|tx| {
            part(&mut Writer {
                tx,
                stalled,
                indexes,
                budget,
                cursors,
                wall,
                is_alone,
                effects,
            })
        });
        if result.is_err() {
            self.effects.roll_back(before);
        }
        result
    }

    /// Records that `name` received elements, so that clients blocked on it are served.
    pub(crate) fn mark_ready(&mut self, name: &[u8]) {
        if self.effects.has_blocked_clients {
            self.effects.ready_keys.insert(name);
        }
    }

    /// Edits the value at `name`, starting from an empty value if the key does not exist.
    pub(crate) fn edit<T: Kind>(&mut self, name: &[u8]) -> Result<T::Edit<'_>, ErrorReply> {
        self.read().node::<T>(name)?;
        Ok(self.edit_known::<T>(name))
    }

    /// Like [`edit`](Self::edit), for callers that have already checked the value's type.
    pub(crate) fn edit_known<T: Kind>(&mut self, name: &[u8]) -> T::Edit<'_> {
        self.tx.edit::<T>(&key_of(name))
    }

    /// Reads a string that the caller is about to [edit](Self::edit_known) as a single value.
    /// Individually written bits are folded into the string first.
    pub(crate) fn read_whole<R>(
        &mut self,
        name: &[u8],
        read: impl FnOnce(TextView<'_>) -> Result<R, ErrorReply>,
    ) -> Result<R, ErrorReply> {
        let values = self.read().find(name);
        let bits = values.and_then(|values| values.value(RedisBits::own_shape()));
        if bits.is_none() {
            return read(Text::view(values.map_or(Ok(None), node_of::<Text>)?));
        }
        if let Some(whole) = self.read().string(name)?.map(Cow::into_owned) {
            self.reserve(whole.len())?;
            self.set(name, &whole, Ttl::Keep);
        }
        read(self.read().view::<Text>(name)?)
    }

    /// Edits a string as a whole, after folding in any individually written bits.
    pub(crate) fn edit_string(
        &mut self,
        name: &[u8],
    ) -> Result<<Text as Crdt>::Edit<'_>, ErrorReply> {
        self.read_whole(name, |_| Ok(()))?;
        Ok(self.edit_known::<Text>(name))
    }

    /// Edits individual bits of a string.
    pub(crate) fn edit_bits(&mut self, name: &[u8]) -> Result<RedisBitsEdit<'_>, ErrorReply> {
        self.read().bits(name)?;
        Ok(self.tx.edit::<RedisBits>(&key_of(name)))
    }

    /// Sets `name` to the string `value`, replacing any existing value of any type.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8], ttl: Ttl) {
        self.set_parts(name, &[value], ttl);
    }

    /// Like [`set`](Self::set), but the value is the concatenation of `parts`.
    pub(crate) fn set_parts(&mut self, name: &[u8], parts: &[&[u8]], ttl: Ttl) {
        let key = key_of(name);
        self.tx.edit::<RedisString>(&key).set_parts(parts);
        // Usually the key holds no other value, and the lookup can be skipped.
        let both = (!self.tx.is_only_value()).then(|| self.tx.values().key(&key));
        let both = both.flatten();
        let own = Text::own_shape().name().as_bytes();
        let is_other = both.is_some_and(|both| both.shapes().any(|shape| shape != own));
        let ttl = match ttl {
            Ttl::Keep if !is_other => None,
            Ttl::Keep => Some(both.and_then(KeyValues::deadline)),
            Ttl::At(deadline) => Some(deadline),
        };
        if is_other {
            self.tx.delete(&key);
            self.tx.edit::<RedisString>(&key).set_parts(parts);
        }
        match ttl {
            Some(None) if !self.is_alone => self.tx.begin_endless_life(&key),
            Some(deadline) => self.tx.begin_life(&key, deadline),
            None => {}
        }
    }

    pub(crate) fn delete(&mut self, name: &[u8]) -> bool {
        self.tx.delete(&key_of(name))
    }

    /// Resets the `CL.THROTTLE` limit of `name`. Returns `true` if it had been used.
    pub(crate) fn reset_limit(&mut self, name: &[u8]) -> bool {
        let counters = rate_limit_counters(self.tx.values(), &key_of(name));
        for counter in &counters {
            self.tx.delete(counter);
        }
        !counters.is_empty()
    }

    /// Deletes `names` without sending keyspace notifications.
    pub(crate) fn flush(&mut self, names: &[impl AsRef<[u8]>]) {
        for name in names.iter().map(AsRef::as_ref) {
            if self.delete(name) && self.effects.has_notifier {
                self.effects.written.insert(name);
            }
        }
    }

    /// Sets the expiry of `name` to `deadline`, in milliseconds since the Unix epoch, or clears it
    /// if `deadline` is `None`. Returns whether the key exists.
    pub(crate) fn expire_at(&mut self, name: &[u8], deadline: Option<u64>) -> bool {
        self.tx.expire_at(&key_of(name), deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_round_trips_and_preserves_order() {
        let names: [&[u8]; 9] = [
            b"",
            b"\0",
            b"\0a",
            b"\0\xff",
            b"\x01",
            b"\x01\x02",
            b"\x02",
            b"a",
            b"\xff",
        ];
        for (at, name) in names.into_iter().enumerate() {
            let key = key_of(name);
            assert!(dd_gossip::check_key(&key).is_ok());
            assert_eq!(name_of_key(&key), Some(name));
            let before: Vec<_> = names[..at].iter().map(|name| key_of(name)).collect();
            assert!(before.iter().all(|other| *other < key));
        }
        assert_eq!(key_of(b"plain"), b"plain".as_slice());
        assert_eq!(
            name_of_key(format!("{INTERNAL_PREFIX}messages").as_bytes()),
            None
        );
    }
}
