//! Streams from a place on: what is new there, and what a consumer of a group gets of it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;

use super::groups::{Member, group_of, room_for_pending};
use super::streams::show;
use crate::error_reply::ErrorReply;
use crate::keyspace::{Reader, Writer};
use crate::reply::{Protocol, Reply};
use crate::types::stream::{Had, Id, Pending, RedisStream};

type Done = Result<(), ErrorReply>;

/// Streams of which a client's place is remembered, at most.
pub const MAX_PLACES: usize = 1000;

/// The entries of streams that a client has had. It reads on behind the id of the last entry that it got. An entry of another node may
/// have come since with a lesser id: by this it gets that one too.
#[derive(Debug, Default)]
pub(crate) struct StreamPositions(Mutex<HashMap<Vec<u8>, (Id, Had)>>);

impl StreamPositions {
    fn note(&self, name: &[u8], last: Id, had: Had) {
        let mut places = self.0.lock();
        if places.len() >= MAX_PLACES {
            // From then on their ids alone count.
            places.clear();
        }
        places.insert(name.to_vec(), (last, had));
    }

    fn behind(&self, name: &[u8], id: Id) -> Had {
        let places = self.0.lock();
        let own = places.get(name).filter(|(last, _)| *last == id);
        own.map_or_else(
            || Had {
                up_to: id,
                ..Had::default()
            },
            |(_, had)| had.clone(),
        )
    }
}

/// A place in a stream behind which somebody reads.
#[derive(Clone, Debug)]
pub(super) enum Start {
    Behind(Id),
    /// Behind everything that is there when the command comes.
    Newest,
    /// Behind what was there then, or what the client had.
    Had(Had),
    /// Behind what the consumers of the group have had.
    New,
}

/// A wish to read streams on.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    /// One for each stream.
    pub(super) starts: Vec<Start>,
    pub(super) count: usize,
    pub(super) member: Option<Member>,
    pub(super) places: Arc<StreamPositions>,
}

/// Begins the part of a reply that has the entries of one stream.
fn show_stream(name: &[u8], entries: usize, reply: &mut Reply) {
    if reply.protocol == Protocol::Resp2 {
        reply.list(2);
    }
    reply.bytes_of(name);
    reply.list(entries);
}

fn show_streams(streams: usize, reply: &mut Reply) {
    match reply.protocol {
        Protocol::Resp2 => reply.list(streams),
        Protocol::Resp3 => reply.map(streams),
    }
}

impl Reading {
    /// Finds the places where a client begins to read.
    pub(crate) fn begin(
        &mut self,
        r: Reader<'_>,
        names: &[Vec<u8>],
        places: &Arc<StreamPositions>,
    ) -> Done {
        self.places = Arc::clone(places);
        for (name, start) in names.iter().zip(&mut self.starts) {
            let had = match start {
                Start::Newest => r
                    .view::<RedisStream>(name)?
                    .entries()
                    .deliverable_end(r.context),
                Start::Behind(id) if self.member.is_none() => places.behind(name, *id),
                _ => continue,
            };
            *start = Start::Had(had);
        }
        Ok(())
    }

    /// Returns true if it writes nothing.
    pub(crate) fn only_reads(&self) -> bool {
        self.member.is_none()
    }

    /// Writes the entries that are there. Returns false, and writes nothing, if there are none.
    pub(crate) fn read(
        &self,
        r: Reader<'_>,
        names: &[Vec<u8>],
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        let mut found = Vec::new();
        for (name, start) in names.iter().zip(&self.starts) {
            let entries = r.view::<RedisStream>(name)?.entries();
            let had = match start {
                Start::Had(had) => had.clone(),
                Start::Behind(id) => Had {
                    up_to: *id,
                    ..Had::default()
                },
                // Nothing is behind the last one, for who does not wait.
                Start::Newest | Start::New => continue,
            };
            let entries = entries.deliverable(&had, r.context);
            if entries.count_left() > 0 {
                found.push((name, had, entries));
            }
        }
        if found.is_empty() {
            return Ok(false);
        }
        show_streams(found.len(), reply);
        for (name, mut had, entries) in found {
            show_stream(name, entries.count_left().min(self.count), reply);
            let mut last = Id::default();
            for entry in entries.take(self.count) {
                show(&entry, reply)?;
                had.note(&entry);
                last = entry.id;
            }
            self.places.note(name, last, had);
        }
        Ok(true)
    }

