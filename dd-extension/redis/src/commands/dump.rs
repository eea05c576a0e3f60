//! `DUMP` and `RESTORE`, which serialize and deserialize values. They also let a Redis server move
//! keys to a node with `MIGRATE`.

use super::rdb;
use super::value::Value;
use crate::keyspace::{Reader, Writer};
use crate::protocol::arguments::{Arguments, is, to_integer, value_of};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;

type CommandResult = Result<(), ErrorReply>;

pub(crate) fn dump(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    /// Number of copies that exist at once: the elements, the payload and the reply.
    const COPIES: usize = 3;
    // Measuring the value is not a lookup for the hit and miss statistics.
    let size = Value::size_at(Reader { lookups: None, ..r }, args[0]);
    r.memory.reserve(size.saturating_mul(COPIES))?;
    match Value::read(r, args[0])? {
        Some(value) => reply.bulk(&rdb::write(&value)?),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) fn restore(
    w: &mut Writer<'_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> CommandResult {
    let (name, payload) = (args[0], args[2]);
    let (mut replaces, mut is_absolute) = (false, false);
    // We don't track key access, so these options are validated and then ignored.
    let (mut idle, mut frequency) = (None, None);
    let mut rest = args[3..].iter();
    while let Some(option) = rest.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "ABSTTL") {
            is_absolute = true;
        } else if is(option, "IDLETIME") && frequency.is_none() {
            idle = Some(to_integer(value_of(&mut rest)?)?);
        } else if is(option, "FREQ") && idle.is_none() {
            frequency = Some(to_integer(value_of(&mut rest)?)?);
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    if idle.is_some_and(|idle| idle < 0) {
        return Err(ErrorReply::from_static(
            "ERR Invalid IDLETIME value, must be >= 0",
        ));
    }
    if frequency.is_some_and(|frequency| !(0..=255).contains(&frequency)) {
        return Err(ErrorReply::from_static(
            "ERR Invalid FREQ value, must be >= 0 and <= 255",
        ));
    }
    if !replaces && w.read().exists(name) {
        return Err(ErrorReply::from_static(
            "BUSYKEY Target key name already exists.",
        ));
    }
    let ttl = u64::try_from(to_integer(args[1])?)
        .map_err(|_| ErrorReply::from_static("ERR Invalid TTL value, must be >= 0"))?;
    let start = if is_absolute { 0 } else { w.wall };
    let deadline = (ttl > 0).then(|| ttl.saturating_add(start));
    let (value, size) = rdb::read(payload, w.read().memory)?;
    // The payload was already reserved with the command.
    w.reserve(size.saturating_sub(payload.len()))?;
    w.delete(name);
    if deadline.is_none_or(|deadline| deadline > w.wall) {
        w.check_fits(size)?;
        value.put(w, name, deadline)?;
    }
    reply.ok();
    Ok(())
}
