//! Commands that came one behind the other, and are done at one turn.

use tokio::time::Instant;

use crate::arguments::{Arguments, is};
use crate::command::{Command, Run};
use crate::dispatch::FLUSH_SIZE;
use crate::error_reply::ErrorReply;
use crate::keyspace::{Keys, Writer};
use crate::reply::Reply;
use crate::requests::Requests;
use crate::run::run_on;
use crate::session::{ReplyMode, Session};
use crate::table::COMMANDS;

impl Session {
    /// Does commands that came one behind the other at one turn, until one of them is of another kind, or until a time: writes in
    /// one transaction, as far as they [may](may_join), and reads on one view. Each has its own reply, and one that is refused
    /// takes nothing from the others. Returns how many it did.
    pub(super) fn run_pipeline(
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
        // Mostly what comes is as what was there before.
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

/// The commands of a client that are there, with what was done of them.
struct Pipeline<'p> {
    session: &'p Session,
    requests: &'p mut Requests,
    reply: &'p mut Reply,
    until: Instant,
    done: u64,
    /// The last command that was done.
    last: Option<&'static Command>,
}

impl Pipeline<'_> {
    /// Does reads on one view.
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

    /// Does writes in one transaction.
    fn write(&mut self) {
        let (session, shared) = (self.session, &self.session.shared);
        // Each write of its own may have an element for a client that waits.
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
            // A node that only reads refuses the transaction before it begins.
            self.done = 0;
        }
    }

    /// The command of some words, if it takes so many and `fits` says yes to it and their number.
    fn find(
        &self,
        words: &[&[u8]],
        fits: impl Fn(&Command, usize) -> bool,
    ) -> Option<&'static Command> {
        // Mostly it is the one before. The names of parts of commands have a `|`, and are two words.
        let is_same = |last: &&Command| last.names() == 1 && is(words[0], last.name);
        let command = match self.last.filter(is_same) {
            Some(last) => last,
            None => COMMANDS.of(words).ok()?,
        };
        (command.takes(words.len()) && fits(command, words.len())).then_some(command)
    }

    /// Does the next commands, as long as `fits` says yes.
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
                    // It is begun again, where it may take longer.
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

/// Returns true if a command of so many words may be done in one transaction with others. Other nodes see what it writes together,
/// and nothing else with that: so beside them it may write to one key alone.
fn may_join(command: &Command, words: usize, has_memory: bool, is_alone: bool) -> bool {
    let may_join = match command.run {
        Run::Write(_) => is_alone || command.count_keys(words) == 1,
        Run::Script(_) => is_alone && !command.only_reads,
        _ => false,
    };
    may_join && (has_memory || !command.grows)
}