    /// The same, for a consumer of a group: notes what it gets.
    pub(crate) fn take(
        &self,
        w: &mut Writer<'_, '_>,
        names: &[Vec<u8>],
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        let Some(member) = &self.member else {
            return self.read(w.read(), names, reply);
        };
        let mut found = Vec::new();
        for (name, start) in names.iter().zip(&self.starts) {
            w.read().get::<RedisStream>(name)?;
            let (stream, group) = group_of(w.read(), name, &member.group).ok_or_else(|| {
                let [name, group] = [name, &member.group].map(|text| String::from_utf8_lossy(text));
                ErrorReply::new(format!(
                    "NOGROUP No such key '{name}' or consumer group '{group}' in XREADGROUP with GROUP option"
                ))
            })?;
            let has_any = match start {
                Start::New => {
                    stream
                        .entries()
                        .deliverable(&group.had()?, w.tx.context())
                        .count_left()
                        > 0
                }
                _ => true,
            };
            member.come(w, name, false)?;
            if has_any {
                found.push((name, start));
            }
        }
        if found.is_empty() {
            return Ok(false);
        }
        show_streams(found.len(), reply);
        for (name, start) in found {
            match start {
                Start::Behind(id) => self.show_again(w, name, member, *id, reply)?,
                _ => self.show_new(w, name, member, reply)?,
            }
        }
        Ok(true)
    }

    /// Gives a consumer entries that none of its group has had.
    fn show_new(
        &self,
        w: &mut Writer<'_, '_>,
        name: &[u8],
        member: &Member,
        reply: &mut Reply,
    ) -> Done {
        let Some((stream, group)) = group_of(w.read(), name, &member.group) else {
            return Err(ErrorReply::NO_KEY);
        };
        let entries = stream.entries().deliverable(&group.had()?, w.tx.context());
        let count = if member.acknowledges {
            self.count.min(room_for_pending(&group)?)
        } else {
            self.count
        };
        show_stream(name, entries.count_left().min(count), reply);
        let (mut passed, mut given) = (BTreeMap::new(), Vec::new());
        for entry in entries.take(count) {
            show(&entry, reply)?;
            passed.insert(entry.node, entry.id);
            given.push(entry.id);
        }
        let at = w.wall;
        let mut stream = w.edit::<RedisStream>(name)?;
        let mut groups = stream.groups();
        let mut group = groups.entry(&member.group);
        for (node, id) in passed {
            group.advance(node, id)?;
        }
        if member.acknowledges {
            for id in given {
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
        member.come(w, name, true)
    }

    /// Gives a consumer again what it has not acknowledged.
    fn show_again(
        &self,
        w: &mut Writer<'_, '_>,
        name: &[u8],
        member: &Member,
        from: Id,
        reply: &mut Reply,
    ) -> Done {
        let Some((stream, group)) = group_of(w.read(), name, &member.group) else {
            return Err(ErrorReply::NO_KEY);
        };
        let mut own = Vec::new();
        if let Some(next) = from.0.checked_add(1) {
            for pending in group.pending().range(next..) {
                let (id, pending) = (Id(pending.0), pending.1?);
                if pending.consumer == member.name() {
                    own.push((id, pending));
                }
                if own.len() >= self.count {
                    break;
                }
            }
        }
        show_stream(name, own.len(), reply);
        let mut given = Vec::new();
        for (id, pending) in own {
            match stream.entries().between(id, id).next() {
                Some(entry) => {
                    show(&entry, reply)?;
                    given.push((id, pending));
                }
                None => {
                    reply.list(2);
                    reply.text(&id.to_string());
                    reply.no_list();
                }
            }
        }
        let at = w.wall;
        let mut stream = w.edit::<RedisStream>(name)?;
        let mut groups = stream.groups();
        let mut group = groups.entry(&member.group);
        for (id, pending) in given {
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
    fn places_in_so_many_streams_are_remembered() {
        let (places, id) = (StreamPositions::default(), Id::new(5, 0));
        let had = Had {
            up_to: Id::new(1, 0),
            ..Had::default()
        };
        for stream in 0..MAX_PLACES {
            places.note(&stream.to_be_bytes(), id, had.clone());
        }
        let place = |stream: usize, id| places.behind(&stream.to_be_bytes(), id).up_to;
        assert_eq!(place(0, id), had.up_to);
        // A client that reads from elsewhere has had what is before that.
        assert_eq!(place(0, Id::new(4, 0)), Id::new(4, 0));
        places.note(&MAX_PLACES.to_be_bytes(), id, had.clone());
        assert_eq!([place(0, id), place(MAX_PLACES, id)], [id, had.up_to]);
    }
}
