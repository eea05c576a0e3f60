//! A fast path that runs pipelined commands in batches.

use tokio::time::Instant;

use crate::command::{Command, Run};
use crate::dispatch::FLUSH_SIZE;
use crate::dispatch::run::run_on;
use crate::dispatch::table::COMMANDS;
use crate::keyspace::{Keys, Writer};
use crate::protocol::arguments::{Arguments, is};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::protocol::requests::Requests;
use crate::state::session::{ReplyMode, Session};

impl Session {
    /// Runs a batch of pipelined commands, and returns how many it ran.
    ///
    /// A batch consists of either reads, which share one snapshot, or [eligible](may_join) writes,
    /// which share one transaction. It ends at the first command of another kind, or at the
    /// deadline `until`. Each command gets its own reply, and one that fails does not affect the
    /// others.
    pub(crate) fn run_pipeline(
        &mut self,
        requests: &mut Requests,
        reply: &mut Reply,
        until: Instant,
    ) -> u64 {
        let is_plain = self.queue.is_none() && self.reply_mode == ReplyMode::On;
        if !is_plain
            || self.subscriber.is_some()
            || !self.is_authenticated
            || requests.has_next(true) != Ok(true)
            || !requests.is_followed()
            || self.shared.check_ready().is_err()
        {
            return 0;
        }
        let mut commands = Pipeline {
            requests,
            reply,
            until,
            session: self,
            done: 0,
            last: None,
        };
        // Assume that the batch is of the same kind as the previous command, which it usually is.
        if commands.session.has_written {
            commands.write();
        } else {
            commands.read();
        }
        let (done, last) = (commands.done, commands.last);
        self.command = last.map_or(self.command, |last| last.name);
        done
    }
}

/// A batch in progress.
struct Pipeline<'p> {
    session: &'p Session,
    requests: &'p mut Requests,
    reply: &'p mut Reply,
    until: Instant,
    done: u64,
    /// The most recently executed command.
    last: Option<&'static Command>,
}

impl Pipeline<'_> {
    /// Runs consecutive reads on one snapshot.
    fn read(&mut self) {
        let shared = &self.session.shared;
        let is_read = |command: &Command, _| matches!(command.run, Run::Read(_)) && !command.locks;
        if self.find(&self.requests.words(), is_read).is_none() {
            return;
        }
        let view = shared.view();
        let reader = self.session.reader(&view);
        self.each(is_read, |command, args, reply| {
            run_on(command, shared, Keys::Read(reader), args, reply)
        });
    }

    /// Runs consecutive writes in one transaction.
    fn write(&mut self) {
        let (session, shared) = (self.session, &self.session.shared);
        // Don't batch while clients are blocked, because each write may have to serve one of them.
        if shared.waiting.len() > 0 {
            return;
        }
        let has_memory = shared.check_memory().is_ok();
        let Ok(_permit) = shared.store.by_bytes().try_write_permit() else {
            return;
        };
        let is_alone = shared.store.by_bytes().is_alone();
        let joins = |command: &Command, words| may_join(command, words, has_memory, is_alone);
        if self.find(&self.requests.words(), joins).is_none() {
            return;
        }
        let written = session.write(false, |w| {
            let is_alone = w.is_alone;
            let joins = |command: &Command, words| may_join(command, words, has_memory, is_alone);
            self.each(joins, |command, args, reply| {
                w.attempt(|w: &mut Writer<'_, '_>| {
                    run_on(command, shared, Keys::Write(w), args, reply)
                })
            });
            Ok(())
        });
        shared.serve_waiting();
        if written.is_err() {
            // A read replica rejects the transaction before any command runs.
            self.done = 0;
        }
    }

    /// Looks up the command for `words`. Returns `None` unless the arity is valid and `fits`
    /// accepts the command and its argument count.
    fn find(
        &self,
        words: &[&[u8]],
        fits: impl Fn(&Command, usize) -> bool,
    ) -> Option<&'static Command> {
        // Pipelines usually repeat one command, so try the previous one first. This doesn't work
        // for subcommands, whose names span two words.
        let is_same = |last: &&Command| last.names() == 1 && is(words[0], last.name);
        let command = match self.last.filter(is_same) {
            Some(last) => last,
            None => COMMANDS.of(words).ok()?,
        };
        (command.takes(words.len()) && fits(command, words.len())).then_some(command)
    }

    /// Runs buffered commands for as long as `fits` accepts them.
    fn each(
        &mut self,
        fits: impl Fn(&Command, usize) -> bool,
        mut run: impl FnMut(&'static Command, Arguments<'_>, &mut Reply) -> Result<(), ErrorReply>,
    ) {
        let mut last = Instant::now();
        while last < self.until
            && self.reply.bytes().len() < FLUSH_SIZE
            && self.requests.has_next(true) == Ok(true)
        {
            let words = self.requests.words();
            let Some(command) = self.find(&words, &fits) else {
                break;
            };
            let start = self.reply.bytes().len();
            if let Err(error) = run(command, &words[command.names()..], self.reply) {
                self.reply.truncate(start);
                if error == ErrorReply::LATE {
                    // Leave the command in the buffer, to be retried on a thread that may run
                    // longer.
                    break;
                }
                self.reply.error(&error);
            }
            let now = Instant::now();
            let (log, client) = (&self.session.shared.slow_log, &self.session.client);
            log.note(now - last, &words, client);
            last = now;
            self.done += 1;
            self.last = Some(command);
            drop(words);
            self.requests.pass();
        }
    }
}

/// Returns `true` if `command`, called with `words` arguments, can share a transaction with other
/// commands.
///
/// Other nodes must see a multi-key write atomically, without unrelated writes attached to it. So
/// if there are other nodes, only single-key writes are batched.
fn may_join(command: &Command, words: usize, has_memory: bool, is_alone: bool) -> bool {
    let may_join = match command.run {
        Run::Write(_) => is_alone || command.count_keys(words) == 1,
        Run::Script(_) => is_alone && !command.only_reads,
        _ => false,
    };
    may_join && (has_memory || !command.grows)
}
