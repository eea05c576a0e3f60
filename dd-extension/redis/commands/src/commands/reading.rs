//! Executes `XREAD` and `XREADGROUP`: finds the entries after a position, and tracks the progress
//! of clients and consumer groups.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use dd_redis_protocol::{ErrorReply, Protocol, Reply};
use dd_redis_types::stream::{Id, Pending, Position, RedisStream, RedisStreamView};
use parking_lot::Mutex;

use super::groups::{Consumer, group_of, pending_capacity};
use super::streams::reply_entry;
use crate::deferral::Deferrable;
use crate::keyspace::events::with_notifications;
use crate::keyspace::recent_positions::RecentPositions;
use crate::keyspace::{Reader, Writer};

type CommandResult = Result<(), ErrorReply>;

/// Maximum number of streams for which a connection remembers its read position.
pub const MAX_PLACES: usize = 1000;

/// A connection's exact read position in each stream, by store key.
///
/// A client resumes from the ID of the last entry it received. An entry with a lower ID may have
/// arrived from another node since then, and the stored position lets us deliver that entry too.
#[derive(Debug, Default)]
pub struct StreamPositions(Mutex<HashMap<Vec<u8>, (Id, Position)>>);

impl StreamPositions {
    fn record(&self, name: &[u8], last: Id, position: Position) {
        let mut positions = self.0.lock();
        if positions.len() >= MAX_PLACES {
            // The table is full, so clear it. Later reads of these streams fall back to
            // `RecentPositions`, which all connections share.
            positions.clear();
        }
        positions.insert(name.to_vec(), (last, position));
    }

    /// Returns this connection's position in the stream `name`, provided that `id` is the last or
    /// the greatest ID that the connection received from that stream.
    fn after(&self, name: &[u8], id: Id) -> Option<Position> {
        let positions = self.0.lock();
        let (last, position) = positions.get(name)?;
        (*last == id || position.last() == id).then(|| position.clone())
    }
}

/// Where to start reading a stream.
#[derive(Clone, Debug)]
pub(super) enum Start {
    After(Id),
    /// After all entries that exist when the command arrives (`$`).
    Newest,
    /// At the entry with the stream's last ID (`+`).
    Last,
    /// After an exact position, resolved from `Newest` or `After`. Includes the ID that the client
    /// gave, if any.
    Exact(Position, Option<Id>),
    /// After the entries already delivered to the group (`>`).
    New,
}

/// A parsed `XREAD` or `XREADGROUP` request.
#[derive(Clone, Debug)]
pub struct StreamRead {
    /// The start position for each stream.
    pub(super) starts: Vec<Start>,
    pub(super) count: usize,
    pub(super) member: Option<Consumer>,
    pub(super) positions: Arc<StreamPositions>,
    pub(super) recent: Arc<RecentPositions>,
}

/// Returns the position just before the last ID of `stream`.
fn before_last(stream: &RedisStreamView<'_>) -> Result<Position, ErrorReply> {
    let last = stream.tails()?.last_id();
    Ok(Position::after(Id(last.0.saturating_sub(1))))
}

/// Writes the reply header for the entries of one stream.
fn reply_stream_header(name: &[u8], entries: usize, reply: &mut Reply) {
    if reply.protocol == Protocol::Resp2 {
        reply.array(2);
    }
    reply.bulk(name);
    reply.array(entries);
}

fn reply_streams_header(streams: usize, reply: &mut Reply) {
    match reply.protocol {
        Protocol::Resp2 => reply.array(streams),
        Protocol::Resp3 => reply.map(streams),
    }
}

impl StreamRead {
    /// Resolves `$` and the IDs given to `XREAD` into exact positions. `$` only needs one if the
    /// request `blocks`.
    pub fn resolve_starts(
        &mut self,
        r: Reader<'_>,
        names: &[Vec<u8>],
        blocks: bool,
        positions: &Arc<StreamPositions>,
        recent: &Arc<RecentPositions>,
    ) -> CommandResult {
        self.positions = Arc::clone(positions);
        self.recent = Arc::clone(recent);
        for (name, start) in names.iter().zip(&mut self.starts) {
            *start = match *start {
                Start::Newest if blocks => {
                    let stream = r.view::<RedisStream>(name)?;
                    Start::Exact(stream.end_position(&r.horizon())?, None)
                }
                Start::Last => Start::Exact(before_last(&r.view::<RedisStream>(name)?)?, None),
                Start::After(id) if self.member.is_none() => {
                    let key = r.key(name);
                    let own = positions.after(&key, id);
                    Start::Exact(own.unwrap_or_else(|| recent.after(&key, id)), Some(id))
                }
                _ => continue,
            };
        }
        Ok(())
    }

