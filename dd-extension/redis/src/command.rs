//! A command: its name, the words that it takes, and the way in which it is done.

use std::sync::OnceLock;

use rustc_hash::FxHashMap;

use crate::arguments::{Arguments, is};
use crate::commands::pops::Request;
use crate::commands::throttle::Throttle;
use crate::error_reply::ErrorReply;
use crate::keyspace::{Reader, Writer};
use crate::number::integer;
use crate::reply::Reply;
use crate::scripts::ScriptName;
use crate::session::Session;
use crate::shared::Shared;
use crate::waiting::QueuePlace;

pub(super) type Done = Result<(), ErrorReply>;

/// A command.
pub(super) struct Command {
    pub(super) name: &'static str,
    /// How many words it has with its name; with so many or more if negative.
    pub(super) arity: i32,
    /// The places of the first and the last key among its words, and the steps between them. The last may count from the
    /// end.
    pub(super) keys: (i32, i32, i32),
    pub(super) run: Run,
    /// It may make the store grow, so it is refused where no memory is left. These are the commands that Redis calls `denyoom`.
    pub(super) grows: bool,
    /// It is done at once between `MULTI` and `EXEC`, where others are queued.
    pub(super) in_multi: bool,
    /// It is refused between `MULTI` and `EXEC`.
    pub(super) no_multi: bool,
    /// A client needs no password for it.
    pub(super) before_auth: bool,
    /// A client of RESP2 may send it while it listens to channels.
    pub(super) while_subscribed: bool,
    /// It is refused until the node has caught up, though it reads no keys: by it load balancers find out where to send clients.
    pub(super) when_ready: bool,
    /// It takes the lock of the replica, or lets the connection do so, though it writes nothing.
    pub(super) locks: bool,
    /// It is a script that writes nothing.
    pub(super) only_reads: bool,
}

