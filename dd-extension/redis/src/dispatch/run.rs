//! Runs commands against the keyspace, whether they come directly from a client, from `EXEC` or
//! from a script.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_gossip::UpdateError;

use crate::arguments::{Arguments, to_integer};
use crate::command::{Command, CommandResult, Run};
use crate::deferral::Deferral;
use crate::dispatch::large_values::has_large_values;
use crate::dispatch::table::COMMANDS;
use crate::keyspace::Keys;
use crate::keyspace::names::{MAX_KEY_NAME, check_name, parse_database};
use crate::memory::{NoRoom, size_of_all};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::pubsub::notifications::with_notifications;
use crate::scripts::{ScriptName, is_last_attempt, is_long_script_thread};
use crate::state::shared::Shared;

const NOT_IN_SCRIPT: ErrorReply =
    ErrorReply::from_static("ERR This Redis command is not allowed from script");

/// Returns how to rerun a command that failed with `error`, or `None` if the error should be sent
/// to the client instead.
pub(super) fn deferral_of(error: &ErrorReply) -> Option<Deferral> {
    if *error == ErrorReply::SCRIPT_TIMEOUT && !is_long_script_thread() {
        return Some(Deferral::OwnThread);
    }
    error.deferral.clone()
}

/// Runs `command` without blocking. Session commands and `EXEC` are rejected.
///
/// If the command or its reply needs too much memory, this fails with an error that aborts the
/// transaction.
pub(crate) fn run_on(
    command: &'static Command,
    shared: &Shared,
    mut keys: Keys<'_, '_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> CommandResult {
    if command.writes() && args.iter().any(|arg| arg.len() > MAX_KEY_NAME) {
        command
            .keys_in_args(args)
            .into_iter()
            .try_for_each(check_name)?;
    }
    if let Keys::Write(w) = &keys
        && (command.grows || matches!(command.run, Run::Publish(_)))
    {
        w.reserve(size_of_all(args))?;
    }
    let result = run_handler(command, shared, keys.borrow(), args, reply);
    reply.take_refusal()?;
    result?;
    match &keys {
        Keys::Write(w) if command.grows => w.check_growth(),
        _ => Ok(()),
    }
}

fn run_handler(
    command: &'static Command,
    shared: &Shared,
    mut keys: Keys<'_, '_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> CommandResult {
    match (command.run, &mut keys) {
        (Run::Plain(run), _) => run(args, reply),
        (Run::Table(run) | Run::Subcommands(run), _) => run(&COMMANDS, args, reply),
        (Run::Read(run), keys) => run(keys.read(), args, reply),
        (Run::Write(run) | Run::Flush(run), Keys::Write(w)) => {
            if (command.deletes || command.copies)
                && !is_long_script_thread()
                && has_large_values(command, w.read(), args)
            {
                return Err(ErrorReply::deferred(Deferral::OwnThread));
            }
            let keys = || command.keys_in_args(args);
            with_notifications(w, command.name, args, keys, |w| run(w, args, reply))
        }
        (Run::Publish(run), Keys::Write(w)) => run(shared, w, args, reply),
        (Run::Blocking(request), Keys::Write(w)) => request(args)?.take_now(w, reply),
        (Run::Blocking(request), Keys::Read(r)) => request(args)?.read_now(*r, reply),
        (Run::Script(by), keys) if command.is_read_only => {
            eval(shared, Keys::Read(keys.read()), by, true, args, reply)
        }
        // Run the script even with read-only access, since most scripts only read, even if called
        // with `EVAL`.
        (Run::Script(by), keys) => eval(shared, keys.borrow(), by, false, args, reply),
        (Run::Write(_) | Run::Flush(_) | Run::Publish(_), Keys::Read(_)) => {
            Err(UpdateError::ReadOnly.into())
        }
        (Run::Session(_) | Run::Exec, _) => Err(NOT_IN_SCRIPT),
    }
}

/// Implements `EVAL` and its variants. `is_read_only` is set for the `_RO` variants.
fn eval(
    shared: &Shared,
    mut keys: Keys<'_, '_, '_>,
    by: ScriptName,
    is_read_only: bool,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> CommandResult {
    let (count, rest) = (to_integer(args[1])?, &args[2..]);
    let count = usize::try_from(count)
        .map_err(|_| ErrorReply::new("ERR Number of keys can't be negative"))?;
    let names = rest.split_at_checked(count).ok_or(ErrorReply::from_static(
        "ERR Number of keys can't be greater than number of args",
    ))?;
    if let Keys::Write(w) = &mut keys
        && !w.is_alone
    {
        w.tx.make_atomic_if_few();
    }
    // Reserve memory for the script's copy of its arguments.
    shared.memory.reserve(size_of_all(rest))?;
    let script = shared.scripts.find(by, args[0])?;
    if script.allows_oom == Some(false) {
        shared.check_memory()?;
    }
    let database = keys.read().database;
    let mut calls = Calls {
        shared,
        keys,
        is_read_only: is_read_only || script.is_read_only,
        checks_memory: script.allows_oom.is_none(),
        time: None,
    };
    // Remember any error that aborts the transaction, so that the script fails even if it catches
    // the error.
    let mut abort: Option<ErrorReply> = None;
    let mut call = |argv: &[&[u8]], reply: &mut Reply| match &abort {
        Some(error) => Err(error.clone()),
        None => {
            let result = calls.run(argv, reply);
            abort = result.clone().err().filter(ErrorReply::aborts_transaction);
            result
        }
    };
    let result = shared.scripts.run(&script, names, &mut call, reply);
    // A `SELECT` in the script does not affect its caller.
    calls.keys.select(database);
    // Cached indexes take memory that the script could use, so drop them and retry.
    if matches!(&result, Err(error) if *error == ErrorReply::from(NoRoom))
        && abort.is_none()
        && !is_last_attempt()
        && shared.store.by_bytes().reclaim_caches()
    {
        return Err(ErrorReply::deferred(Deferral::OwnThread));
    }
    abort.map_or(result, Err)
}

/// The context for the commands that one script invocation calls.
struct Calls<'r, 't, 'a> {
    shared: &'r Shared,
    keys: Keys<'r, 't, 'a>,
    is_read_only: bool,
    /// Whether commands that grow the store fail while memory is exhausted. The script's first
    /// write clears this, so that the script is not stopped halfway.
    checks_memory: bool,
    /// The result of the first `TIME` call, which all later calls return too.
    time: Option<Duration>,
}

impl Calls<'_, '_, '_> {
    fn run(&mut self, argv: &[&[u8]], reply: &mut Reply) -> CommandResult {
        let command = COMMANDS
            .resolve(argv)
            .map_err(|_| ErrorReply::from_static("ERR Unknown Redis command called from script"))?;
        if !command.accepts_argc(argv.len()) {
            return Err(ErrorReply::new(
                "ERR Wrong number of args calling Redis command from script",
            ));
        }
        let args = &argv[command.name_len()..];
        if command.name == "time" {
            let now = || SystemTime::now().duration_since(UNIX_EPOCH);
            let time = *self.time.get_or_insert_with(|| now().unwrap_or_default());
            reply.array(2);
            reply.bulk_str(&time.as_secs().to_string());
            reply.bulk_str(&time.subsec_micros().to_string());
            return Ok(());
        }
        if command.name == "select" {
            self.keys.select(parse_database(args[0])?);
            reply.ok();
            return Ok(());
        }
        if matches!(command.run, Run::Script(_)) {
            return Err(NOT_IN_SCRIPT);
        }
        if command.writes() {
            if self.is_read_only {
                return Err(ErrorReply::new(
                    "ERR Write commands are not allowed from read-only scripts.",
                ));
            }
            if self.checks_memory && command.grows {
                self.shared.check_memory()?;
            }
            self.checks_memory = false;
        }
        run_on(command, self.shared, self.keys.borrow(), args, reply)
    }
}