    /// Returns true if the request does not write to the store.
    pub fn is_read_only(&self) -> bool {
        self.member.is_none()
    }

    /// Returns true if the request only takes entries that its group has not delivered yet.
    pub fn takes_new_entries(&self) -> bool {
        self.starts.iter().all(|start| matches!(start, Start::New))
    }

    /// Returns true if the request's group exists in the stream `name`, and has no new entry.
    pub(super) fn is_group_idle(&self, r: Reader<'_>, name: &[u8]) -> bool {
        let group = self
            .member
            .as_ref()
            .and_then(|member| group_of(r, name, &member.group));
        group.is_some_and(|(stream, group)| {
            group.position().is_ok_and(|position| {
                stream
                    .entries()
                    .deliverable(&position, &r.horizon())
                    .count_left()
                    == 0
            })
        })
    }

    /// Writes the available entries to `reply`. Returns false, leaving `reply` untouched, if there
    /// are none.
    pub fn read(
        &self,
        r: Reader<'_>,
        names: &[Vec<u8>],
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        let horizon = r.horizon();
        let mut found = Vec::new();
        for (name, start) in names.iter().zip(&self.starts) {
            let stream = r.view::<RedisStream>(name)?;
            let (position, from) = match start {
                Start::Exact(position, from) => (Cow::Borrowed(position), *from),
                Start::After(id) => (Cow::Owned(Position::after(*id)), Some(*id)),
                Start::Last => (Cow::Owned(before_last(&stream)?), None),
                // Skip the stream: a non-blocking read finds nothing after the newest entry.
                Start::Newest | Start::New => continue,
            };
            let entries = stream.entries().deliverable(&position, &horizon);
            let entries = r.memory.collect(entries.take(self.count))?;
            if !entries.is_empty() {
                found.push((name, stream, position, from, entries));
            }
        }
        if found.is_empty() {
            return Ok(false);
        }
        reply_streams_header(found.len(), reply);
        for (name, _, _, _, entries) in &found {
            reply_stream_header(name, entries.len(), reply);
            entries
                .iter()
                .try_for_each(|entry| reply_entry(entry, reply))?;
        }
        // Only advance the read positions if the whole reply was written. Otherwise a retry would
        // skip entries that arrived late from other nodes.
        reply.take_refusal()?;
        for (name, stream, position, from, entries) in found {
            let mut position = position.into_owned();
            position.advance(&stream, &entries, &horizon)?;
            let last = entries.last().map_or(Id::default(), |entry| entry.id);
            let key = r.key(name);
            self.recent.record(&key, from, last, &position);
            self.positions.record(&key, last, position);
        }
        Ok(true)
    }

    /// Like [`read`](Self::read), but for a group consumer it also records the delivery in the
    /// group.
    pub fn take(
        &self,
        w: &mut Writer<'_, '_>,
        names: &[Vec<u8>],
        reply: &mut Reply,
    ) -> Deferrable<bool> {
        let Some(member) = &self.member else {
            return Ok(self.read(w.read(), names, reply)?);
        };
        let mut has_entries = false;
        let keys = || names.iter().map(Vec::as_slice).collect();
        with_notifications(w, "xreadgroup", &[], keys, |w| {
            has_entries = self.deliver(w, names, member, reply)?;
            Ok(())
        })?;
        Ok(has_entries)
    }

    /// Delivers entries to the consumer `member`. Returns false if there are none.
    fn deliver(
        &self,
        w: &mut Writer<'_, '_>,
        names: &[Vec<u8>],
        member: &Consumer,
        reply: &mut Reply,
    ) -> Deferrable<bool> {
        let mut found = Vec::new();
        for (name, start) in names.iter().zip(&self.starts) {
            w.read().get::<RedisStream>(name)?;
            let (stream, group) = group_of(w.read(), name, &member.group).ok_or_else(|| {
                let [name, group] = [name, &member.group].map(|text| String::from_utf8_lossy(text));
                ErrorReply::new(format!(
                    "NOGROUP No such key '{name}' or consumer group '{group}' in XREADGROUP with GROUP option"
                ))
            })?;
            let position = matches!(start, Start::New).then(|| group.position());
            let position = position.transpose()?;
            let has_any = position.as_ref().is_none_or(|position| {
                let entries = stream.entries().deliverable(position, &w.read().horizon());
                entries.count_left() > 0
            });
            member.touch(w, name, false)?;
            if has_any {
                // A request can name a stream twice, so only the first position stays current.
                found.push((name, start, position.filter(|_| found.is_empty())));
            }
        }
        if found.is_empty() {
            return Ok(false);
        }
        reply_streams_header(found.len(), reply);
        for (name, start, position) in found {
            match start {
                Start::After(id) => self.redeliver(w, name, member, *id, reply)?,
                _ => self.deliver_new(w, name, member, position, reply)?,
            }
        }
        Ok(true)
    }