/// A way to do a command.
#[derive(Clone, Copy)]
pub(super) enum Run {
    /// Without the store.
    Plain(fn(Arguments<'_>, &mut Reply) -> Done),
    /// On the table of all commands.
    Table(RunTable),
    /// The same where its first argument names no part of it. Such a part is a command of its own.
    Parts(RunTable),
    /// On a snapshot.
    Read(fn(Reader<'_>, Arguments<'_>, &mut Reply) -> Done),
    /// In a transaction.
    Write(RunWrite),
    /// In a transaction, and for the subscribers of this node.
    Publish(fn(&Shared, &mut Writer<'_, '_>, Arguments<'_>, &mut Reply) -> Done),
    /// When a list has elements, or a stream new entries. In `MULTI` it does not wait.
    Take(fn(Arguments<'_>) -> Result<Request, ErrorReply>),
    /// On all keys: some at a time, so that others get their turn; in `MULTI` in its transaction.
    Flush(RunWrite),
    /// By a script, which does commands.
    Script(ScriptName),
    /// On the connection, or on the server. In `MULTI` it comes behind the transaction.
    Session(fn(&mut Session, Arguments<'_>, &mut Reply) -> Result<Next, ErrorReply>),
    /// It does the commands since `MULTI`.
    Exec,
}

type RunTable = fn(&'static Table, Arguments<'_>, &mut Reply) -> Done;

/// Does a command in a transaction.
pub(super) type RunWrite = fn(&mut Writer<'_, '_>, Arguments<'_>, &mut Reply) -> Done;

/// The next step of a connection after a command.
pub(super) enum Next {
    GoOn,
    /// It ends.
    Quit,
    /// It answers how many other nodes have everything that was written, when these are so many or the time is over.
    Wait {
        nodes: usize,
        millis: u64,
    },
    /// It waits for an element of a list, or an entry of a stream.
    Take(QueuePlace),
    /// It waits until other nodes leave it units of a limit.
    Throttle(Throttle),
    /// It deletes all keys.
    Flush,
    /// It answers when everything is on disk.
    Save,
    /// It does the command again, on a thread where that may take long.
    RunLong,
}

impl Command {
    /// Returns true if a command can have so many words.
    pub(super) fn takes(&self, words: usize) -> bool {
        let least = self.arity.unsigned_abs() as usize;
        if self.arity < 0 {
            words >= least
        } else {
            words == least
        }
    }

    /// Returns true if it may write.
    pub(super) fn writes(&self) -> bool {
        match self.run {
            Run::Write(_) | Run::Publish(_) | Run::Take(_) | Run::Flush(_) => true,
            Run::Script(_) => !self.only_reads,
            _ => false,
        }
    }

    /// How many keys are among so many words.
    pub(super) fn count_keys(&self, words: usize) -> usize {
        let (first, last, step) = self.keys;
        let words = i32::try_from(words).unwrap_or(i32::MAX);
        let last = if last < 0 { words + last } else { last };
        if first == 0 || last < first {
            return 0;
        }
        ((last - first) / step + 1) as usize
    }

    /// How many words its name has: two for a part of a command, such as `CLIENT ID`.
    pub(super) fn names(&self) -> usize {
        1 + usize::from(self.name.bytes().any(|byte| byte == b'|'))
    }

    /// The keys among the words of a command; `None` if it states more than there are.
    pub(super) fn keys_of<'a>(&self, words: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        let count = self.count_keys(words.len());
        let first = usize::try_from(self.keys.0).unwrap_or(0);
        let step = usize::try_from(self.keys.2).unwrap_or(0).max(1);
        let mut keys: Vec<&[u8]> = words.iter().skip(first).step_by(step).copied().collect();
        keys.truncate(count);
        let counted = COUNTED.iter().find(|(name, _)| *name == self.name);
        if let Some((_, place)) = counted {
            let count = integer(words.get(*place)?).and_then(|count| usize::try_from(count).ok());
            let rest = &words[place + 1..];
            keys.extend(rest.get(..count.filter(|count| *count > 0)?)?);
        }
        if self.name == "sort" {
            let store = words.iter().rposition(|word| is(word, "STORE"));
            keys.extend(store.and_then(|store| words.get(store + 1)));
        }
        if matches!(self.name, "xread" | "xreadgroup") {
            let streams = words.iter().position(|word| is(word, "STREAMS"))?;
            // As many ids follow.
            let rest = &words[streams + 1..];
            keys.extend(&rest[..rest.len() / 2]);
        }
        Some(keys)
    }

    /// The keys among the arguments behind its name.
    pub(super) fn keys_among<'a>(&self, args: Arguments<'a>) -> Vec<&'a [u8]> {
        let names = [self.name.as_bytes(); 2];
        let words: Vec<&[u8]> = names[..self.names()].iter().chain(args).copied().collect();
        self.keys_of(&words).unwrap_or_default()
    }
}

/// Commands that state the number of their keys, and the place of that number.
const COUNTED: [(&str, usize); 12] = [
    ("lmpop", 1),
    ("blmpop", 2),
    ("sintercard", 1),
    ("zmpop", 1),
    ("bzmpop", 2),
    ("zunion", 1),
    ("zinter", 1),
    ("zdiff", 1),
    ("zintercard", 1),
    ("zunionstore", 2),
    ("zinterstore", 2),
    ("zdiffstore", 2),
];

/// All commands.
pub(super) struct Table {
    pub(super) commands: &'static [Command],
    by_name: OnceLock<FxHashMap<&'static [u8], &'static Command>>,
}

impl Table {
    pub(super) const fn new(commands: &'static [Command]) -> Self {
        Self {
            commands,
            by_name: OnceLock::new(),
        }
    }

    /// The command of a name, in capitals or not.
    pub(super) fn find(&self, name: &[u8]) -> Option<&'static Command> {
        /// None has a longer name.
        const LONGEST: usize = 32;
        let mut lower = [0; LONGEST];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        let by_name = self.by_name.get_or_init(|| {
            let commands = self.commands.iter();
            commands
                .map(|command| (command.name.as_bytes(), command))
                .collect()
        });
        by_name.get(&*lower).copied()
    }

    /// The command that some words begin with.
    pub(super) fn of(&self, words: &[&[u8]]) -> Result<&'static Command, ErrorReply> {
        let command = self.find(words[0]).ok_or_else(|| unknown(words))?;
        let has_parts = matches!(command.run, Run::Parts(_));
        let Some(part) = words.get(1).filter(|_| has_parts) else {
            return Ok(command);
        };
        let name = [command.name.as_bytes(), b"|", part].concat();
        self.find(&name)
            .ok_or_else(|| unknown_part(command.name, part))
    }
}

/// Commands of Redis that are not there, with what serves instead.
const INSTEAD: [(&str, &str); 9] = [
    ("migrate", "each node has all keys"),
    ("swapdb", "there is one database"),
    (
        "cluster",
        "each node has all keys and takes writes: use a client for one server",
    ),
    (
        "readonly",
        "each node has all keys and takes writes: use a client for one server",
    ),
    (
        "readwrite",
        "each node has all keys and takes writes: use a client for one server",
    ),
    ("replicaof", "nodes find each other by --seed"),
    ("slaveof", "nodes find each other by --seed"),
    ("failover", "each node takes writes"),
    ("shutdown", "stop the process"),
];

fn unknown(words: &[&[u8]]) -> ErrorReply {
    /// Bytes of a word that are shown.
    const SHOWN: usize = 128;
    let shown = |word: &[u8]| {
        let word = &word[..word.len().min(SHOWN)];
        format!("'{}'", String::from_utf8_lossy(word))
    };
    let arguments = words[1..].iter().take(4).map(|word| shown(word) + " ");
    let arguments: String = arguments.collect();
    let name = shown(words[0]);
    let mut instead = INSTEAD.iter();
    if let Some((_, instead)) = instead.find(|(name, _)| is(words[0], name)) {
        return ErrorReply::new(format!("ERR unknown command {name} here: {instead}"));
    }
    ErrorReply::new(format!(
        "ERR unknown command {name}, with args beginning with: {arguments}"
    ))
}

fn unknown_part(command: &str, part: &[u8]) -> ErrorReply {
    let part = String::from_utf8_lossy(&part[..part.len().min(128)]);
    let command = command.to_uppercase();
    ErrorReply::new(format!(
        "ERR unknown subcommand '{part}'. Try {command} HELP."
    ))
}
