//! Records the keyspace events that a local command causes.

use dd_gossip::Database;

use crate::arguments::{Arguments, is};
use crate::deferral::Deferrable;
use crate::keyspace::names::{key_of, parse_database};
use crate::keyspace::{Reader, Writer};

/// For each type: its name, its event class letter, and the event to report for a write on another
/// node. Unlisted types only have generic events.
pub const TYPES: [(&str, u8, &str); 6] = [
    ("string", b'$', "set"),
    ("list", b'l', "rpush"),
    ("set", b's', "sadd"),
    ("hash", b'h', "hset"),
    ("zset", b'z', "zadd"),
    ("stream", b't', "xadd"),
];

/// The commands that only change the state of a consumer group. Their only event is that of a new
/// consumer, which is recorded where it is created.
const GROUP_COMMANDS: [&str; 5] = [
    "xack",
    "xautoclaim",
    "xclaim",
    "xgroup|createconsumer",
    "xreadgroup",
];

/// The properties of a key from which events are derived.
#[derive(Clone, PartialEq, Eq)]
struct EventsState {
    kind: Option<String>,
    deadline: Option<u64>,
    /// The number of elements.
    len: usize,
}

impl EventsState {
    fn read(r: Reader<'_>, name: &[u8]) -> Self {
        Self {
            kind: r.kind(name),
            deadline: r.deadline(name),
            len: r.stored(name).map_or(0, |values| {
                values.trees().map(|(_, node)| node.children().len()).sum()
            }),
        }
    }
}

fn letter_of(kind: Option<&str>) -> u8 {
    let entry = TYPES.iter().find(|(name, ..)| Some(*name) == kind);
    entry.map_or(b'g', |(_, letter, _)| *letter)
}

/// Returns the event that Redis emits for the key at `index` among the keys of `command`.
/// Expiry and deletion events are derived from the key's state instead.
fn name_of_event(command: &'static str, index: usize, args: Arguments<'_>) -> Option<&'static str> {
    Some(match (command, index) {
        ("set" | "setnx" | "mset" | "msetnx" | "getset" | "setex" | "psetex", _) => "set",
        ("incr" | "decr" | "decrby", _) => "incrby",
        ("bitfield", _) => "setbit",
        ("bitop", 0) => "set",
        ("pfmerge", 0) => "pfadd",
        ("hmset" | "hsetnx" | "hsetex", _) => "hset",
        ("zincrby", _) => "zincr",
        ("zadd", _) if args.iter().any(|option| is(option, "INCR")) => "zincr",
        ("lpushx", _) => "lpush",
        ("rpushx", _) => "rpush",
        ("rename" | "renamenx", 0) => "rename_from",
        ("rename" | "renamenx", _) => "rename_to",
        ("move", 0) => "move_from",
        ("move", _) => "move_to",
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
        ("del" | "unlink" | "delifeq" | "getdel" | "getex" | "persist" | "copy" | "sort", _) => {
            return None;
        }
        ("expire" | "pexpire" | "expireat" | "pexpireat", _) => return None,
        ("xgroup|create", _) => "xgroup-create",
        ("xgroup|setid", _) => "xgroup-setid",
        ("xgroup|destroy", _) => "xgroup-destroy",
        ("xgroup|delconsumer", _) => "xgroup-delconsumer",
        (command, _) if GROUP_COMMANDS.contains(&command) => return None,
        (command, 0) => command,
        // The command only reads its other keys, so they get no event.
        _ => return None,
    })
}

/// Pairs each of the `names` that `command` uses with its database. `MOVE` and `COPY` can write to
/// another database than the `selected` one.
fn locate<'k>(
    selected: Database,
    command: &str,
    args: Arguments<'_>,
    names: Vec<&'k [u8]>,
) -> Vec<(Database, &'k [u8])> {
    // Fall back to `selected` for an invalid database number. The command then fails and produces
    // no events anyway.
    let database = |arg: Option<&&[u8]>| {
        let database = arg.and_then(|arg| parse_database(arg).ok());
        database.unwrap_or(selected)
    };
    match (command, &names[..]) {
        ("move", &[name]) => vec![(selected, name), (database(args.get(1)), name)],
        ("copy", &[from, to]) => {
            let mut options = args[2..].windows(2);
            let option = options.rfind(|option| is(option[0], "DB"));
            vec![
                (selected, from),
                (database(option.and_then(<[_]>::last)), to),
            ]
        }
        _ => names.into_iter().map(|name| (selected, name)).collect(),
    }
}

/// Runs a write command, and records its events if notifications are active.
pub fn with_notifications<'k>(
    w: &mut Writer<'_, '_>,
    command: &'static str,
    args: Arguments<'_>,
    keys: impl FnOnce() -> Vec<&'k [u8]>,
    run: impl FnOnce(&mut Writer<'_, '_>) -> Deferrable,
) -> Deferrable {
    if !w.effects.has_notifier {
        return run(w);
    }
    let names = locate(w.database, command, args, keys());
    let before: Vec<EventsState> = names
        .iter()
        .map(|(database, name)| EventsState::read(w.read().of(*database), name))
        .collect();
    let events = w.tx.events();
    run(w)?;
    if w.tx.events() == events {
        return Ok(());
    }
    let is_move = matches!(command, "rename" | "renamenx" | "move");
    for (index, ((database, name), before)) in names.into_iter().zip(before).enumerate() {
        let after = EventsState::read(w.read().of(database), name);
        let event = name_of_event(command, index, args);
        if event.is_some() || before != after || GROUP_COMMANDS.contains(&command) {
            w.effects.written.insert(&key_of(database, name));
        }
        let events = &mut w.effects.events;
        let mut record = |letter, event| events.push((database, name.to_vec(), (letter, event)));
        let existed = before.kind.is_some();
        if !existed && after.kind.is_some() {
            record(b'n', "new");
        }
        if (existed || after.kind.is_some())
            // Emit no event if `SADD` added nothing new. It still rewrites existing members, so
            // that they win over a concurrent removal.
            && (command != "sadd" || before.len != after.len)
            && let Some(event) = event
        {
            let kind = after.kind.as_deref().or(before.kind.as_deref());
            let is_generic = is_move || matches!(event, "copy_to" | "restore");
            record(if is_generic { b'g' } else { letter_of(kind) }, event);
        }
        let sets_expiry = command.contains("ex") || command == "set";
        if after.kind.is_none() {
            if existed && !is_move {
                record(b'g', "del");
            }
        } else if after.deadline.is_some() {
            if sets_expiry && before.deadline != after.deadline {
                record(b'g', "expire");
            }
        } else if before.deadline.is_some() && ["persist", "getex"].contains(&command) {
            record(b'g', "persist");
        }
    }
    Ok(())
}
