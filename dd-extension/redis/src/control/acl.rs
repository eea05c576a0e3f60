//! `ACL` commands. There is only the `default` user, whose passwords are set in the node's
//! configuration.

use std::fmt::Write as _;

use crate::command::{Done, Next, Table};
use crate::protocol::arguments::{Arguments, is, to_integer};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::state::session::Session;

type Answered = Result<Next, ErrorReply>;

const DEFAULT: &[u8] = b"default";

pub(crate) fn whoami(_: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.text("default");
    Ok(())
}

pub(crate) fn users(_: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.list(1);
    reply.text("default");
    Ok(())
}

pub(crate) fn rules(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    let password = if s.shared.passwords.is_empty() {
        "nopass "
    } else {
        ""
    };
    reply.list(1);
    reply.text(&format!("user default on {password}~* &* +@all"));
    Ok(Next::GoOn)
}

pub(crate) fn getuser(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    if args[0] != DEFAULT {
        reply.nothing();
        return Ok(Next::GoOn);
    }
    let needs_none = s.shared.passwords.is_empty();
    reply.map(6);
    reply.text("flags");
    reply.set(1 + usize::from(needs_none));
    reply.text("on");
    if needs_none {
        reply.text("nopass");
    }
    // Passwords are never revealed to clients.
    reply.text("passwords");
    reply.list(0);
    for (name, rule) in [("commands", "+@all"), ("keys", "~*"), ("channels", "&*")] {
        reply.text(name);
        reply.text(rule);
    }
    reply.text("selectors");
    reply.list(0);
    Ok(Next::GoOn)
}

pub(crate) fn setuser(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of(
        "ERR there is one user here, default: its passwords are options of the node",
    ))
}

pub(crate) fn deluser(args: Arguments<'_>, reply: &mut Reply) -> Done {
    if args.contains(&DEFAULT) {
        return Err(ErrorReply::of("ERR The 'default' user cannot be removed"));
    }
    reply.count(0);
    Ok(())
}

/// `ACL LOG`: always empty, because the only user has all permissions.
pub(crate) fn log(args: Arguments<'_>, reply: &mut Reply) -> Done {
    match *args {
        [] => reply.list(0),
        [reset] if is(reset, "RESET") => reply.ok(),
        [count] => {
            to_integer(count)?;
            reply.list(0);
        }
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(())
}

pub(crate) fn genpass(args: Arguments<'_>, reply: &mut Reply) -> Done {
    const MOST: usize = 4096;
    let bits = match *args {
        [] => 256,
        [bits] => {
            let bits = to_integer(bits)?;
            let bits = usize::try_from(bits).ok();
            let bits = bits.filter(|bits| (1..=MOST).contains(bits));
            bits.ok_or_else(|| {
                ErrorReply::new(format!("ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {MOST}"))
            })?
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    let mut random = [0; MOST / 8];
    getrandom::fill(&mut random)
        .map_err(|error| ErrorReply::new(format!("ERR the system has no randomness: {error}")))?;
    let mut password = String::new();
    for byte in random {
        // Writing to a `String` can't fail.
        let _ = write!(password, "{byte:02x}");
    }
    reply.text(&password[..bits.div_ceil(4)]);
    Ok(())
}

pub(crate) fn dryrun(all: &'static Table, args: Arguments<'_>, reply: &mut Reply) -> Done {
    if args[0] != DEFAULT {
        let user = String::from_utf8_lossy(args[0]);
        return Err(ErrorReply::new(format!("ERR User '{user}' not found")));
    }
    let words = &args[1..];
    let command = all.of(words).map_err(|_| {
        let command = String::from_utf8_lossy(words[0]);
        ErrorReply::new(format!("ERR Command '{command}' not found"))
    })?;
    if !command.takes(words.len()) {
        return Err(ErrorReply::arity(command.name));
    }
    reply.ok();
    Ok(())
}

pub(crate) fn no_file(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of(
        "ERR This Redis instance is not configured to use an ACL file. Its passwords are options of the node",
    ))
}
