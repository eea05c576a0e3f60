//! Command introspection: `COMMAND`, `ACL CAT` and the `HELP` subcommands.

use crate::command::{Command, Done, Run, Table};
use crate::protocol::arguments::{Arguments, is};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::glob;
use crate::protocol::reply::Reply;

/// The handler for a command that was sent without its required subcommand.
pub(crate) fn no_part(_: &'static Table, _: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::SYNTAX)
}

/// Writes the `COMMAND INFO` entry for `command`.
fn describe(command: &Command, reply: &mut Reply) {
    reply.list(6);
    reply.text(command.name);
    reply.number(command.arity.into());
    reply.set(1 + usize::from(command.grows));
    reply.word(match command.run {
        _ if command.writes() => "write",
        Run::Read(_) | Run::Script(_) => "readonly",
        Run::Session(_) | Run::Exec => "noscript",
        _ => "fast",
    });
    if command.grows {
        reply.word("denyoom");
    }
    let (first, last, step) = command.keys;
    [first, last, step]
        .iter()
        .for_each(|place| reply.number((*place).into()));
}

/// Returns the top-level commands, without subcommands.
fn whole(all: &'static Table) -> impl Iterator<Item = &'static Command> + Clone {
    all.commands.iter().filter(|command| command.names() == 1)
}

pub(crate) fn commands(all: &'static Table, _: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.list(whole(all).count());
    whole(all).for_each(|command| describe(command, reply));
    Ok(())
}

pub(crate) fn command_count(all: &'static Table, _: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.count(whole(all).count());
    Ok(())
}

pub(crate) fn command_list(all: &'static Table, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let names = all.commands.iter().map(|command| command.name);
    let names: Vec<&str> = match *args {
        [] => names.collect(),
        [by, what, pattern] if is(by, "FILTERBY") && is(what, "PATTERN") => {
            let pattern = pattern.to_ascii_lowercase();
            names
                .filter(|name| glob::matches(&pattern, name.as_bytes()))
                .collect()
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    reply.list(names.len());
    names.iter().for_each(|name| reply.text(name));
    Ok(())
}

pub(crate) fn command_info(all: &'static Table, args: Arguments<'_>, reply: &mut Reply) -> Done {
    if args.is_empty() {
        return commands(all, args, reply);
    }
    reply.list(args.len());
    for name in args {
        match all.find(name) {
            Some(command) => describe(command, reply),
            None => reply.no_list(),
        }
    }
    Ok(())
}

pub(crate) fn command_getkeys(all: &'static Table, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let command = all
        .of(args)
        .map_err(|_| ErrorReply::new("ERR Invalid command specified"))?;
    if !command.takes(args.len()) {
        return Err(ErrorReply::new(
            "ERR Invalid number of arguments specified for command",
        ));
    }
    let keys = command.keys_of(args);
    let keys =
        keys.ok_or_else(|| ErrorReply::new("ERR Invalid arguments specified for command"))?;
    if keys.is_empty() {
        return Err(ErrorReply::new("ERR The command has no key arguments"));
    }
    reply.list(keys.len());
    keys.iter().for_each(|key| reply.bytes_of(key));
    Ok(())
}

pub(crate) fn categories(all: &'static Table, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let of = |command: &Command| match command.run {
        _ if command.writes() => "write",
        Run::Read(_) | Run::Script(_) => "read",
        _ => "connection",
    };
    let names: Vec<&str> = match *args {
        [] => vec!["read", "write", "connection"],
        [category] => {
            let all = all.commands.iter();
            let all = all.filter(|command| is(category, of(command)));
            all.map(|command| command.name).collect()
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    if names.is_empty() {
        let category = String::from_utf8_lossy(args[0]);
        return Err(ErrorReply::new(format!(
            "ERR Unknown category '{category}'"
        )));
    }
    reply.list(names.len());
    names.iter().for_each(|name| reply.text(name));
    Ok(())
}

/// Lists the subcommands of `whole`, with a placeholder for each required argument.
fn list(all: &'static Table, whole: &str, reply: &mut Reply) {
    let parts = all.commands.iter().filter_map(|command| {
        let (of, part) = command.name.split_once('|')?;
        (of == whole).then_some((part, command.arity))
    });
    let parts: Vec<String> = parts
        .map(|(part, arity)| {
            let least = arity.unsigned_abs() as usize - 2;
            let more = if arity < 0 { " [...]" } else { "" };
            format!("{}{}{more}", part.to_uppercase(), " <value>".repeat(least))
        })
        .collect();
    reply.list(parts.len() + 1);
    reply.word(&format!("{} <part>. The parts are:", whole.to_uppercase()));
    parts.iter().for_each(|part| reply.word(part));
}

/// The `HELP` handlers of all commands that have subcommands.
pub(crate) mod help {
    use super::{Arguments, Done, Reply, Table, list};

    macro_rules! helps {
        ($($name:ident)*) => {$(
            pub(crate) fn $name(all: &'static Table, _: Arguments<'_>, reply: &mut Reply) -> Done {
                list(all, stringify!($name), reply);
                Ok(())
            }
        )*};
    }

    helps! { acl client command config function latency memory module object pubsub script slowlog xgroup xinfo }
}
