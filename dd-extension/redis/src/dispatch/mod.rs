//! Command dispatch: looks up each command in the [table](crate::dispatch::table), and either runs it or
//! queues it for `EXEC`.

mod pipeline;
mod run;
mod table;

use std::sync::Arc;

use dd_gossip::UpdateError;

use crate::command::{Command, Next, Run};
use crate::commands::keys::check_flush;
use crate::dispatch::run::run_on;
use crate::dispatch::table::COMMANDS;
use crate::keyspace::{Keys, Writer};
use crate::protocol::arguments::Arguments;
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::scripts::may_take_long;
use crate::state::session::Session;

/// Buffered replies are flushed once they reach this many bytes, even if more commands are pending.
pub(crate) const FLUSH_SIZE: usize = 64 * 1024;

impl Session {
    /// Returns `true` if running `words` now may write. A command that is only queued does not.
    pub(crate) fn writes(&self, words: &[&[u8]]) -> bool {
        COMMANDS.of(words).is_ok_and(|command| match command.run {
            Run::Exec => true,
            _ => command.writes() && self.queue.is_none(),
        })
    }

    /// Returns `true` if the command or its follow-up step takes the replica lock.
    pub(crate) fn takes_lock(&self, words: &[&[u8]]) -> bool {
        self.writes(words) || COMMANDS.of(words).is_ok_and(|command| command.locks)
    }

    /// Runs a command and writes its reply.
    pub(crate) fn run(&mut self, words: &[&[u8]], reply: &mut Reply) -> Next {
        let start = reply.bytes().len();
        self.answer(words, reply).unwrap_or_else(|error| {
            reply.truncate(start);
            if error == ErrorReply::LATE && !may_take_long() {
                return Next::RunLong;
            }
            reply.error(&error);
            Next::GoOn
        })
    }

    fn answer(&mut self, words: &[&[u8]], reply: &mut Reply) -> Result<Next, ErrorReply> {
        (self.command, self.has_written) = ("", false);
        let command = self.find(words).inspect_err(|_| {
            if let Some(queue) = &mut self.queue {
                queue.is_refused = true;
            }
        })?;
        (self.command, self.has_written) = (command.name, command.writes());
        let args = &words[command.names()..];
        if self.only_listens(reply) {
            if !command.while_subscribed {
                return Err(ErrorReply::new(format!(
                    "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                    command.name
                )));
            }
            if command.name == "ping" {
                reply.list(2);
                reply.text("pong");
                reply.bytes_of(args.first().copied().unwrap_or_default());
                return Ok(Next::GoOn);
            }
        }
        if let Some(queue) = &mut self.queue
            && !command.in_multi
        {
            if command.no_multi {
                queue.is_refused = true;
                return Err(ErrorReply::NOT_IN_MULTI);
            }
            queue.add(words)?;
            reply.word("QUEUED");
            return Ok(Next::GoOn);
        }
        match command.run {
            Run::Session(run) => return run(self, args, reply),
            Run::Exec => return self.execute(reply),
            Run::Flush(_) => {
                check_flush(args)?;
                return Ok(Next::Flush);
            }
            Run::Plain(run) => run(args, reply)?,
            Run::Table(run) | Run::Parts(run) => run(&COMMANDS, args, reply)?,
            Run::Take(request) => {
                self.shared.check_ready()?;
                let place = self.take_or_wait(request(args)?, reply)?;
                return Ok(place.map_or(Next::GoOn, Next::Take));
            }
            Run::Read(_) | Run::Write(_) | Run::Publish(_) | Run::Script(_) => {
                self.shared.check_ready()?;
                self.run_on_keys(command, words.len(), args, reply)?;
            }
        }
        Ok(Next::GoOn)
    }

    fn run_on_keys(
        &self,
        command: &'static Command,
        words: usize,
        args: Arguments<'_>,
        reply: &mut Reply,
    ) -> Result<(), ErrorReply> {
        let mut run = |keys: Keys<'_, '_, '_>| run_on(command, &self.shared, keys, args, reply);
        if command.writes() {
            let is_seen_together = command.count_keys(words) > 1;
            self.write_if_allowed(is_seen_together, run)
        } else {
            run(Keys::Read(self.reader(&self.shared.view())))
        }
    }

