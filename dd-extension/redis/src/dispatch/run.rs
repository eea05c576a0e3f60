//! Runs commands against the keyspace, whether they come directly from a client, from `EXEC` or
//! from a script.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_gossip::UpdateError;

use crate::command::{Command, Done, Run};
use crate::dispatch::table::COMMANDS;
use crate::keyspace::Keys;
use crate::protocol::arguments::{Arguments, to_integer};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::pubsub::notifications::noting;
use crate::scripts::ScriptName;
use crate::state::shared::Shared;

const NOT_IN_SCRIPT: ErrorReply =
    ErrorReply::of("ERR This Redis command is not allowed from script");

/// Runs `command` without blocking. Session commands and `EXEC` are rejected.
pub(crate) fn run_on(
    command: &'static Command,
    shared: &Shared,
    mut keys: Keys<'_, '_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> Done {
    match (command.run, &mut keys) {
        (Run::Plain(run), _) => run(args, reply),
        (Run::Table(run) | Run::Parts(run), _) => run(&COMMANDS, args, reply),
        (Run::Read(run), keys) => run(keys.read(), args, reply),
        (Run::Write(run) | Run::Flush(run), Keys::Write(w)) => {
            let keys = || command.keys_among(args);
            noting(w, command.name, args, keys, |w| run(w, args, reply))
        }
        (Run::Publish(run), Keys::Write(w)) => run(shared, w, args, reply),
        (Run::Take(request), Keys::Write(w)) => request(args)?.take_now(w, reply),
        (Run::Take(request), Keys::Read(r)) => request(args)?.read_now(*r, reply),
        (Run::Script(by), keys) if command.only_reads => {
            eval(shared, Keys::Read(keys.read()), by, args, reply)
        }
        // Run the script even with read-only access, since most scripts only read, even if called
        // with `EVAL`.
        (Run::Script(by), keys) => eval(shared, keys.borrow(), by, args, reply),
        (Run::Write(_) | Run::Flush(_) | Run::Publish(_), Keys::Read(_)) => {
            Err(UpdateError::ReadOnly.into())
        }
        (Run::Session(_) | Run::Exec, _) => Err(NOT_IN_SCRIPT),
    }
}

/// Implements `EVAL` and its variants.
fn eval(
    shared: &Shared,
    mut keys: Keys<'_, '_, '_>,
    by: ScriptName,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> Done {
    let (count, rest) = (to_integer(args[1])?, &args[2..]);
    let count = usize::try_from(count)
        .map_err(|_| ErrorReply::new("ERR Number of keys can't be negative"))?;
    let names = rest.split_at_checked(count).ok_or(ErrorReply::of(
        "ERR Number of keys can't be greater than number of args",
    ))?;
    if let Keys::Write(w) = &mut keys
        && !w.is_alone
    {
        w.tx.make_atomic_if_few();
    }
    let script = shared.scripts.find(by, args[0])?;
    let no_memory = match script.ignores_memory {
        Some(true) => None,
        _ => shared.check_memory().err(),
    };
    if let (Some(false), Some(error)) = (script.ignores_memory, &no_memory) {
        return Err(error.clone());
    }
    let mut calls = Calls {
        shared,
        keys,
        reads_only: script.reads_only,
        no_memory,
        time: None,
    };
    let mut call = |words: &[&[u8]], reply: &mut Reply| calls.run(words, reply);
    shared.scripts.run(&script, names, &mut call, reply)
}

/// The context for the commands that one script invocation calls.
struct Calls<'r, 't, 'a> {
    shared: &'r Shared,
    keys: Keys<'r, 't, 'a>,
    reads_only: bool,
    /// The error for commands that grow the store, if memory was exhausted when the script started.
    /// It is cleared by the first write, so that the script is not stopped halfway.
    no_memory: Option<ErrorReply>,
    /// The result of the first `TIME` call, which all later calls return too.
    time: Option<Duration>,
}

impl Calls<'_, '_, '_> {
    fn run(&mut self, words: &[&[u8]], reply: &mut Reply) -> Done {
        let command = COMMANDS
            .of(words)
            .map_err(|_| ErrorReply::of("ERR Unknown Redis command called from script"))?;
        if !command.takes(words.len()) {
            return Err(ErrorReply::new(
                "ERR Wrong number of args calling Redis command from script",
            ));
        }
        let args = &words[command.names()..];
        if command.name == "time" {
            let now = || SystemTime::now().duration_since(UNIX_EPOCH);
            let time = *self.time.get_or_insert_with(|| now().unwrap_or_default());
            reply.list(2);
            reply.text(&time.as_secs().to_string());
            reply.text(&time.subsec_micros().to_string());
            return Ok(());
        }
        if command.name == "select" && args[0] == b"0" {
            reply.ok();
            return Ok(());
        }
        if matches!(command.run, Run::Script(_)) {
            return Err(NOT_IN_SCRIPT);
        }
        if command.writes() {
            if self.reads_only || matches!(self.keys, Keys::Read(_)) {
                return Err(ErrorReply::new(
                    "ERR Write commands are not allowed from read-only scripts.",
                ));
            }
            match &self.no_memory {
                Some(error) if command.grows => return Err(error.clone()),
                _ => self.no_memory = None,
            }
        }
        run_on(command, self.shared, self.keys.borrow(), args, reply)
    }
}
