//! Option parsing and pagination shared by `SCAN`, `SSCAN`, `HSCAN` and `ZSCAN`.
//!
//! A scan visits names in order. If a writer adds time-ordered names faster than that, the scan would
//! follow it for ever, although Redis promises an end unless the collection keeps growing. So once a
//! scan has visited twice the collection's size, each page is twice as large as the last.

use std::ops::Bound;

use crdt_core::kernel::{ChildrenRef, NodeRef};
use dd_redis_protocol::{ErrorReply, Reply};

use crate::arguments::{Arguments, is, to_integer, value_of};
use crate::glob;
use crate::keyspace::cursors::{Cursors, Progress, number};

/// Number of elements to examine per call if the client gives no `COUNT`.
const DEFAULT_COUNT: usize = 10;
/// Maximum number of elements to examine per call, regardless of `COUNT`.
const MAX_COUNT: usize = 100_000;
/// The options that leave out the values, each with the command that accepts it.
const NAMES_ONLY: [(&str, &str); 2] = [("NOVALUES", "HSCAN"), ("NOSCORES", "ZSCAN")];

/// Replies with a finished, empty scan. Validates the cursor but not the options.
pub(super) fn end(cursor: &[u8], reply: &mut Reply) -> Result<(), ErrorReply> {
    number(cursor)?;
    reply.array(2);
    reply.bulk_str("0");
    reply.array(0);
    Ok(())
}

/// The position and options of one scan call.
pub(super) struct Scan<'a> {
    pub(super) after: Option<Vec<u8>>,
    progress: Progress,
    pattern: Option<&'a [u8]>,
    pub(super) count: usize,
    pub(super) kind: Option<&'a [u8]>,
    /// Whether each field or member is followed by its value or score.
    pub(super) has_values: bool,
}

impl<'a> Scan<'a> {
    /// Parses a cursor and the options that follow it, for the command named `command`.
    pub(super) fn parse(
        cursors: &Cursors,
        args: Arguments<'a>,
        command: &str,
    ) -> Result<Self, ErrorReply> {
        let mut scan = Self {
            after: None,
            progress: Progress::default(),
            pattern: None,
            count: DEFAULT_COUNT,
            kind: None,
            has_values: true,
        };
        number(args[0])?;
        let mut rest = args[1..].iter();
        while let Some(option) = rest.next() {
            if let Some((name, only_in)) = NAMES_ONLY.iter().find(|(name, _)| is(option, name)) {
                if command != *only_in {
                    let text = format!("ERR {name} option can only be used in {only_in}");
                    return Err(ErrorReply::new(text));
                }
                scan.has_values = false;
                continue;
            }
            let value = value_of(&mut rest)?;
            if is(option, "MATCH") {
                scan.pattern = Some(value);
            } else if is(option, "COUNT") {
                let count = usize::try_from(to_integer(value)?).unwrap_or(0);
                scan.count = count.min(MAX_COUNT);
                if scan.count == 0 {
                    return Err(ErrorReply::SYNTAX);
                }
            } else if is(option, "TYPE") && command == "SCAN" {
                scan.kind = Some(value);
            } else {
                return Err(ErrorReply::SYNTAX);
            }
        }
        if let Some((after, progress)) = cursors.resume_after(args[0])? {
            scan.after = Some(after);
            scan.progress = progress;
            scan.count = scan.count.max(progress.min_count);
        }
        Ok(scan)
    }

    /// Writes a cursor that resumes after `next`, or ends the scan. The caller must then write the
    /// page as an array. It has `visited` that many elements of a collection of `size`.
    pub(super) fn begin_reply(
        &self,
        cursors: &Cursors,
        next: Option<&[u8]>,
        visited: usize,
        size: impl FnOnce() -> usize,
        reply: &mut Reply,
    ) {
        let cursor = next.map_or(0, |name| cursors.after(name, self.advance(visited, size)));
        reply.array(2);
        reply.bulk_str(&cursor.to_string());
    }

    fn advance(&self, visited: usize, size: impl FnOnce() -> usize) -> Progress {
        let mut progress = self.progress;
        progress.visited = progress.visited.saturating_add(visited);
        progress.min_count = 0;
        if self.after.is_none() {
            progress.initial_size = size();
        } else if progress.visited / 2 > progress.initial_size && progress.visited / 2 > size() {
            progress.min_count = MAX_COUNT.min(2 * self.count);
        }
        progress
    }

    /// Returns the bound at which the scan resumes.
    pub(super) fn from(&self) -> Bound<&[u8]> {
        self.after
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded)
    }

    /// Takes the next page from the `elements` of a collection, and writes the next cursor. The
    /// caller must then write the page as an array.
    ///
    /// If the collection [`is_compact`](super::compact), the first page has all of it, regardless
    /// of `COUNT`. Redis does the same, and programs that ignore the cursor rely on it.
    pub(super) fn page<'v>(
        &self,
        cursors: &Cursors,
        elements: ChildrenRef<'v>,
        is_compact: impl FnOnce(ChildrenRef<'v>) -> bool,
        reply: &mut Reply,
    ) -> Vec<(&'v [u8], NodeRef<'v>)> {
        let is_whole = self.after.is_none() && is_compact(elements);
        let count = if is_whole { elements.len() } else { self.count };
        let mut rest = elements.iter_from(self.from());
        let mut page: Vec<_> = rest.by_ref().take(count).collect();
        let last = page.last().filter(|_| rest.next().is_some());
        let next = last.map(|(name, _)| *name);
        self.begin_reply(cursors, next, page.len(), || elements.len(), reply);
        page.retain(|(name, _)| self.matches(name));
        page
    }

    /// Returns whether `name` satisfies the `MATCH` option.
    pub(super) fn matches(&self, name: &[u8]) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, name))
    }
}
