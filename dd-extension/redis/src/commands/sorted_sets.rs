//! Sorted set commands.

use crdt_core::kernel::{ChildrenRef, NodeRef};
use crdt_core::{CountedRegisterEdit, Crdt};

use super::ranges::{By, Limits, Show, range_options};
use super::scan::{self, Scan};
use super::sets::{random, random_count};
use crate::keyspace::ranks::{Ranked, Ranks};
use crate::keyspace::{Reader, Writer};
use crate::number::float_in_billionths;
use crate::protocol::arguments::{Arguments, is, to_count, to_float};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::{Protocol, Reply};
use crate::random::below;
use crate::types::{RedisScore, RedisSortedSet, score};

type Done = Result<(), ErrorReply>;

fn members<'a>(r: Reader<'a>, name: &[u8]) -> Result<ChildrenRef<'a>, ErrorReply> {
    let place = r.place::<RedisSortedSet>(name)?;
    Ok(place.map_or(ChildrenRef::none(), NodeRef::children))
}

fn score_at(place: NodeRef<'_>) -> Result<f64, ErrorReply> {
    Ok(score(&RedisScore::view(Some(place)))?)
}

fn score_of(r: Reader<'_>, name: &[u8], member: &[u8]) -> Result<Option<f64>, ErrorReply> {
    members(r, name)?.get(member).map(score_at).transpose()
}

pub(super) fn ranks(r: Reader<'_>, name: &[u8]) -> Result<Ranks, ErrorReply> {
    let place = r.place::<RedisSortedSet>(name)?;
    r.indexes.ranks(name, place)
}

/// Adds `by` to a score and returns the result. If the counter can't represent `by`, the score is
/// overwritten with the sum instead.
fn add(mut edit: CountedRegisterEdit<'_, f64>, by: f64) -> Result<f64, ErrorReply> {
    let sum = score(&edit.view())? + by;
    if sum.is_nan() {
        return Err(ErrorReply::new("ERR resulting score is not a number (NaN)"));
    }
    match float_in_billionths(by) {
        Some(by) => edit.add(by),
        None => edit.set(&sum),
    }
    Ok(score(&edit.view())?)
}

#[derive(Default)]
struct AddOptions {
    only_new: bool,
    only_old: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    adds: bool,
}

