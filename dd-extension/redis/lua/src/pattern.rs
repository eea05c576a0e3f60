//! Lua 5.1 pattern matching with time and recursion limits.
//!
//! The C implementation has neither: a short pattern can run for years, and a long one can overflow
//! the stack.

use std::ops::Range;

/// Maximum number of captures in a pattern.
const MAX_CAPTURES: usize = 32;
/// Maximum recursion depth when backtracking.
const MAX_DEPTH: usize = 200;
/// Number of matching steps between time limit checks.
const CHECK_INTERVAL: usize = 1 << 14;

/// An error during matching.
#[derive(Debug)]
pub(crate) enum MatchError {
    Pattern(&'static str),
    /// The script was aborted.
    Aborted(mlua::Error),
}

type MatchResult<T> = Result<T, MatchError>;

/// The part of the text matched by a parenthesised group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    Part(Range<usize>),
    /// A position capture, written `()`.
    Position(usize),
    Open(usize),
}

/// The state of matching one pattern against one string.
pub(crate) struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    pub(crate) captures: Vec<Capture>,
    depth: usize,
    steps: usize,
    check_limits: &'a dyn Fn() -> mlua::Result<()>,
}

impl<'a> Search<'a> {
    /// Creates a matcher. `check_limits` is called periodically, and aborts the search by returning
    /// an error.
    pub(crate) fn new(
        text: &'a [u8],
        pattern: &'a [u8],
        check_limits: &'a dyn Fn() -> mlua::Result<()>,
    ) -> Self {
        Self {
            text,
            pattern,
            captures: Vec::new(),
            depth: 0,
            steps: 0,
            check_limits,
        }
    }

    /// Matches the pattern at offset `at`, and returns the end offset of the match.
    pub(crate) fn match_at(&mut self, at: usize) -> MatchResult<Option<usize>> {
        self.captures.clear();
        self.depth = 0;
        self.match_from(at, 0)
    }

    /// Returns capture `n`. If the pattern has no captures, capture 0 is the `whole` match.
    pub(crate) fn capture(&self, n: usize, whole: Range<usize>) -> MatchResult<Capture> {
        match self.captures.get(n) {
            Some(Capture::Open(_)) => Err(MatchError::Pattern("unfinished capture")),
            Some(capture) => Ok(capture.clone()),
            None if n == 0 => Ok(Capture::Part(whole)),
            None => Err(MatchError::Pattern("invalid capture index")),
        }
    }

    /// Records `bytes` steps of work, and checks the time limit if it is due.
    fn step(&mut self, bytes: usize) -> MatchResult<()> {
        self.steps += bytes;
        if self.steps >= CHECK_INTERVAL {
            self.steps = 0;
            (self.check_limits)().map_err(MatchError::Aborted)?;
        }
        Ok(())
    }

    /// Matches the pattern from offset `from` against the text at `at`, as a new backtracking
    /// level.
    fn match_from(&mut self, at: usize, from: usize) -> MatchResult<Option<usize>> {
        if self.depth == MAX_DEPTH {
            return Err(MatchError::Pattern("pattern too complex"));
        }
        self.depth += 1;
        let end = self.follow(at, from);
        self.depth -= 1;
        end
    }

