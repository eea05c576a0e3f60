//! Parsing and evaluation of sorted set ranges: by rank, by score and lexicographic.

use std::ops::Range;

use dd_redis_protocol::ErrorReply;

use crate::arguments::{Arguments, index_range, is, to_float, to_integer, value_of};
use crate::keyspace::ranks::{Limit, Ranked, Ranks};
use crate::memory::{Memory, NoRoom};

type CommandResult = Result<(), ErrorReply>;

/// Parses a score bound. A leading `(` makes it exclusive.
fn score_limit(arg: &[u8]) -> Result<Limit<f64>, ErrorReply> {
    let not_float = || ErrorReply::new("ERR min or max is not a float");
    let number = |arg| to_float(arg).map_err(|_| not_float());
    match arg {
        [b'(', arg @ ..] => number(arg).map(Limit::Excluded),
        arg => number(arg).map(Limit::Included),
    }
}

/// Parses a lexicographic bound: `[member` is inclusive, `(member` is exclusive, and `-` and `+`
/// are unbounded.
fn member_limit(arg: &[u8]) -> Result<Limit<&[u8]>, ErrorReply> {
    match arg {
        b"-" => Ok(Limit::First),
        b"+" => Ok(Limit::Last),
        [b'[', member @ ..] => Ok(Limit::Included(member)),
        [b'(', member @ ..] => Ok(Limit::Excluded(member)),
        _ => Err(ErrorReply::new(
            "ERR min or max not valid string range item",
        )),
    }
}

/// The criterion by which a range selects members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Member,
}

/// The bounds of a range. Score and member bounds are stored as `(min, max)`, and ranks in argument
/// order.
pub(super) enum Bounds<'a> {
    Ranks(i64, i64),
    Scores(Limit<f64>, Limit<f64>),
    Members(Limit<&'a [u8]>, Limit<&'a [u8]>),
}

impl<'a> Bounds<'a> {
    pub(super) fn parse(
        by: By,
        first: &'a [u8],
        last: &'a [u8],
        is_reversed: bool,
    ) -> Result<Self, ErrorReply> {
        let (min, max) = if is_reversed {
            (last, first)
        } else {
            (first, last)
        };
        Ok(match by {
            By::Rank => Self::Ranks(to_integer(first)?, to_integer(last)?),
            By::Score => Self::Scores(score_limit(min)?, score_limit(max)?),
            By::Member => Self::Members(member_limit(min)?, member_limit(max)?),
        })
    }

    /// Returns the selected ranks, counted from the lowest member.
    pub(super) fn rank_range(&self, ranks: &Ranks, is_reversed: bool) -> Range<usize> {
        match *self {
            Self::Ranks(first, last) => {
                let len = ranks.len();
                let range = index_range(first, last, len).unwrap_or(0..0);
                if is_reversed {
                    len - range.end..len - range.start
                } else {
                    range
                }
            }
            Self::Scores(min, max) => ranks.by_score(min, max),
            Self::Members(min, max) => ranks.by_member(min, max),
        }
    }
}

/// The output options of a range query.
#[derive(Clone, Copy, Default)]
pub(super) struct RangeOptions {
    pub(super) is_reversed: bool,
    pub(super) has_scores: bool,
    /// `LIMIT offset count`. A negative count means no limit.
    pub(super) limit: Option<(i64, i64)>,
}

impl RangeOptions {
    pub(super) fn parse<'a>(
        &mut self,
        option: &[u8],
        rest: &mut impl Iterator<Item = &'a &'a [u8]>,
    ) -> CommandResult {
        if is(option, "WITHSCORES") {
            self.has_scores = true;
        } else if is(option, "LIMIT") {
            let (offset, count) = (value_of(rest)?, value_of(rest)?);
            self.limit = Some((to_integer(offset)?, to_integer(count)?));
        } else {
            return Err(ErrorReply::SYNTAX);
        }
        Ok(())
    }

    pub(super) fn members(
        self,
        memory: &Memory,
        ranks: &Ranks,
        selected: Range<usize>,
    ) -> Result<Vec<Ranked>, NoRoom> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let offset = usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(selected.len());
        let count = usize::try_from(count)
            .unwrap_or(usize::MAX)
            .min(selected.len() - offset);
        memory.reserve(count * size_of::<Ranked>())?;
        if !self.is_reversed {
            let start = selected.start + offset;
            return Ok(ranks.at(start..start + count));
        }
        let end = selected.end - offset;
        let mut members = ranks.at(end - count..end);
        members.reverse();
        Ok(members)
    }
}

/// Parses the options that follow the bounds in `ZRANGE` and `ZRANGESTORE`.
pub(super) fn range_options(args: Arguments<'_>) -> Result<(By, RangeOptions), ErrorReply> {
    let (mut by, mut options) = (None, RangeOptions::default());
    let mut rest = args.iter();
    while let Some(option) = rest.next() {
        if is(option, "BYSCORE") && by.is_none() {
            by = Some(By::Score);
        } else if is(option, "BYLEX") && by.is_none() {
            by = Some(By::Member);
        } else if is(option, "REV") && !options.is_reversed {
            options.is_reversed = true;
        } else {
            options.parse(option, &mut rest)?;
        }
    }
    let by = by.unwrap_or(By::Rank);
    if options.limit.is_some() && by == By::Rank {
        return Err(ErrorReply::new(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if options.has_scores && by == By::Member {
        return Err(ErrorReply::new(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    Ok((by, options))
}