impl AddOptions {
    /// Parses the options that precede the scores. Also returns the number of arguments consumed.
    fn parse(args: Arguments<'_>) -> Result<(Self, usize), ErrorReply> {
        let mut options = Self::default();
        let mut count = 0;
        for word in args {
            let option = match word.to_ascii_uppercase().as_slice() {
                b"NX" => &mut options.only_new,
                b"XX" => &mut options.only_old,
                b"GT" => &mut options.only_greater,
                b"LT" => &mut options.only_less,
                b"CH" => &mut options.counts_changes,
                b"INCR" => &mut options.adds,
                _ => break,
            };
            *option = true;
            count += 1;
        }
        if options.only_new && options.only_old {
            return Err(ErrorReply::new(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        let compares = options.only_greater || options.only_less;
        if options.only_new && compares || options.only_greater && options.only_less {
            return Err(ErrorReply::new(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        Ok((options, count))
    }

    fn allow(&self, former: Option<f64>, score: f64) -> bool {
        match former {
            None => !self.only_old,
            Some(former) => {
                !self.only_new
                    && (!self.only_greater || score > former)
                    && (!self.only_less || score < former)
            }
        }
    }
}

pub(crate) fn zadd(w: &mut Writer<'_, '_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let (options, skipped) = AddOptions::parse(&args[1..])?;
    let pairs = args[1 + skipped..].chunks_exact(2);
    if pairs.len() == 0 || !pairs.remainder().is_empty() {
        return Err(ErrorReply::SYNTAX);
    }
    if options.adds && pairs.len() > 1 {
        return Err(ErrorReply::new(
            "ERR INCR option supports a single increment-element pair",
        ));
    }
    let scored = |pair: &[&[u8]]| to_float(pair[0]);
    let scores = pairs.clone().map(scored).collect::<Result<Vec<f64>, _>>()?;
    let mut set = w.edit::<RedisSortedSet>(args[0])?;
    let (mut added, mut changed, mut sum) = (0, 0, None);
    for (pair, given) in pairs.zip(scores) {
        let member = pair[1];
        let former = set.view().get(member).as_ref().map(score).transpose()?;
        let new = if options.adds {
            former.unwrap_or(0.0) + given
        } else {
            given
        };
        if !options.allow(former, new) {
            continue;
        }
        if options.adds {
            sum = Some(add(set.entry(member), given)?);
        } else {
            set.entry(member).set(&new);
        }
        added += usize::from(former.is_none());
        changed += usize::from(former != Some(new));
    }
    match (options.adds, sum) {
        (true, Some(sum)) => reply.float(sum),
        (true, None) => reply.nothing(),
        (false, _) => reply.count(if options.counts_changes {
            changed
        } else {
            added
        }),
    }
    Ok(())
}

pub(crate) fn zincrby(w: &mut Writer<'_, '_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let by = to_float(args[1])?;
    let sum = add(w.edit::<RedisSortedSet>(args[0])?.entry(args[2]), by)?;
    reply.float(sum);
    Ok(())
}

pub(crate) fn zrem(w: &mut Writer<'_, '_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let mut set = w.edit::<RedisSortedSet>(args[0])?;
    reply.count(
        args[1..]
            .iter()
            .filter(|member| set.remove(**member))
            .count(),
    );
    Ok(())
}

fn show_score(score: Option<f64>, reply: &mut Reply) {
    match score {
        Some(score) => reply.float(score),
        None => reply.nothing(),
    }
}

pub(crate) fn zscore(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    show_score(score_of(r, args[0], args[1])?, reply);
    Ok(())
}

pub(crate) fn zmscore(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.list(args.len() - 1);
    for member in &args[1..] {
        show_score(score_of(r, args[0], member)?, reply);
    }
    Ok(())
}

pub(crate) fn zcard(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.count(members(r, args[0])?.len());
    Ok(())
}

/// Writes `members`, optionally with their scores. RESP3 nests each pair in its own array.
pub(super) fn show(members: &[Ranked], has_scores: bool, reply: &mut Reply) {
    let are_pairs = has_scores && reply.protocol == Protocol::Resp3;
    let replies = if has_scores && !are_pairs {
        members.len() * 2
    } else {
        members.len()
    };
    reply.list(replies);
    for ranked in members {
        if are_pairs {
            reply.list(2);
        }
        reply.bytes_of(&ranked.member);
        if has_scores {
            reply.float(ranked.score());
        }
    }
}

/// Stores `members` as the sorted set `name`, replacing any existing value.
pub(super) fn write_all(w: &mut Writer<'_, '_>, name: &[u8], members: &[Ranked]) -> Done {
    w.delete(name);
    if !members.is_empty() {
        let mut set = w.edit::<RedisSortedSet>(name)?;
        for ranked in members {
            set.entry(ranked.member.as_bytes()).set(&ranked.score());
        }
    }
    Ok(())
}

pub(crate) fn zrange(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let (by, shown) = range_options(&args[3..])?;
    list(r, args, reply, by, shown)
}

pub(crate) fn zrangestore(w: &mut Writer<'_, '_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let (by, shown) = range_options(&args[4..])?;
    if shown.has_scores {
        return Err(ErrorReply::SYNTAX);
    }
    let mut members = found(w.read(), &args[1..], by, shown)?;
    members.sort_unstable();
    write_all(w, args[0], &members)?;
    reply.count(members.len());
    Ok(())
}

/// Returns the members in a range. `args` starts with the key and the two bounds.
fn found(
    r: Reader<'_>,
    args: Arguments<'_>,
    by: By,
    shown: Show,
) -> Result<Vec<Ranked>, ErrorReply> {
    // Invalid bounds take precedence over a wrong key type.
    let limits = Limits::parse(by, args[1], args[2], shown.is_reversed)?;
    let ranks = ranks(r, args[0])?;
    let places = limits.places(&ranks, shown.is_reversed);
    Ok(shown.members(&ranks, places))
}

fn list(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply, by: By, shown: Show) -> Done {
    show(&found(r, args, by, shown)?, shown.has_scores, reply);
    Ok(())
}

/// Like [`zrange`], for the older commands that imply the range type and direction.
fn list_as(
    r: Reader<'_>,
    args: Arguments<'_>,
    reply: &mut Reply,
    by: By,
    is_reversed: bool,
) -> Done {
    let mut shown = Show {
        is_reversed,
        ..Show::default()
    };
    let mut rest = args[3..].iter();
    while let Some(option) = rest.next() {
        shown.parse(option, &mut rest)?;
    }
    list(r, args, reply, by, shown)
}

variants! {
    Reader<'_> => Done;
    zrevrange = list_as(By::Rank, true);
    zrangebyscore = list_as(By::Score, false);
    zrevrangebyscore = list_as(By::Score, true);
    zrangebylex = list_as(By::Member, false);
    zrevrangebylex = list_as(By::Member, true);
    zcount = count(By::Score);
    zlexcount = count(By::Member);
    zrank = rank(false);
    zrevrank = rank(true);
}

fn count(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply, by: By) -> Done {
    let limits = Limits::parse(by, args[1], args[2], false)?;
    let ranks = ranks(r, args[0])?;
    reply.count(limits.places(&ranks, false).len());
    Ok(())
}

fn rank(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply, is_reversed: bool) -> Done {
    let has_score = match &args[2..] {
        [] => false,
        [option] if is(option, "WITHSCORE") => true,
        _ => return Err(ErrorReply::SYNTAX),
    };
    let Some(score) = score_of(r, args[0], args[1])? else {
        if has_score {
            reply.no_list();
        } else {
            reply.nothing();
        }
        return Ok(());
    };
    let ranks = ranks(r, args[0])?;
    let rank = ranks.rank(score, args[1]);
    let rank = if is_reversed {
        ranks.len() - 1 - rank
    } else {
        rank
    };
    if has_score {
        reply.list(2);
    }
    reply.count(rank);
    if has_score {
        reply.float(score);
    }
    Ok(())
}

fn remove(w: &mut Writer<'_, '_>, name: &[u8], members: &[Ranked]) -> Done {
    if !members.is_empty() {
        let mut set = w.edit::<RedisSortedSet>(name)?;
        for ranked in members {
            set.remove(ranked.member.as_bytes());
        }
    }
    Ok(())
}

/// Pops up to `count` members with the lowest scores, or the highest if `is_reversed` is set.
fn take(
    w: &mut Writer<'_, '_>,
    name: &[u8],
    count: usize,
    is_reversed: bool,
) -> Result<Vec<Ranked>, ErrorReply> {
    let ranks = ranks(w.read(), name)?;
    let taken = Show {
        is_reversed,
        limit: Some((0, i64::try_from(count).unwrap_or(i64::MAX))),
        ..Show::default()
    };
    let members = taken.members(&ranks, 0..ranks.len());
    remove(w, name, &members)?;
    Ok(members)
}

/// Pops one member and writes the reply of `BZPOPMIN` or `BZPOPMAX`.
pub(super) fn take_one(
    w: &mut Writer<'_, '_>,
    name: &[u8],
    is_reversed: bool,
    reply: &mut Reply,
) -> Done {
    for ranked in take(w, name, 1, is_reversed)? {
        reply.list(3);
        reply.bytes_of(name);
        reply.bytes_of(&ranked.member);
        reply.float(ranked.score());
    }
    Ok(())
}

fn pop(w: &mut Writer<'_, '_>, args: Arguments<'_>, reply: &mut Reply, is_reversed: bool) -> Done {
    let count = match args[1..] {
        [] => None,
        [count] => Some(to_count(count)?),
        _ => return Err(ErrorReply::SYNTAX),
    };
    let members = take(w, args[0], count.unwrap_or(1), is_reversed)?;
    match members
        .first()
        .filter(|_| count.is_none() && reply.protocol == Protocol::Resp3)
    {
        // Without a count, the RESP3 reply is a single pair instead of an array of pairs.
        Some(only) => {
            reply.list(2);
            reply.bytes_of(&only.member);
            reply.float(only.score());
        }
        None => show(&members, true, reply),
    }
    Ok(())
}

variants! {
    &mut Writer<'_, '_> => Done;
    zpopmin = pop(false);
    zpopmax = pop(true);
    zremrangebyrank = remove_range(By::Rank);
    zremrangebyscore = remove_range(By::Score);
    zremrangebylex = remove_range(By::Member);
}

fn remove_range(w: &mut Writer<'_, '_>, args: Arguments<'_>, reply: &mut Reply, by: By) -> Done {
    let limits = Limits::parse(by, args[1], args[2], false)?;
    let ranks = ranks(w.read(), args[0])?;
    let members = ranks.at(limits.places(&ranks, false));
    remove(w, args[0], &members)?;
    reply.count(members.len());
    Ok(())
}

/// Pops up to `count` members and writes the reply of `ZMPOP`.
pub(super) fn take_some(
    w: &mut Writer<'_, '_>,
    name: &[u8],
    count: usize,
    is_reversed: bool,
    reply: &mut Reply,
) -> Done {
    let taken = take(w, name, count, is_reversed)?;
    reply.list(2);
    reply.bytes_of(name);
    reply.list(taken.len());
    for ranked in &taken {
        reply.list(2);
        reply.bytes_of(&ranked.member);
        reply.float(ranked.score());
    }
    Ok(())
}

pub(crate) fn zrandmember(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let (count, has_scores) = match args[1..] {
        [] => {
            let all = members(r, args[0])?;
            reply.maybe(all.nth(below(all.len())).map(|(member, _)| member));
            return Ok(());
        }
        [count] => (count, false),
        [count, option] if is(option, "WITHSCORES") => (count, true),
        _ => return Err(ErrorReply::SYNTAX),
    };
    let count = random_count(count, has_scores)?;
    let chosen = random(members(r, args[0])?, count)?.into_iter();
    let chosen = chosen.map(|(member, place)| Ok(Ranked::new(score_at(place)?, member)));
    show(
        &chosen.collect::<Result<Vec<_>, ErrorReply>>()?,
        has_scores,
        reply,
    );
    Ok(())
}

pub(crate) fn zscan(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let members = members(r, args[0])?;
    if members.is_empty() {
        return scan::end(args[1], reply);
    }
    let cursors = r.cursors;
    let scan = Scan::parse(cursors, &args[1..])?;
    let part = scan.part(
        cursors,
        members.iter_from(scan.from()),
        |(name, _)| *name,
        reply,
    );
    reply.list(part.len() * 2);
    for (name, place) in part {
        reply.bytes_of(name);
        // The score is a bulk string even in RESP3.
        reply.text(&crate::number::float_text(score_at(place)?));
    }
    Ok(())
}
