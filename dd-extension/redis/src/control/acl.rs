//! `ACL` commands. There is only the `default` user, whose passwords are set in the node's
//! configuration.

use std::fmt::Write as _;

use dd_redis_protocol::{ErrorReply, Reply};

use crate::arguments::{Arguments, is, to_integer};
use crate::command::{CommandResult, Next, Table};
use crate::state::session::Session;

type SessionResult = Result<Next, ErrorReply>;

const DEFAULT: &[u8] = b"default";

pub(crate) fn whoami(_: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    reply.bulk_str("default");
    Ok(())
}

pub(crate) fn users(_: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    reply.array(1);
    reply.bulk_str("default");
    Ok(())
}

pub(crate) fn rules(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> SessionResult {
    let password = if s.shared.passwords.is_empty() {
        "nopass "
    } else {
        ""
    };
    reply.array(1);
    reply.bulk_str(&format!("user default on {password}~* &* +@all"));
    Ok(Next::Continue)
}

pub(crate) fn getuser(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> SessionResult {
    if args[0] != DEFAULT {
        reply.null();
        return Ok(Next::Continue);
    }
    let has_no_password = s.shared.passwords.is_empty();
    reply.map(6);
    reply.bulk_str("flags");
    reply.set(1 + usize::from(has_no_password));
    reply.bulk_str("on");
    if has_no_password {
        reply.bulk_str("nopass");
    }
    // Passwords are never revealed to clients.
    reply.bulk_str("passwords");
    reply.array(0);
    for (name, rule) in [("commands", "+@all"), ("keys", "~*"), ("channels", "&*")] {
        reply.bulk_str(name);
        reply.bulk_str(rule);
    }
    reply.bulk_str("selectors");
    reply.array(0);
    Ok(Next::Continue)
}

pub(crate) fn setuser(_: Arguments<'_>, _: &mut Reply) -> CommandResult {
    Err(ErrorReply::from_static(
        "ERR only the default user is supported: set its passwords in the node's configuration",
    ))
}

pub(crate) fn deluser(args: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    if args.contains(&DEFAULT) {
        return Err(ErrorReply::from_static(
            "ERR The 'default' user cannot be removed",
        ));
    }
    reply.count(0);
    Ok(())
}

/// `ACL LOG`: always empty, because the only user has all permissions.
pub(crate) fn log(args: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    match *args {
        [] => reply.array(0),
        [reset] if is(reset, "RESET") => reply.ok(),
        [count] => {
            to_integer(count)?;
            reply.array(0);
        }
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(())
}

pub(crate) fn genpass(args: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    const MAX_BITS: usize = 4096;
    let bits = match *args {
        [] => 256,
        [bits] => {
            let bits = to_integer(bits)?;
            let bits = usize::try_from(bits).ok();
            let bits = bits.filter(|bits| (1..=MAX_BITS).contains(bits));
            bits.ok_or_else(|| {
                ErrorReply::new(format!("ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {MAX_BITS}"))
            })?
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    let mut random = [0; MAX_BITS / 8];
    getrandom::fill(&mut random)
        .map_err(|error| ErrorReply::new(format!("ERR failed to get random bytes: {error}")))?;
    let mut password = String::new();
    for byte in random {
        // Writing to a `String` can't fail.
        let _ = write!(password, "{byte:02x}");
    }
    reply.bulk_str(&password[..bits.div_ceil(4)]);
    Ok(())
}

pub(crate) fn dryrun(all: &'static Table, args: Arguments<'_>, reply: &mut Reply) -> CommandResult {
    if args[0] != DEFAULT {
        let user = String::from_utf8_lossy(args[0]);
        return Err(ErrorReply::new(format!("ERR User '{user}' not found")));
    }
    let argv = &args[1..];
    let command = all.resolve(argv).map_err(|_| {
        let command = String::from_utf8_lossy(argv[0]);
        ErrorReply::new(format!("ERR Command '{command}' not found"))
    })?;
    if !command.accepts_argc(argv.len()) {
        return Err(ErrorReply::wrong_arity(command.name));
    }
    reply.ok();
    Ok(())
}

pub(crate) fn no_file(_: Arguments<'_>, _: &mut Reply) -> CommandResult {
    Err(ErrorReply::from_static(
        "ERR This Redis instance is not configured to use an ACL file. Set passwords in the node's configuration",
    ))
}
