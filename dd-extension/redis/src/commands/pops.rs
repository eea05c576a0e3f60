//! Commands that pop from the first non-empty key among several, and optionally block until there
//! is one.

use std::time::Duration;

use dd_gossip::UpdateError;

use super::lists::{self, End};
use super::reading::Reading;
use super::sorted_sets;
use crate::keyspace::{Reader, Writer};
use crate::number::float;
use crate::protocol::arguments::{Arguments, is, to_count};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::pubsub::notifications::noting;
use crate::types::{Items, RedisSortedSet, RedisStream};

type Done = Result<(), ErrorReply>;

/// The timeout of a non-blocking request.
pub(crate) const AT_ONCE: Option<Duration> = Some(Duration::ZERO);

/// The operation to perform on a list, sorted set or stream.
#[derive(Clone, Debug)]
pub(crate) enum Take {
    One(End),
    Several(End, usize),
    /// Pop one element and push it onto the list `to`.
    Move {
        from: End,
        to: Vec<u8>,
        at: End,
    },
    /// Pop the member with the lowest score (`Left`) or the highest score (`Right`).
    Member(End),
    /// Pop several members, for `ZMPOP`.
    Members(End, usize),
    /// Read new entries from every stream that has some, without removing them.
    Entries(Reading),
}

/// The types of keys that a client can block on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    List,
    SortedSet,
    Stream,
}

/// A request to pop from the first non-empty key in `names`.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) names: Vec<Vec<u8>>,
    pub(crate) taking: Take,
    /// How long to block. `None` blocks indefinitely.
    pub(crate) within: Option<Duration>,
}

impl Take {
    /// Returns whether the key `name` exists. Fails if it has the wrong type for this operation.
    pub(crate) fn finds(&self, r: Reader<'_>, name: &[u8]) -> Result<bool, ErrorReply> {
        let place = match self.source() {
            Source::List => r.place::<Items>(name)?,
            Source::SortedSet => r.place::<RedisSortedSet>(name)?,
            Source::Stream => r.place::<RedisStream>(name)?,
        };
        Ok(place.is_some())
    }

    pub(crate) fn source(&self) -> Source {
        match self {
            Self::Member(_) | Self::Members(..) => Source::SortedSet,
            Self::Entries(_) => Source::Stream,
            Self::One(_) | Self::Several(..) | Self::Move { .. } => Source::List,
        }
    }
}

impl Request {
    pub(crate) fn new(names: Arguments<'_>, taking: Take, within: Option<Duration>) -> Self {
        let names = names.iter().map(|name| name.to_vec()).collect();
        Self {
            names,
            taking,
            within,
        }
    }

    /// Returns the key type that the request reads from.
    pub(crate) fn source(&self) -> Source {
        self.taking.source()
    }

    /// Returns `true` if the request writes two keys, which must then change atomically.
    pub(crate) fn is_seen_together(&self) -> bool {
        matches!(self.taking, Take::Move { .. })
    }
}

/// The option names for the two ends of a list, and of a sorted set.
const OF_LIST: [&str; 2] = ["LEFT", "RIGHT"];
const OF_SORTED_SET: [&str; 2] = ["MIN", "MAX"];

impl End {
    fn parse(word: &[u8], words: [&str; 2]) -> Result<Self, ErrorReply> {
        let ends = words.into_iter().zip([Self::Left, Self::Right]);
        let end = ends.into_iter().find(|(name, _)| is(word, name));
        end.map(|(_, end)| end).ok_or(ErrorReply::SYNTAX)
    }

    fn word(self) -> &'static [u8] {
        match self {
            Self::Left => b"LEFT",
            Self::Right => b"RIGHT",
        }
    }
}

impl Take {
    /// Pops from the key `name` and writes the reply. Returns `false` without replying if there is
    /// nothing to pop.
    pub(crate) fn run(
        &self,
        w: &mut Writer<'_, '_>,
        name: &[u8],
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        let is_there = self.finds(w.read(), name)?;
        // As in Redis, keyspace notifications name the equivalent non-blocking command.
        let (command, args): (_, Vec<&[u8]>) = match self {
            Self::One(End::Left) | Self::Several(End::Left, _) => ("lpop", vec![name]),
            Self::One(End::Right) | Self::Several(End::Right, _) => ("rpop", vec![name]),
            Self::Member(End::Left) | Self::Members(End::Left, _) => ("zpopmin", vec![name]),
            Self::Member(End::Right) | Self::Members(End::Right, _) => ("zpopmax", vec![name]),
            Self::Move { from, to, at } => ("lmove", vec![name, to, from.word(), at.word()]),
            Self::Entries(_) => return Ok(false),
        };
        if is_there {
            let keys = || args[..args.len().min(2)].to_vec();
            noting(w, command, &args, keys, |w| self.take(w, name, reply))?;
        }
        Ok(is_there)
    }

    fn take(&self, w: &mut Writer<'_, '_>, name: &[u8], reply: &mut Reply) -> Done {
        match self {
            Self::Member(end) => sorted_sets::take_one(w, name, *end == End::Right, reply)?,
            Self::One(end) => {
                let taken = lists::take(w, name, *end, 1)?;
                reply.list(2);
                reply.bytes_of(name);
                reply.maybe(taken.first().map(Vec::as_slice));
            }
            Self::Several(end, count) => {
                let taken = lists::take(w, name, *end, *count)?;
                reply.list(2);
                reply.bytes_of(name);
                lists::show(&taken, reply);
            }
            Self::Move { from, to, at } => {
                // Check the destination's type before popping anything.
                w.read().get::<Items>(to)?;
                let taken = lists::take(w, name, *from, 1)?;
                for item in &taken {
                    lists::push(w, to, &[item.as_slice()], *at)?;
                    reply.bytes_of(item);
                }
            }
            Self::Members(end, count) => {
                sorted_sets::take_some(w, name, *count, *end == End::Right, reply)?;
            }
            Self::Entries(_) => {}
        }
        Ok(())
    }
}

