//! Parses a line into a [`Command`], or into an error that shows the correct usage.

use std::fmt;

pub use crate::usage::USAGE;
use crate::usage::usage_of;
use crate::words::{QuoteError, Word, first_word, split, whole_text};

/// A parsed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds an amount, which may be negative, to a counter: key, amount.
    Add(String, i64),
    /// Resets a counter.
    Reset(String),
    /// Inserts an element into a set: key, element.
    Insert(String, String),
    /// Removes an element from a set: key, element.
    Remove(String, String),
    /// Removes all elements from a set.
    Clear(String),
    /// Writes a last-write-wins register: key, value.
    Set(String, String),
    /// Writes a multi-value register, which keeps concurrent values: key, value.
    Assign(String, String),
    /// Writes a field of a last-write-wins map: key, field, value.
    Put(String, String, String),
    /// Removes a field from a last-write-wins map: key, field.
    Unput(String, String),
    /// Adds an amount to a counter in a map of counters: key, field, amount.
    Count(String, String, i64),
    /// Removes a counter from a map of counters: key, field.
    Uncount(String, String),
    /// Deletes a key.
    Delete(String),
    /// Sets a key's TTL in seconds. `None` removes the TTL.
    Expire(String, Option<u32>),
    /// Applies several write commands atomically.
    Together(Vec<Command>),
    /// Prints a key's remaining TTL.
    Deadline(String),
    /// Gives a TTL, in seconds, to the keys with a prefix that have none.
    ExpireAll(String, u32),
    /// Prints the full name of an ephemeral key that this node owns, `<prefix><node>/<suffix>`. The
    /// fields are the prefix and the suffix.
    Own(String, String),
    /// Prints the value at a key.
    Get(String),
    /// Subscribes to changes of a key.
    Watch(String),
    /// Unsubscribes from changes of a key.
    Unwatch(String),
    /// Lists the keys with a prefix.
    Keys(String),
    /// Prints the node's status.
    Status,
    /// Lists the cluster's members.
    Members,
    /// Leaves the cluster.
    Leave,
    /// Reloads the certificate.
    Renew,
    /// Removes a member from the cluster.
    RemoveMember(String),
    /// Waits for the initial catch-up to finish.
    Ready,
    /// Waits until a majority of nodes has this node's writes.
    Confirm,
    /// Waits until this node has every write that a majority has.
    Refresh,
    /// Waits until this node's state is on disk.
    Persist,
    /// Writes a full backup to a directory.
    Backup(String),
    /// Lists the commands.
    Help,
    /// Stops the node.
    Quit,
    /// Runs a line a given number of times, replacing `{i}` with 0, 1, 2, …
    Repeat(u64, String),
}

impl Command {
    /// Returns the key that this command writes, if it writes a single key. Only such commands are
    /// allowed in [`Command::Together`].
    pub fn writes(&self) -> Option<&str> {
        match self {
            Self::Add(key, _)
            | Self::Reset(key)
            | Self::Insert(key, _)
            | Self::Remove(key, _)
            | Self::Clear(key)
            | Self::Set(key, _)
            | Self::Assign(key, _)
            | Self::Put(key, ..)
            | Self::Unput(key, _)
            | Self::Count(key, ..)
            | Self::Uncount(key, _)
            | Self::Delete(key)
            | Self::Expire(key, _) => Some(key),
            Self::Together(..)
            | Self::Deadline(..)
            | Self::ExpireAll(..)
            | Self::Own(..)
            | Self::Get(..)
            | Self::Watch(..)
            | Self::Unwatch(..)
            | Self::Keys(..)
            | Self::Status
            | Self::Members
            | Self::Leave
            | Self::Renew
            | Self::RemoveMember(..)
            | Self::Ready
            | Self::Confirm
            | Self::Refresh
            | Self::Persist
            | Self::Backup(..)
            | Self::Help
            | Self::Quit
            | Self::Repeat(..) => None,
        }
    }
}

/// Parses iteration `i` of the `line` in a [`Command::Repeat`].
///
/// # Errors
///
/// Returns [`Unclear`] if the line is invalid, blank, a comment or another `repeat`.
pub fn repeated(line: &str, i: u64) -> Result<Command, Unclear> {
    let line = line.replace("{i}", &i.to_string());
    match parse(&line)? {
        Some(command) if !matches!(command, Command::Repeat(..)) => Ok(command),
        _ => Err(Unclear {
            problem: "repeat: expected one command, other than repeat".to_owned(),
            usage: usage_of("repeat"),
        }),
    }
}

/// Separates the commands of a `together` line.
const SEPARATOR: &str = " ; ";
/// The keyword that disables expiry, accepted in place of a number of seconds.
const NEVER: &str = "never";

/// The error for a line that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unclear {
    /// Describes the problem with the line.
    pub problem: String,
    /// An example of correct usage.
    pub usage: &'static str,
}

impl std::error::Error for Unclear {}

impl fmt::Display for Unclear {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; example: {}", self.problem, self.usage)
    }
}