    fn follow(&mut self, mut at: usize, mut from: usize) -> MatchResult<Option<usize>> {
        loop {
            self.step(1)?;
            let next = self.pattern.get(from + 1).copied();
            match (self.pattern.get(from), next) {
                (None, _) => return Ok(Some(at)),
                (Some(b'('), Some(b')')) => {
                    return self.with_capture(Capture::Position(at), at, from + 2);
                }
                (Some(b'('), _) => return self.with_capture(Capture::Open(at), at, from + 1),
                (Some(b')'), _) => return self.close(at, from + 1),
                (Some(b'$'), None) => return Ok((at == self.text.len()).then_some(at)),
                (Some(b'%'), Some(b'b')) => match self.balanced(at, from + 2)? {
                    Some(end) => (at, from) = (end, from + 4),
                    None => return Ok(None),
                },
                (Some(b'%'), Some(b'f')) => {
                    from += 2;
                    if self.pattern.get(from) != Some(&b'[') {
                        return Err(MatchError::Pattern("missing '[' after '%f' in pattern"));
                    }
                    let end = self.end_of_item(from)?;
                    let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
                    let here = self.text.get(at).copied().unwrap_or(0);
                    if self.is_in_set(before, from, end) || !self.is_in_set(here, from, end) {
                        return Ok(None);
                    }
                    from = end;
                }
                (Some(b'%'), Some(digit @ b'0'..=b'9')) => {
                    let n = usize::from(digit).checked_sub(usize::from(b'1'));
                    let Some(Capture::Part(part)) = n.and_then(|n| self.captures.get(n)) else {
                        return Err(MatchError::Pattern("invalid capture index"));
                    };
                    let part = &self.text[part.clone()];
                    self.step(part.len())?;
                    if !self.text[at..].starts_with(part) {
                        return Ok(None);
                    }
                    (at, from) = (at + part.len(), from + 2);
                }
                _ => {
                    let end = self.end_of_item(from)?;
                    let is_match = self.is_item(at, from, end);
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if is_match && let Some(end) = self.match_from(at + 1, end + 1)? {
                                return Ok(Some(end));
                            }
                            from = end + 1;
                        }
                        Some(b'*') => return self.longest(at, from, end),
                        Some(b'+') if is_match => return self.longest(at + 1, from, end),
                        Some(b'-') => return self.shortest(at, from, end),
                        _ if !is_match => return Ok(None),
                        _ => (at, from) = (at + 1, end),
                    }
                }
            }
        }
    }

    fn with_capture(
        &mut self,
        capture: Capture,
        at: usize,
        from: usize,
    ) -> MatchResult<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(MatchError::Pattern("too many captures"));
        }
        let before = self.captures.len();
        self.captures.push(capture);
        let end = self.match_from(at, from)?;
        if end.is_none() {
            self.captures.truncate(before);
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, from: usize) -> MatchResult<Option<usize>> {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let Some(n) = self.captures.iter().rposition(is_open) else {
            return Err(MatchError::Pattern("invalid pattern capture"));
        };
        let previous = self.captures[n].clone();
        if let Capture::Open(start) = previous {
            self.captures[n] = Capture::Part(start..at);
        }
        let end = self.match_from(at, from)?;
        if end.is_none() {
            self.captures[n] = previous;
        }
        Ok(end)
    }

    fn longest(&mut self, at: usize, from: usize, end: usize) -> MatchResult<Option<usize>> {
        let mut last = at;
        while self.is_item(last, from, end) {
            self.step(end - from)?;
            last += 1;
        }
        for last in (at..=last).rev() {
            if let Some(found) = self.match_from(last, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, from: usize, end: usize) -> MatchResult<Option<usize>> {
        loop {
            if let Some(found) = self.match_from(at, end + 1)? {
                return Ok(Some(found));
            }
            self.step(end - from)?;
            if !self.is_item(at, from, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    /// Matches `%bxy`, and returns the end offset of the balanced text.
    fn balanced(&mut self, at: usize, from: usize) -> MatchResult<Option<usize>> {
        let (Some(open), Some(close)) = (self.pattern.get(from), self.pattern.get(from + 1)) else {
            return Err(MatchError::Pattern("unbalanced pattern"));
        };
        if self.text.get(at) != Some(open) {
            return Ok(None);
        }
        let (text, mut depth) = (self.text, 0);
        for (n, byte) in text[at..].iter().enumerate() {
            self.step(1)?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + n + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Returns the end offset of the single-byte pattern item that starts at `from`.
    fn end_of_item(&mut self, from: usize) -> MatchResult<usize> {
        match self.pattern[from] {
            b'%' if from + 1 == self.pattern.len() => {
                Err(MatchError::Pattern("malformed pattern (ends with '%')"))
            }
            b'%' => Ok(from + 2),
            b'[' => {
                let mut at = from + 1;
                at += usize::from(self.pattern.get(at) == Some(&b'^'));
                // The first byte of a set may be a literal `]`.
                loop {
                    at += match self.pattern.get(at) {
                        Some(b'%') => 2,
                        _ => 1,
                    };
                    match self.pattern.get(at) {
                        Some(b']') => return self.step(at - from).map(|()| at + 1),
                        Some(_) => {}
                        None => return Err(MatchError::Pattern("malformed pattern (missing ']')")),
                    }
                }
            }
            _ => Ok(from + 1),
        }
    }

    fn is_item(&self, at: usize, from: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(at) else {
            return false;
        };
        match self.pattern[from] {
            b'.' => true,
            b'%' => is_class(*byte, self.pattern[from + 1]),
            b'[' => self.is_in_set(*byte, from, end),
            literal => literal == *byte,
        }
    }

    /// Returns `true` if `byte` is in the bracketed set at `from..end` in the pattern.
    fn is_in_set(&self, byte: u8, from: usize, end: usize) -> bool {
        let set = &self.pattern[from + 1..end - 1];
        let (is_in, mut set) = match set {
            [b'^', rest @ ..] => (false, rest),
            set => (true, set),
        };
        loop {
            let (has, rest) = match set {
                [] => return !is_in,
                [b'%', class, rest @ ..] => (is_class(byte, *class), rest),
                [first, b'-', last, rest @ ..] => ((first..=last).contains(&&byte), rest),
                [literal, rest @ ..] => (*literal == byte, rest),
            };
            if has {
                return is_in;
            }
            set = rest;
        }
    }
}

fn is_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(text: &str, pattern: &str) -> MatchResult<Option<Range<usize>>> {
        let check_limits = || Ok(());
        let mut search = Search::new(text.as_bytes(), pattern.as_bytes(), &check_limits);
        for at in 0..=text.len() {
            if let Some(end) = search.match_at(at)? {
                return Ok(Some(at..end));
            }
        }
        Ok(None)
    }

    #[test]
    fn patterns_match_like_lua() {
        for (text, pattern, found) in [
            ("hello", "l+", Some(2..4)),
            ("hello", "l-o", Some(2..5)),
            ("a]b", "[]]", Some(1..2)),
            ("a-b", "[a%-]+", Some(0..2)),
            ("a-b", "[^%w]", Some(1..2)),
            ("f(a(b)c)d", "%b()", Some(1..8)),
            ("THE fox", "%f[%l]%a+", Some(4..7)),
            ("abab", "(ab)%1", Some(0..4)),
            ("ab", "a?b?c?$", Some(0..2)),
            ("x", "y", None),
        ] {
            assert_eq!(find(text, pattern).unwrap(), found, "{pattern}");
        }
    }

    #[test]
    fn captures_depth_and_time_are_limited() {
        let fails = |text: &str, pattern: &str| find(text, pattern).is_err();
        let brackets = "()".repeat(MAX_CAPTURES);
        assert!(!fails("", &brackets));
        assert!(fails("", &(brackets + "()")));
        let text = "a".repeat(1_000_000);
        let pattern = "a?".repeat(MAX_DEPTH - 1);
        assert!(!fails(&text, &pattern));
        assert!(fails(&text, &(pattern + "a?")));
        // This pattern would take years to match.
        let check_limits = || Err(mlua::Error::runtime("enough"));
        let pattern = ".-".repeat(50) + "b";
        let mut search = Search::new(text.as_bytes(), pattern.as_bytes(), &check_limits);
        assert!(matches!(search.match_at(0), Err(MatchError::Aborted(_))));
    }
}