    /// Delivers entries that no consumer in the group has received yet. `position` is the group's,
    /// if the caller has read it.
    fn deliver_new(
        &self,
        w: &mut Writer<'_, '_>,
        name: &[u8],
        member: &Consumer,
        position: Option<Position>,
        reply: &mut Reply,
    ) -> CommandResult {
        let Some((stream, group)) = group_of(w.read(), name, &member.group) else {
            return Err(ErrorReply::NO_SUCH_KEY);
        };
        let mut horizon = w.read().horizon();
        horizon.may_lack_logs = w.tx.is_syncing();
        let before = position.map_or_else(|| group.position(), Ok)?;
        let entries = stream.entries().deliverable(&before, &horizon);
        let count = if member.acknowledges {
            self.count.min(pending_capacity(&group)?)
        } else {
            self.count
        };
        let entries = w.read().memory.collect(entries.take(count))?;
        if member.acknowledges {
            // Reserve memory for recording each delivered entry as pending.
            w.reserve(entries.len().saturating_mul(member.pending_size()))?;
        }
        reply_stream_header(name, entries.len(), reply);
        entries
            .iter()
            .try_for_each(|entry| reply_entry(entry, reply))?;
        let mut after = before.clone();
        after.advance(&stream, &entries, &horizon)?;
        let delivered: Vec<Id> = entries.iter().map(|entry| entry.id).collect();
        let at = w.wall;
        let mut stream = w.edit::<RedisStream>(name)?;
        let mut groups = stream.groups();
        let mut group = groups.entry(&member.group);
        group.advance(&before, &after)?;
        if member.acknowledges {
            for id in &delivered {
                group.pending().insert(
                    &id.0,
                    &Pending {
                        at,
                        times: 1,
                        consumer: member.name(),
                    },
                );
            }
        }
        if member.acknowledges
            && let Some((_, group)) = group_of(w.read(), name, &member.group)
        {
            w.read()
                .follow_backlog([name, &member.group], &group, delivered.len());
        }
        member.touch(w, name, true)
    }

    /// Redelivers the consumer's pending entries with IDs greater than `from`.
    fn redeliver(
        &self,
        w: &mut Writer<'_, '_>,
        name: &[u8],
        member: &Consumer,
        from: Id,
        reply: &mut Reply,
    ) -> Deferrable {
        let Some((stream, group)) = group_of(w.read(), name, &member.group) else {
            return Err(ErrorReply::NO_SUCH_KEY.into());
        };
        let mut own = Vec::new();
        if let Some(next) = from.0.checked_add(1) {
            let index = w.read().pending_index([name, &member.group], &group)?;
            let entries = index.entries(&group, &member.name().0, Id(next)..=Id::MAX);
            for entry in entries.take(self.count) {
                // Reserve memory for rewriting the pending entry with its new delivery count.
                w.reserve(member.pending_size())?;
                own.push(entry?);
            }
        }
        reply_stream_header(name, own.len(), reply);
        let mut delivered = Vec::new();
        for (id, pending) in own {
            match stream.entries().between(id, id).next() {
                Some(entry) => {
                    reply_entry(&entry, reply)?;
                    delivered.push((id, pending));
                }
                None => {
                    reply.array(2);
                    reply.bulk_str(&id.to_string());
                    reply.null_array();
                }
            }
        }
        let at = w.wall;
        let mut stream = w.edit::<RedisStream>(name)?;
        let mut groups = stream.groups();
        let mut group = groups.entry(&member.group);
        for (id, pending) in delivered {
            let times = pending.times + 1;
            group.pending().insert(
                &id.0,
                &Pending {
                    at,
                    times,
                    ..pending
                },
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_remembered_up_to_the_limit() {
        let (positions, id) = (StreamPositions::default(), Id::new(5, 0));
        let position = Position::after(Id::new(1, 0));
        for stream in 0..MAX_PLACES {
            positions.record(&stream.to_be_bytes(), id, position.clone());
        }
        let position_in = |stream: usize, id| positions.after(&stream.to_be_bytes(), id);
        assert_eq!(position_in(0, id), Some(position.clone()));
        assert_eq!(position_in(0, Id::new(4, 0)), None);
        positions.record(&MAX_PLACES.to_be_bytes(), id, position.clone());
        assert_eq!(
            [position_in(0, id), position_in(MAX_PLACES, id)],
            [None, Some(position)]
        );
    }
}