/// Parses a line. Returns `None` for a blank line or a comment.
///
/// # Errors
///
/// Returns [`Unclear`] if the command is unknown or its arguments are invalid.
pub fn parse(line: &str) -> Result<Option<Command>, Unclear> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let mut words = Words {
        name,
        rest: rest.trim(),
        usage: usage_of(name),
    };
    let command = match name {
        "add" => Command::Add(words.key()?, words.number()?),
        "reset" => Command::Reset(words.key()?),
        "insert" => Command::Insert(words.key()?, words.text("element")?),
        "remove" => Command::Remove(words.key()?, words.text("element")?),
        "clear" => Command::Clear(words.key()?),
        "set" => Command::Set(words.key()?, words.text("value")?),
        "assign" => Command::Assign(words.key()?, words.text("value")?),
        "put" => Command::Put(words.key()?, words.word("field")?, words.text("value")?),
        "unput" => Command::Unput(words.key()?, words.word("field")?),
        "count" => Command::Count(words.key()?, words.word("field")?, words.number()?),
        "uncount" => Command::Uncount(words.key()?, words.word("field")?),
        "delete" => Command::Delete(words.key()?),
        "together" => Command::Together(words.lines()?),
        "expire" => Command::Expire(words.key()?, words.seconds()?),
        "deadline" => Command::Deadline(words.key()?),
        "expire-all" => match (words.prefix()?, words.seconds()?) {
            (prefix, Some(seconds)) => Command::ExpireAll(prefix, seconds),
            (_, None) => return Err(words.problem("expected a number of seconds")),
        },
        "own" => Command::Own(words.prefix()?, words.word("name")?),
        "get" => Command::Get(words.key()?),
        "watch" => Command::Watch(words.key()?),
        "unwatch" => Command::Unwatch(words.key()?),
        "keys" => Command::Keys(if words.rest.is_empty() {
            String::new()
        } else {
            words.prefix()?
        }),
        "status" => Command::Status,
        "members" => Command::Members,
        "leave" => Command::Leave,
        "renew" => Command::Renew,
        "remove-member" => Command::RemoveMember(words.word("node name")?),
        "ready" => Command::Ready,
        "confirm" => Command::Confirm,
        "refresh" => Command::Refresh,
        "persist" => Command::Persist,
        "backup" => Command::Backup(words.word("directory")?),
        "help" => Command::Help,
        "quit" => Command::Quit,
        "repeat" => {
            let times = words.word("repeat count")?;
            let times = times
                .parse()
                .map_err(|_| words.problem(&format!("{times:?} is not a valid repeat count")))?;
            Command::Repeat(times, words.all("command")?.to_owned())
        }
        _ => {
            let problem = format!("unknown command {name:?} (type `help` to list the commands)");
            return Err(Unclear {
                problem,
                usage: "insert cart-42 apple",
            });
        }
    };
    words.end()?;
    Ok(Some(command))
}

struct Words<'l> {
    name: &'l str,
    rest: &'l str,
    usage: &'static str,
}

impl<'l> Words<'l> {
    fn problem(&self, what: &str) -> Unclear {
        Unclear {
            problem: format!("{}: {what}", self.name),
            usage: self.usage,
        }
    }

    fn quotes(&self, error: &QuoteError) -> Unclear {
        self.problem(&error.to_string())
    }

    fn next(&mut self, what: &str) -> Result<Word, Unclear> {
        let first = first_word(self.rest).map_err(|error| self.quotes(&error))?;
        let (word, rest) = first.ok_or_else(|| self.problem(&format!("missing {what}")))?;
        self.rest = rest;
        Ok(word)
    }

    fn word(&mut self, what: &str) -> Result<String, Unclear> {
        Ok(self.next(what)?.text)
    }

    /// Parses a key prefix. A trailing `*` is optional, and is stripped unless the prefix is
    /// quoted.
    fn prefix(&mut self) -> Result<String, Unclear> {
        let Word { text, is_quoted } = self.next("prefix")?;
        let prefix = text.strip_suffix('*').unwrap_or(&text);
        if is_quoted {
            return Ok(text);
        }
        if prefix.contains('*') {
            return Err(self.problem(&format!(
                "* is only allowed at the end of a prefix; to match a literal *, use quotes: \
                 \"{text}\""
            )));
        }
        Ok(prefix.to_owned())
    }

    fn key(&mut self) -> Result<String, Unclear> {
        self.word("key")
    }

    fn number(&mut self) -> Result<i64, Unclear> {
        let word = self.word("number")?;
        word.parse()
            .map_err(|_| self.problem(&format!("{word:?} is not a 64-bit integer")))
    }

    fn seconds(&mut self) -> Result<Option<u32>, Unclear> {
        let word = self.word("number of seconds")?;
        if word == NEVER {
            return Ok(None);
        }
        word.parse().map(Some).map_err(|_| {
            self.problem(&format!(
                "expected a number of seconds (at most {}) or {NEVER:?}, found {word:?}",
                u32::MAX
            ))
        })
    }

