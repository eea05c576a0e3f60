//! `CLIENT` commands, which list and manage connections and set client metadata.

use std::sync::Arc;
use std::time::Duration;

use super::connection::client_name;
use crate::command::Next;
use crate::number::integer;
use crate::protocol::arguments::{Arguments, is, to_integer, to_millis, value_of};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::state::clients::Client;
use crate::state::session::{ReplyMode, Session};

type Answered = Result<Next, ErrorReply>;

fn ok(reply: &mut Reply) -> Answered {
    reply.ok();
    Ok(Next::GoOn)
}

pub(crate) fn id(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    reply.number(s.client.id as i64);
    Ok(Next::GoOn)
}

pub(crate) fn getname(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    let about = s.client.about();
    reply.maybe(Some(about.name.as_bytes()).filter(|name| !name.is_empty()));
    Ok(Next::GoOn)
}

pub(crate) fn setname(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    let name = client_name(args[0], "Client names")?;
    s.client.about().name = name;
    ok(reply)
}

pub(crate) fn setinfo(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    if is(args[0], "LIB-NAME") {
        let name = client_name(args[1], "lib-name")?;
        s.client.about().library = name;
    } else if is(args[0], "LIB-VER") {
        let version = client_name(args[1], "lib-ver")?;
        s.client.about().library_version = version;
    } else {
        let option = String::from_utf8_lossy(args[0]);
        return Err(ErrorReply::new(format!(
            "ERR Unrecognized option '{option}'"
        )));
    }
    ok(reply)
}

pub(crate) fn info(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    s.note(reply);
    reply.report(&format!("{}\n", s.client));
    Ok(Next::GoOn)
}

/// Parses a `TYPE` filter into whether it selects subscribers. Returns `None` for the replication
/// client types, which never occur on this server.
fn listens(word: &[u8]) -> Result<Option<bool>, ErrorReply> {
    if is(word, "NORMAL") {
        Ok(Some(false))
    } else if is(word, "PUBSUB") {
        Ok(Some(true))
    } else if is(word, "MASTER") || is(word, "REPLICA") || is(word, "SLAVE") {
        Ok(None)
    } else {
        let word = String::from_utf8_lossy(word);
        Err(ErrorReply::new(format!("ERR Unknown client type '{word}'")))
    }
}

fn is_of(client: &Client, listens: Option<bool>) -> bool {
    let about = client.about();
    listens == Some(about.channels + about.patterns > 0)
}

pub(crate) fn list(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    s.note(reply);
    let mut clients = s.shared.clients.all();
    match *args {
        [] => {}
        [what, kind] if is(what, "TYPE") => {
            let listens = listens(kind)?;
            clients.retain(|client| is_of(client, listens));
        }
        [what, ref ids @ ..] if is(what, "ID") && !ids.is_empty() => {
            let ids = ids.iter().map(|id| integer(id).filter(|id| *id > 0));
            let ids: Option<Vec<i64>> = ids.collect();
            let ids = ids.ok_or_else(|| ErrorReply::new("ERR Invalid client ID"))?;
            clients.retain(|client| ids.contains(&(client.id as i64)));
        }
        _ => return Err(ErrorReply::SYNTAX),
    }
    let lines: String = clients.iter().map(|client| format!("{client}\n")).collect();
    reply.report(&lines);
    Ok(Next::GoOn)
}

