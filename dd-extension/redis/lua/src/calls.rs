//! Implements `redis.call` and `redis.pcall`, which run commands from a script.

use dd_redis_protocol::{Argv, ErrorReply, Protocol, Reply, Reserver};
use mlua::{Lua, Table, Value};
use smallvec::SmallVec;

use crate::allowance::check_len;
use crate::convert;
use crate::fault::{OUT_OF_MEMORY, number_of, reply_error};
use crate::numbers::format_g;

/// Initial size of the argument buffer in bytes, which is enough for most commands.
const INITIAL_CAPACITY: usize = 128;

/// Callback that runs a command on behalf of a script.
pub type Call<'c> = dyn FnMut(&[&[u8]], &mut Reply) -> Result<(), ErrorReply> + 'c;

/// Runs the commands of one script invocation, reusing its buffers.
pub(crate) struct Calls<'c> {
    call: &'c mut Call<'c>,
    /// The current command's arguments, concatenated.
    bytes: Vec<u8>,
    reply: Reply,
}

impl<'c> Calls<'c> {
    pub(crate) fn new(call: &'c mut Call<'c>, memory: &Reserver) -> Self {
        Self {
            call,
            bytes: Vec::with_capacity(INITIAL_CAPACITY),
            reply: Reply::within(memory, Protocol::Resp2),
        }
    }

    /// Runs the command in `argv` and returns its reply as a Lua value. A command error is
    /// returned as a table if `catches` is set, and raised otherwise.
    pub(crate) fn call(
        &mut self,
        lua: &Lua,
        protocol: Protocol,
        catches: bool,
        count: usize,
        argv: &Table,
    ) -> mlua::Result<Value> {
        self.reply.clear();
        self.reply.protocol = protocol;
        self.bytes.clear();
        let mut ends = SmallVec::<usize, 8>::new();
        for at in 1..=count {
            match argv.raw_get(at)? {
                Value::String(text) => {
                    let text = text.as_bytes();
                    check_len(self.bytes.len() + text.len())?;
                    self.bytes.extend_from_slice(&text);
                }
                // 17 significant digits represent any double exactly.
                other => match number_of(&other) {
                    Some(number) => self.bytes.extend(format_g(number, 17).into_bytes()),
                    None => break,
                },
            }
            ends.push(self.bytes.len());
        }
        let ends = Some(&ends[..]).filter(|ends| ends.len() == count);
        match self.run(ends) {
            Ok(()) if self.reply.is_too_large() => {
                Err(mlua::Error::MemoryError(OUT_OF_MEMORY.to_owned()))
            }
            Ok(()) => convert::value(lua, protocol, &mut self.reply.bytes()),
            Err(error) if catches => {
                let table = lua.create_table()?;
                table.raw_set("err", error.to_string())?;
                table.raw_set("ignore_error_stats_update", true)?;
                Ok(Value::Table(table))
            }
            Err(error) => Err(reply_error(error.to_string())),
        }
    }

    /// Runs the buffered command. `ends` holds the end offset of each argument, or is `None` if an
    /// argument was neither a string nor a number.
    fn run(&mut self, ends: Option<&[usize]>) -> Result<(), ErrorReply> {
        let ends = ends.ok_or(ErrorReply::from_static(
            "ERR Lua redis lib command arguments must be strings or integers",
        ))?;
        if ends.is_empty() {
            return Err(ErrorReply::new(
                "ERR Please specify at least one argument for this redis lib call",
            ));
        }
        let mut start = 0;
        let arg = |end: &usize| &self.bytes[std::mem::replace(&mut start, *end)..*end];
        let argv: Argv<'_> = ends.iter().map(arg).collect();
        (self.call)(&argv, &mut self.reply)
    }
}
