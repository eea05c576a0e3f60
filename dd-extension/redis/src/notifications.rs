//! Notifications of keys that changed, wherever that was.
//!
//! A node knows each event of the commands of its own clients. It sees only the state after writes of others, so several
//! changes that come together are one event, by the type of the value.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::Name;
use dd_gossip::{Changed, View};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::arguments::{Arguments, is};
use crate::channels::Channels;
use crate::effects::{Event, Names};
use crate::error_reply::ErrorReply;
use crate::keyspace::{Reader, Writer, key_of, name_of_key};
use crate::types::name_of;
use crate::watched::state;
use dd_store::by_bytes::{ByteStore, KeyChanges, wall};
use dd_store::{MAX_DUE, Store};

/// The names of channels with notifications begin so.
pub(super) const CHANNELS: &[u8] = b"__key";

/// The letters of kinds of events, in the order in which Redis shows them.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
/// As many of them as `A` stands for.
const ALL: u32 = (1 << 10) - 1;

/// The letters of the types; other values have events that are for all types only.
const TYPES: [(&str, u8, &str); 6] = [
    ("string", b'$', "set"),
    ("list", b'l', "rpush"),
    ("set", b's', "sadd"),
    ("hash", b'h', "hset"),
    ("zset", b'z', "zadd"),
    ("stream", b't', "xadd"),
];

/// For how long the store takes at most to tell of a change.
const LATE: Duration = Duration::from_secs(1);

/// A kind of notifications has no such letter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} stands for no notifications: the letters are those of notify-keyspace-events, Ag$lshzxeKEtmdn"
)]
pub struct NoNotifications(pub char);

/// The notifications that are wanted, as `notify-keyspace-events` says it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EventKinds(u32);

impl EventKinds {
    pub(super) fn parse(letters: &str) -> Result<Self, NoNotifications> {
        let mut wanted = 0;
        for letter in letters.chars() {
            let place = LETTERS
                .iter()
                .position(|known| char::from(*known) == letter);
            wanted |= match place {
                Some(place) => 1 << place,
                None if letter == 'A' => ALL,
                None => return Err(NoNotifications(letter)),
            };
        }
        Ok(Self(wanted))
    }

    pub(super) fn text(self) -> String {
        let has_all = self.0 & ALL == ALL;
        // As Redis has it, `A` hides the event of new keys, which is not in it.
        let shown = if has_all {
            self.0 & !(2 * ALL + 1)
        } else {
            self.0
        };
        let letters = LETTERS.iter().enumerate();
        let letters = letters.filter(|(place, _)| shown >> place & 1 == 1);
        let all = has_all.then_some('A').into_iter();
        all.chain(letters.map(|(_, letter)| char::from(*letter)))
            .collect()
    }

    fn has(self, letter: u8) -> bool {
        let place = LETTERS.iter().position(|known| *known == letter);
        place.is_some_and(|place| self.0 >> place & 1 == 1)
    }

    pub(super) fn is_any(self) -> bool {
        let channels = self.has(b'K') || self.has(b'E');
        channels && self.0 & (2 * ALL + 1) != 0
    }
}

/// The events of the commands of this node's clients.
#[derive(Default)]
pub(super) struct Events {
    is_on: AtomicBool,
    /// Keys whose events were told, until the store says that they have changed: how often, and when the last time was.
    told: Mutex<HashMap<Vec<u8>, (u64, Instant)>>,
}

/// The state of a key, as far as events tell of it.
#[derive(Clone, PartialEq, Eq)]
struct State {
    kind: Option<String>,
    deadline: Option<u64>,
    /// Number of elements.
    len: usize,
}

impl State {
    fn of(r: Reader<'_>, name: &[u8]) -> Self {
        Self {
            kind: r.kind(name),
            deadline: r.deadline(name),
            len: r.values.key(&key_of(name)).map_or(0, |values| {
                let places = values.shapes().filter_map(|shape| values.place(shape));
                places.map(|place| place.children().len()).sum()
            }),
        }
    }
}

fn letter_of(kind: Option<&str>) -> u8 {
    let own = TYPES.iter().find(|(name, ..)| Some(*name) == kind);
    own.map_or(b'g', |(_, letter, _)| *letter)
}