pub(crate) fn kill(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    let (mut id, mut kind, mut spares_own) = (None, None, true);
    let (mut peer, mut local) = (None, None);
    if let [address] = *args {
        (peer, spares_own) = (Some(address), false);
    }
    let mut rest = args.iter().skip(if args.len() == 1 { 1 } else { 0 });
    while let Some(option) = rest.next() {
        let value = value_of(&mut rest)?;
        if is(option, "ID") {
            let number = integer(value).and_then(|id| u64::try_from(id).ok());
            let number = number.filter(|id| *id > 0);
            let error = || ErrorReply::new("ERR client-id should be greater than 0");
            id = Some(number.ok_or_else(error)?);
        } else if is(option, "TYPE") {
            kind = Some(listens(value)?);
        } else if is(option, "ADDR") {
            peer = Some(value);
        } else if is(option, "LADDR") {
            local = Some(value);
        } else if is(option, "USER") {
            if value != b"default" {
                let user = String::from_utf8_lossy(value);
                return Err(ErrorReply::new(format!("ERR No such user '{user}'")));
            }
        } else if is(option, "SKIPME") && is(value, "YES") {
            spares_own = true;
        } else if is(option, "SKIPME") && is(value, "NO") {
            spares_own = false;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    s.note(reply);
    let mut clients = s.shared.clients.all();
    clients.retain(|client: &Arc<Client>| {
        id.is_none_or(|id| client.id == id)
            && kind.is_none_or(|listens| is_of(client, listens))
            && client.has_addresses(peer, local)
            && !(spares_own && client.id == s.client.id)
    });
    clients.iter().for_each(|client| client.end());
    if args.len() > 1 {
        reply.count(clients.len());
        return Ok(Next::GoOn);
    }
    if clients.is_empty() {
        return Err(ErrorReply::new("ERR No such client"));
    }
    ok(reply)
}

pub(crate) fn pause(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    /// Maximum pause in milliseconds (one year). A client paused any longer would consider the node
    /// lost.
    const LONGEST: u64 = 365 * 24 * 60 * 60 * 1000;
    let only_writes = match args[1..] {
        [] => false,
        [mode] if is(mode, "ALL") => false,
        [mode] if is(mode, "WRITE") => true,
        [_] => {
            return Err(ErrorReply::new(
                "ERR CLIENT PAUSE mode must be WRITE or ALL",
            ));
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    let millis = to_millis(args[0])?;
    let time = Duration::from_millis(millis.min(LONGEST));
    s.shared.clients.pause(time, only_writes);
    ok(reply)
}

/// `CLIENT UNBLOCK`: wakes a blocked client with a timeout reply or an error.
pub(crate) fn unblock(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    let id = to_integer(args[0])?;
    let with_error = match args[1..] {
        [] => false,
        [how] if is(how, "TIMEOUT") => false,
        [how] if is(how, "ERROR") => true,
        _ => {
            return Err(ErrorReply::new(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
    };
    let id = u64::try_from(id).ok();
    reply.flag(id.is_some_and(|id| s.shared.waiting.unblock(id, with_error)));
    Ok(Next::GoOn)
}

pub(crate) fn unpause(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    s.shared.clients.resume();
    ok(reply)
}

pub(crate) fn replies(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    s.reply_mode = if is(args[0], "ON") {
        ReplyMode::On
    } else if is(args[0], "OFF") {
        ReplyMode::Off
    } else if is(args[0], "SKIP") {
        ReplyMode::SkipNext
    } else {
        return Err(ErrorReply::SYNTAX);
    };
    ok(reply)
}

/// `CLIENT NO-EVICT` and `CLIENT NO-TOUCH`: no-ops, because we neither evict nor track key access.
pub(crate) fn switch(_: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    if !is(args[0], "ON") && !is(args[0], "OFF") {
        return Err(ErrorReply::SYNTAX);
    }
    ok(reply)
}

pub(crate) fn tracking(_: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    match *args {
        [switch] if is(switch, "OFF") => ok(reply),
        [switch, ..] if is(switch, "ON") => Err(ErrorReply::new(
            "ERR keys that a client has read are not tracked here: subscribe to notifications of changes",
        )),
        _ => Err(ErrorReply::SYNTAX),
    }
}

pub(crate) fn getredir(_: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    // -1 means that tracking is off, which it always is.
    reply.number(-1);
    Ok(Next::GoOn)
}

pub(crate) fn trackinginfo(_: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    reply.map(3);
    reply.text("flags");
    reply.set(1);
    reply.text("off");
    reply.text("redirect");
    reply.number(-1);
    reply.text("prefixes");
    reply.list(0);
    Ok(Next::GoOn)
}