    /// Looks up a command, and checks its arity, authentication, the memory limit and readiness.
    fn find(&self, words: &[&[u8]]) -> Result<&'static Command, ErrorReply> {
        let command = COMMANDS.of(words)?;
        if !command.takes(words.len()) {
            return Err(ErrorReply::arity(command.name));
        }
        if !self.is_authenticated && !command.before_auth {
            return Err(ErrorReply::NO_AUTH);
        }
        if command.grows {
            self.shared.check_memory()?;
        }
        if command.when_ready {
            self.shared.check_ready()?;
        }
        Ok(command)
    }

    pub(crate) fn write<R>(
        &self,
        is_seen_together: bool,
        write: impl FnOnce(&mut Writer<'_, '_>) -> Result<R, ErrorReply>,
    ) -> Result<R, ErrorReply> {
        let shared = &self.shared;
        shared.write(&self.cursors, is_seen_together, write)
    }

    /// Calls `run` in a write transaction. On a read replica, calls it with read-only access
    /// instead.
    fn write_if_allowed<R>(
        &self,
        is_seen_together: bool,
        mut run: impl FnMut(Keys<'_, '_, '_>) -> Result<R, ErrorReply>,
    ) -> Result<R, ErrorReply> {
        match self.write(is_seen_together, |w| run(Keys::Write(w))) {
            Err(error) if error == UpdateError::ReadOnly.into() => {
                run(Keys::Read(self.reader(&self.shared.view())))
            }
            done => done,
        }
    }

    /// Deletes the keys `names` as one batch of a `FLUSHALL`.
    pub(crate) fn flush(&self, names: &[&[u8]]) -> Result<(), ErrorReply> {
        self.write(false, |w| {
            w.flush(names);
            Ok(())
        })
    }

    /// Implements `EXEC`: runs the queued commands atomically. A command that fails does not roll
    /// back the others.
    ///
    /// Connection and server commands take their own locks, so they run after the transaction.
    /// Their replies are still returned in queue order.
    pub(crate) fn execute(&mut self, reply: &mut Reply) -> Result<Next, ErrorReply> {
        let Some(queue) = self.queue.take() else {
            return Err(ErrorReply::new("ERR EXEC without MULTI"));
        };
        let watched = std::mem::take(&mut self.watched);
        if queue.is_refused {
            return Err(ErrorReply::new(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        let words = queue.commands.iter();
        let words = words.map(|words| words.iter().map(Vec::as_slice).collect());
        let words: Vec<Vec<&[u8]>> = words.collect();
        let commands = words.iter().map(|words| Ok((COMMANDS.of(words)?, words)));
        let commands = commands.collect::<Result<Vec<_>, ErrorReply>>()?;
        if commands.iter().any(|(command, _)| command.grows) {
            // Memory may have run out since the commands were queued.
            self.shared.check_memory().map_err(|error| {
                let text = "EXECABORT Transaction discarded because of";
                ErrorReply::new(format!("{text}: {error}"))
            })?;
        }
        self.shared.check_ready()?;
        let (mut later, shared) = (Vec::new(), Arc::clone(&self.shared));
        let done = self.write_if_allowed(true, |mut keys| {
            if watched.has_changed(keys.read()) {
                reply.no_list();
                return Ok(());
            }
            reply.list(commands.len());
            for (command, words) in &commands {
                let (args, start) = (&words[command.names()..], reply.bytes().len());
                if let Run::Session(run) = command.run {
                    later.push((start, run, args));
                    continue;
                }
                let done = run_on(command, &shared, keys.borrow(), args, reply);
                if let Err(error) = done {
                    if error.is_of_all() {
                        return Err(error);
                    }
                    reply.truncate(start);
                    reply.error(&error);
                }
            }
            Ok(())
        });
        if matches!(&done, Err(error) if *error == ErrorReply::LATE) && !may_take_long() {
            // Restore the queue, so that `EXEC` can be retried on a thread that may run longer.
            (self.queue, self.watched) = (Some(queue), watched);
            return Err(ErrorReply::LATE);
        }
        done?;
        if later.is_empty() {
            return Ok(Next::GoOn);
        }
        let rest = reply.take_behind(later[0].0);
        let first = later[0].0;
        let mut written = 0;
        let mut next = Next::GoOn;
        for (place, run, args) in later {
            reply.append_raw(&rest[written..place - first]);
            written = place - first;
            let start = reply.bytes().len();
            match run(self, args, reply) {
                // Inside a transaction, `WAIT` does not block.
                Ok(Next::Wait { .. }) => reply.count(self.shared.store.by_bytes().confirmed_now()),
                Ok(Next::Quit) => next = Next::Quit,
                Ok(Next::GoOn) => {}
                Ok(
                    Next::Flush | Next::Save | Next::Take(_) | Next::Throttle(_) | Next::RunLong,
                ) => {
                    reply.error(&ErrorReply::NOT_IN_MULTI);
                }
                Err(error) => {
                    reply.truncate(start);
                    reply.error(&error);
                }
            }
        }
        reply.append_raw(&rest[written..]);
        Ok(next)
    }
}