/// The event by which Redis tells of a command, of the key in this place. Those of ends and deletes are told by the state.
fn name_of_event(command: &'static str, place: usize, args: Arguments<'_>) -> Option<&'static str> {
    Some(match (command, place) {
        ("set" | "setnx" | "mset" | "msetnx" | "getset" | "setex" | "psetex", _) => "set",
        ("incr" | "decr" | "decrby", _) => "incrby",
        ("bitfield", _) => "setbit",
        ("bitop", 0) => "set",
        ("pfmerge", 0) => "pfadd",
        ("hmset" | "hsetnx", _) => "hset",
        ("zincrby", _) => "zincr",
        ("zadd", _) if args.iter().any(|option| is(option, "INCR")) => "zincr",
        ("lpushx", _) => "lpush",
        ("rpushx", _) => "rpush",
        ("rename" | "renamenx", 0) => "rename_from",
        ("rename" | "renamenx", _) => "rename_to",
        ("copy", 1) => "copy_to",
        ("smove", 0) => "srem",
        ("smove", _) => "sadd",
        ("rpoplpush", 0) => "rpop",
        ("rpoplpush", _) => "lpush",
        ("lmove", 0) if args.get(2).is_some_and(|end| is(end, "LEFT")) => "lpop",
        ("lmove", 0) => "rpop",
        ("lmove", _) if args.get(3).is_some_and(|end| is(end, "LEFT")) => "lpush",
        ("lmove", _) => "rpush",
        ("sort", 1) => "sortstore",
        ("del" | "unlink" | "getdel" | "getex" | "persist" | "copy" | "sort", _) => return None,
        ("expire" | "pexpire" | "expireat" | "pexpireat", _) => return None,
        ("xgroup|create", _) => "xgroup-create",
        ("xgroup|setid", _) => "xgroup-setid",
        ("xgroup|destroy", _) => "xgroup-destroy",
        ("xgroup|createconsumer", _) => "xgroup-createconsumer",
        ("xgroup|delconsumer", _) => "xgroup-delconsumer",
        ("xack" | "xclaim" | "xautoclaim", _) => return None,
        (command, 0) => command,
        // The others are only read.
        _ => return None,
    })
}

/// Does a command that writes, and notes its events if anybody wants them.
pub(super) fn noting<'k>(
    w: &mut Writer<'_, '_>,
    command: &'static str,
    args: Arguments<'_>,
    keys: impl FnOnce() -> Vec<&'k [u8]>,
    run: impl FnOnce(&mut Writer<'_, '_>) -> Result<(), ErrorReply>,
) -> Result<(), ErrorReply> {
    if !w.effects.has_notifier {
        return run(w);
    }
    let names: Vec<&[u8]> = keys();
    let before: Vec<State> = names.iter().map(|name| State::of(w.read(), name)).collect();
    let events = w.tx.events();
    run(w)?;
    if w.tx.events() == events {
        return Ok(());
    }
    for (place, (name, before)) in names.into_iter().zip(before).enumerate() {
        let after = State::of(w.read(), name);
        let event = name_of_event(command, place, args);
        if event.is_some() || before != after {
            w.effects.written.insert(name);
        }
        let events = &mut w.effects.events;
        let mut note = |letter, event| events.push((name.to_vec(), (letter, event)));
        let was_there = before.kind.is_some();
        if !was_there && after.kind.is_some() {
            note(b'n', "new");
        }
        if (was_there || after.kind.is_some())
            // A member that is there already is added again, for other nodes that remove it at the same time.
            && (command != "sadd" || before.len != after.len)
            && let Some(event) = event
        {
            let kind = after.kind.as_deref().or(before.kind.as_deref());
            let is_of_all = event.starts_with("rename") || matches!(event, "copy_to" | "restore");
            note(if is_of_all { b'g' } else { letter_of(kind) }, event);
        }
        let sets_end = command.contains("ex") || command == "set";
        if after.kind.is_none() {
            if was_there && !command.starts_with("rename") {
                note(b'g', "del");
            }
        } else if after.deadline.is_some() {
            if sets_end && before.deadline != after.deadline {
                note(b'g', "expire");
            }
        } else if before.deadline.is_some() && ["persist", "getex"].contains(&command) {
            note(b'g', "persist");
        }
    }
    Ok(())
}

/// The events of a transaction, each with its key, and the keys that it has written.
type Told = (Vec<(Vec<u8>, Event)>, Names);

impl Events {
    /// Returns true if somebody is notified.
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Tells the events of a transaction, and notes which keys it has written.
    pub(super) fn tell(&self, (events, written): Told, wanted: EventKinds, channels: &Channels) {
        let (mut told, now) = (self.told.lock(), Instant::now());
        if told.len() >= MAX_DUE {
            told.clear();
        }
        for name in written.iter() {
            let told = told.entry(name.to_vec()).or_insert((0, now));
            *told = (told.0 + 1, now);
        }
        drop(told);
        for (name, event) in &events {
            tell(channels, wanted, name, *event);
        }
    }