impl Request {
    /// Pops from the first non-empty key and writes the reply. Returns `false` without replying if
    /// all keys are empty.
    pub(crate) fn take(
        &self,
        w: &mut Writer<'_, '_>,
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        if let Take::Entries(reading) = &self.taking {
            return reading.take(w, &self.names, reply);
        }
        for name in &self.names {
            if self.taking.run(w, name, reply)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Like `take`, but replies with null if all keys are empty. Used when the client does not
    /// block, as inside `MULTI`.
    pub(crate) fn take_now(&self, w: &mut Writer<'_, '_>, reply: &mut Reply) -> Done {
        if !self.take(w, reply)? {
            self.show_nothing(reply);
        }
        Ok(())
    }

    /// Like `take_now`, for a read replica. Only read-only stream requests succeed.
    pub(crate) fn read_now(&self, r: Reader<'_>, reply: &mut Reply) -> Done {
        match &self.taking {
            Take::Entries(reading) if reading.only_reads() => {
                if !reading.read(r, &self.names, reply)? {
                    self.show_nothing(reply);
                }
                Ok(())
            }
            _ => Err(UpdateError::ReadOnly.into()),
        }
    }

    /// Writes the null reply which means that nothing was available.
    pub(crate) fn show_nothing(&self, reply: &mut Reply) {
        match self.taking {
            Take::Move { .. } => reply.nothing(),
            _ => reply.no_list(),
        }
    }
}

/// Parses a timeout in seconds. Returns `None` for 0, which blocks indefinitely.
fn timeout(word: &[u8]) -> Result<Option<Duration>, ErrorReply> {
    let no_time = ErrorReply::new("ERR timeout is not a float or out of range");
    let seconds = float(word).ok_or(no_time)?;
    // Redis reports an infinite timeout as negative.
    if seconds < 0.0 || seconds.is_infinite() {
        return Err(ErrorReply::new("ERR timeout is negative"));
    }
    let within = Duration::try_from_secs_f64(seconds);
    let within = within
        .ok()
        .filter(|within| within.as_millis() <= i64::MAX as u128);
    let within = within.ok_or_else(|| ErrorReply::new("ERR timeout is out of range"))?;
    Ok(Some(within).filter(|within| !within.is_zero()))
}

fn wait_for_one(args: Arguments<'_>, taking: Take) -> Result<Request, ErrorReply> {
    let (within, names) = args.split_last().ok_or(ErrorReply::SYNTAX)?;
    Ok(Request::new(names, taking, timeout(within)?))
}

pub(crate) fn blpop(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    wait_for_one(args, Take::One(End::Left))
}

pub(crate) fn brpop(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    wait_for_one(args, Take::One(End::Right))
}

pub(crate) fn bzpopmin(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    wait_for_one(args, Take::Member(End::Left))
}

pub(crate) fn bzpopmax(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    wait_for_one(args, Take::Member(End::Right))
}

/// Parses the arguments of `LMOVE` and `RPOPLPUSH`.
pub(crate) fn lmove(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    let (from, at) = match args[2..] {
        [from, at] => (End::parse(from, OF_LIST)?, End::parse(at, OF_LIST)?),
        _ => (End::Right, End::Left),
    };
    let to = args[1].to_vec();
    Ok(Request::new(
        &args[..1],
        Take::Move { from, to, at },
        AT_ONCE,
    ))
}

pub(crate) fn blmove(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    let (within, args) = args.split_last().ok_or(ErrorReply::SYNTAX)?;
    let request = lmove(args)?;
    Ok(Request {
        within: timeout(within)?,
        ..request
    })
}

/// Parses the arguments of `LMPOP` and `ZMPOP`: `numkeys key [key ...] end [COUNT count]`.
fn several(
    args: Arguments<'_>,
    ends: [&str; 2],
    taking: fn(End, usize) -> Take,
    within: Option<Duration>,
) -> Result<Request, ErrorReply> {
    let positive = |word: &[u8], text: &'static str| {
        let number = to_count(word).ok().filter(|number| *number > 0);
        number.ok_or_else(|| ErrorReply::new(text))
    };
    let count = positive(args[0], "ERR numkeys should be greater than 0")?;
    let split = args[1..].split_at_checked(count);
    let (names, rest) = split.ok_or(ErrorReply::SYNTAX)?;
    let (end, options) = rest.split_first().ok_or(ErrorReply::SYNTAX)?;
    let end = End::parse(end, ends)?;
    let count = match options {
        [] => 1,
        [option, count] if is(option, "COUNT") => {
            positive(count, "ERR count should be greater than 0")?
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    Ok(Request::new(names, taking(end, count), within))
}

pub(crate) fn lmpop(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    several(args, OF_LIST, Take::Several, AT_ONCE)
}

pub(crate) fn blmpop(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    several(&args[1..], OF_LIST, Take::Several, timeout(args[0])?)
}

pub(crate) fn zmpop(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    several(args, OF_SORTED_SET, Take::Members, AT_ONCE)
}

pub(crate) fn bzmpop(args: Arguments<'_>) -> Result<Request, ErrorReply> {
    several(&args[1..], OF_SORTED_SET, Take::Members, timeout(args[0])?)
}
