//! `CONFIG` commands, which expose the server settings that clients may read or change.

use crate::command::{Done, Next};
use crate::protocol::arguments::{Arguments, is, value_of};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::glob;
use crate::protocol::reply::Reply;
use crate::pubsub::notifications::EventKinds;
use crate::state::session::Session;
use crate::state::slow_log;

type Answered = Result<Next, ErrorReply>;

const NOTIFY: &str = "notify-keyspace-events";

pub(crate) fn get(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    let notify = s.shared.wanted().text();
    let timeout = s.shared.idle.map_or(0, |idle| idle.as_secs()).to_string();
    let (slower, entries) = (
        slow_log::SLOW.as_micros().to_string(),
        slow_log::KEPT.to_string(),
    );
    let max_memory = s.shared.store.by_bytes().memory_limit();
    let max_memory = max_memory.unwrap_or(0).to_string();
    let parameters = [
        ("appendonly", "no"),
        ("databases", "1"),
        ("maxmemory", &*max_memory),
        ("maxmemory-policy", "noeviction"),
        (NOTIFY, &*notify),
        ("save", ""),
        ("slowlog-log-slower-than", &*slower),
        ("slowlog-max-len", &*entries),
        ("timeout", &*timeout),
    ];
    let patterns: Vec<Vec<u8>> = args.iter().map(|word| word.to_ascii_lowercase()).collect();
    let is_asked = |name: &str| {
        let mut patterns = patterns.iter();
        patterns.any(|pattern| glob::matches(pattern, name.as_bytes()))
    };
    let asked = parameters.iter().filter(|(name, _)| is_asked(name));
    reply.map(asked.clone().count());
    for (name, value) in asked {
        reply.text(name);
        reply.text(value);
    }
    Ok(Next::GoOn)
}

pub(crate) fn set(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    let mut wanted = None;
    let mut rest = args.iter();
    while let Some(name) = rest.next() {
        let value = value_of(&mut rest)?;
        if !is(name, NOTIFY) {
            let name = String::from_utf8_lossy(name);
            return Err(ErrorReply::new(format!(
                "ERR CONFIG SET failed - {name} is not set here: the options of the node are"
            )));
        }
        let letters = EventKinds::parse(&String::from_utf8_lossy(value));
        wanted = Some(letters.map_err(|_| {
            ErrorReply::of(
                "ERR CONFIG SET failed - Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
            )
        })?);
    }
    if let Some(wanted) = wanted {
        s.shared.notify(wanted);
    }
    reply.ok();
    Ok(Next::GoOn)
}

/// `CONFIG REWRITE`: always fails, because settings come from the node's options and not from a
/// config file.
pub(crate) fn rewrite(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of(
        "ERR The server is running without a config file",
    ))
}

pub(crate) fn resetstat(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    s.shared.clients.counts.reset();
    reply.ok();
    Ok(Next::GoOn)
}