    /// Parses the rest of the line as two or more write commands.
    fn lines(&mut self) -> Result<Vec<Command>, Unclear> {
        let text = self.all("write commands")?;
        let mut commands = Vec::new();
        for line in split(text, SEPARATOR) {
            if line.split_whitespace().next() == Some(self.name) {
                return Err(self.problem("cannot be nested"));
            }
            let Some(command) = parse(line)? else {
                return Err(self.problem(&format!("missing command next to {SEPARATOR:?}")));
            };
            if command.writes().is_none() {
                return Err(self.problem(&format!("{:?} is not a write command", line.trim())));
            }
            commands.push(command);
        }
        if commands.len() < 2 {
            let what = format!("expected at least two commands, separated by {SEPARATOR:?}");
            return Err(self.problem(&what));
        }
        Ok(commands)
    }

    /// Takes the rest of the line verbatim.
    fn all(&mut self, what: &str) -> Result<&'l str, Unclear> {
        if self.rest.is_empty() {
            return Err(self.problem(&format!("missing {what}")));
        }
        Ok(std::mem::take(&mut self.rest))
    }

    /// Takes the rest of the line, and unquotes it if it is quoted as a whole.
    fn text(&mut self, what: &str) -> Result<String, Unclear> {
        let all = self.all(what)?;
        let text = whole_text(all).map_err(|error| self.quotes(&error))?;
        Ok(text.into_owned())
    }

    fn end(self) -> Result<(), Unclear> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(self.problem(&format!("unexpected argument {:?}", self.rest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usage_example_parses() {
        for (name, usage, _) in USAGE {
            assert!(matches!(parse(usage), Ok(Some(_))), "{usage}");
            assert!(usage.starts_with(name));
        }
    }

    #[test]
    fn errors_show_an_example() {
        let error = |line: &str| parse(line).unwrap_err().to_string();
        assert_eq!(
            error("add hits"),
            "add: missing number; example: add hits 3"
        );
        assert_eq!(
            error("add hits three"),
            "add: \"three\" is not a 64-bit integer; example: add hits 3"
        );
        assert_eq!(
            error("reset hits now"),
            "reset: unexpected argument \"now\"; example: reset hits"
        );
        assert!(error("insret cart x").contains("unknown command \"insret\""));
        assert!(error("expire cart soon").contains("(at most 4294967295) or \"never\""));
        assert!(error("expire cart -1").contains("expire cart-42 60"));
        assert!(error("expire-all cart-").contains("missing number of seconds"));
        assert!(error("own session/").contains("missing name"));
        assert!(error("together").contains("missing write commands"));
        assert!(
            error("together add hits 1").contains("at least two commands, separated by \" ; \"")
        );
        assert!(
            error("together add hits 1 ; get hits").contains("\"get hits\" is not a write command")
        );
        assert!(error("together add hits 1 ; ; add hits 2").contains("unknown command"));
        assert!(error(&"together ".repeat(100_000)).contains("cannot be nested"));
        assert!(error("together add hits 1 ; # none").contains("missing command"));
        assert_eq!(
            error("together add hits 1; add hits 2"),
            "add: \"1;\" is not a 64-bit integer; example: add hits 3"
        );
        assert!(error("set \"my motd hello").contains("missing closing quote"));
        assert!(error("keys ca*t").contains("only allowed at the end"));
        assert_eq!(parse("  # a comment"), Ok(None));
        let words = Command::Set("motd".into(), "hello  world".into());
        assert_eq!(parse("set motd hello  world"), Ok(Some(words)));
        let both = vec![
            Command::Set("motd".into(), "a;b".into()),
            Command::Expire("motd".into(), None),
        ];
        let both = Command::Together(both);
        assert_eq!(
            parse("together set motd a;b ;  expire motd never"),
            Ok(Some(both))
        );
    }

    #[test]
    fn quotes_and_prefixes_follow_one_rule() {
        let is = |line: &str| parse(line).unwrap().unwrap();
        let texts = |words: [&str; 2]| words.map(str::to_owned);
        let [key, text] = texts(["my motd", "hello"]);
        assert_eq!(
            is("set \"my motd\" hello"),
            Command::Set(key.clone(), text.clone())
        );
        assert_eq!(
            is("set 'my motd' \"hello\""),
            Command::Set(key.clone(), text)
        );
        assert_eq!(is("get \"my motd\""), Command::Get(key));
        let [key, text] = texts(["a", "5\" and \"6\""]);
        assert_eq!(is("set a 5\" and \"6\""), Command::Set(key, text));
        let both = is("together set a \"x ; y\" ; add b 1");
        let [key, text] = texts(["a", "x ; y"]);
        assert_eq!(
            both,
            Command::Together(vec![Command::Set(key, text), Command::Add("b".into(), 1)])
        );
        for (line, prefix) in [
            ("keys", ""),
            ("keys *", ""),
            ("keys cart-", "cart-"),
            ("keys cart-*", "cart-"),
            ("keys \"cart-*\"", "cart-*"),
            ("keys 'a b'", "a b"),
        ] {
            assert_eq!(is(line), Command::Keys(prefix.to_owned()), "{line}");
        }
        let all = Command::ExpireAll("cart-".into(), 60);
        assert_eq!(is("expire-all cart-* 60"), all);
        assert_eq!(is("own session/* web"), is("own session/ web"));
    }
}