    /// Takes so many changes of a key from those whose events were told. Returns whether others are left.
    fn is_news(&self, name: &[u8], changes: u64) -> bool {
        let mut all = self.told.lock();
        let Some((told, at)) = all.get_mut(name) else {
            return true;
        };
        let is_late = at.elapsed() > LATE;
        let left = told.saturating_sub(changes);
        let is_news = is_late || changes > *told;
        *told = left;
        if left == 0 || is_late {
            all.remove(name);
        }
        is_news
    }
}

fn tell(channels: &Channels, wanted: EventKinds, name: &[u8], (letter, event): Event) {
    if !wanted.has(letter) {
        return;
    }
    if wanted.has(b'K') {
        let channel = [b"__keyspace@0__:", name].concat();
        channels.deliver(&channel, event.as_bytes());
    }
    if wanted.has(b'E') {
        let channel = format!("__keyevent@0__:{event}");
        channels.deliver(channel.as_bytes(), name);
    }
}

/// Tells the subscribers of this node of keys that ended, and of those that other nodes changed, until it is dropped.
pub(super) struct Notifier {
    store: ByteStore,
    channels: Arc<Channels>,
    events: Arc<Events>,
    changes: KeyChanges,
    wanted: EventKinds,
    /// The state after what was told last.
    former: View,
    /// Keys that were told to have ended, with when they did. The store deletes them later.
    ended: BTreeMap<Name, u64>,
}

impl Notifier {
    pub(super) fn new(
        store: &Store,
        channels: &Arc<Channels>,
        events: &Arc<Events>,
        wanted: EventKinds,
    ) -> Self {
        events.is_on.store(true, Ordering::Relaxed);
        let store = store.by_bytes();
        Self {
            channels: Arc::clone(channels),
            events: Arc::clone(events),
            wanted,
            changes: store.changes(b""),
            former: store.view(),
            ended: BTreeMap::new(),
            store,
        }
    }

    /// Runs until the store is stopped.
    pub(super) async fn run(mut self) {
        while self.changes.wait().await {
            let changed = self.changes.take();
            let now = self.store.view();
            // If there were too many changes none is told: notifications are no log.
            let Changed::Keys(keys) = changed else {
                self.former = now;
                continue;
            };
            for (key, changes) in keys {
                if let Some(name) = name_of_key(&key)
                    && self.events.is_news(name, changes)
                    && let Some(event) = self.event(&key, &now)
                {
                    tell(&self.channels, self.wanted, name, event);
                }
            }
            self.former = now;
        }
    }

    /// The event that led from the former state of a key to the present one, as far as that can be known.
    fn event(&mut self, key: &Name, now: &View) -> Option<Event> {
        let (wall, key_bytes) = (wall(), key.as_bytes());
        if let Some(kind) = now.values(wall).shapes(key_bytes).next().map(name_of) {
            self.ended.remove(key);
            // The store may tell of a change late, when somebody has begun to listen since.
            let state = |view: &View| state(view.values(wall), key_bytes);
            if state(now) == state(&self.former) {
                return None;
            }
            let own = TYPES.iter().find(|(name, ..)| *name == kind);
            return own.map(|(_, letter, event)| (*letter, *event));
        }
        // With those that are over and stand there still.
        let former = self.former.values(0).key(key_bytes)?;
        former.shapes().next()?;
        match former.deadline().filter(|at| *at <= wall) {
            None => Some((b'g', "del")),
            Some(at) if self.ended.get(key) == Some(&at) => None,
            Some(at) => {
                if self.ended.len() >= MAX_DUE {
                    self.ended.clear();
                }
                self.ended.insert(key.clone(), at);
                Some((b'x', "expired"))
            }
        }
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.events.is_on.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wanted_notifications_are_read_and_shown() {
        assert!(!EventKinds::parse("").unwrap().is_any());
        assert!(!EventKinds::parse("K").unwrap().is_any());
        assert!(EventKinds::parse("Ex").unwrap().is_any());
        for (text, shown) in [
            ("KEA", "AKE"),
            ("Ex", "xE"),
            ("gl", "gl"),
            ("Kn", "nK"),
            ("mE", "Em"),
            ("AnmK", "AKm"),
            ("g$lshzxetd", "A"),
            ("$KEd", "$dKE"),
            ("", ""),
        ] {
            assert_eq!(EventKinds::parse(text).unwrap().text(), shown);
        }
        assert_eq!(EventKinds::parse("Kq"), Err(NoNotifications('q')));
    }
}
