//! Reads the ACL file format of Redis, with the database rules of Valkey.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dd_gossip::Database;
use dd_options::text::{HAS_INVISIBLE, is_invisible, is_quoted, trim_invisible};

use crate::users::categories::{Categories, category_of_rule, is_known, names_argument};
use crate::users::permissions::{Access, CommandRule};
use crate::users::{PasswordHash, User, hash};

/// An error in loading a [users file](crate::RedisConfig::users_file). It never quotes the file,
/// which may hold passwords.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UsersError {
    /// The file can't be read.
    #[error("failed to read the users file {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A line is invalid, or has a rule that is not supported.
    #[error("{}, line {line}: {reason}", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The number of the line, starting at 1.
        line: usize,
        /// What is wrong with it.
        reason: String,
    },
    /// The file defines no user, so that nobody could log in.
    #[error("{} defines no user: add a line such as `user app on >PASSWORD ~* &* +@all`", .0.display())]
    Empty(PathBuf),
    /// Both the file and the server's passwords define the user `default`.
    #[error(
        "{} defines the user `default`, and so does the Redis password: remove one of them", .0.display()
    )]
    DefaultDefinedTwice(PathBuf),
}

/// Users by name.
pub(super) type ByName = BTreeMap<String, Arc<User>>;

/// The content of a valid file.
#[derive(Default)]
struct Parsed {
    users: ByName,
    /// The words that are probably mistakes: their line, their number in it, and the warning.
    doubts: Vec<(usize, usize, &'static str)>,
}

const UNKNOWN_COMMAND: &str = "ignoring a rule in the users file that allows an unknown command: remove it, or correct its \
     spelling";
const QUOTED_PASSWORD: &str =
    "a password in the users file is in quotes, which count as part of it: remove them";
const INVISIBLE_CHARACTER: &str = "a word in the users file has a no-break space, a control character or an invisible one, which \
     counts as part of it: type the line again";

pub(super) fn read(path: &Path) -> Result<ByName, UsersError> {
    let path = path.to_owned();
    let text = match std::fs::read(&path) {
        Ok(text) => decode(text),
        Err(source) => return Err(UsersError::Read { path, source }),
    };
    let parsed = match parse(&text) {
        Ok(parsed) if !parsed.users.is_empty() => Ok(parsed),
        // Redis only ends a line at LF, so a CR does that only in a file that it would refuse.
        _ => parse(&with_cr_as_line_ending(&text)),
    };
    match parsed {
        Ok(parsed) if parsed.users.is_empty() => Err(UsersError::Empty(path)),
        Ok(Parsed { users, doubts }) => {
            for (line, word, doubt) in doubts {
                // Don't quote the word, which may be part of a password.
                log!(target: "users", warn, path = %path.display(), line, word, "{doubt}");
            }
            Ok(users)
        }
        Err((line, reason)) => Err(UsersError::Line { path, line, reason }),
    }
}

/// Removes a byte order mark, and converts UTF-16 to UTF-8. A file starts with an ASCII character,
/// so a zero byte identifies UTF-16 without a mark.
fn decode(text: Vec<u8>) -> Vec<u8> {
    let (rest, unit): (_, fn([u8; 2]) -> u16) = match &text[..] {
        [0xef, 0xbb, 0xbf, rest @ ..] => return rest.to_vec(),
        [0xff, 0xfe, rest @ ..] | rest @ [1..=0x7f, 0, ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] | rest @ [0, 1..=0x7f, ..] => (rest, u16::from_be_bytes),
        _ => return text,
    };
    let units: Vec<_> = rest.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units).into_bytes()
}

/// Replaces each CR that ends a line by itself with LF.
fn with_cr_as_line_ending(text: &[u8]) -> Vec<u8> {
    let lines = text
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii_end);
    let parts = lines.flat_map(|line| line.split(|byte| *byte == b'\r'));
    Vec::from_iter(parts).join(&b'\n')
}

/// Returns the users in `text`, or the number of the first invalid line and what is wrong with it.
fn parse(text: &[u8]) -> Result<Parsed, (usize, String)> {
    let mut parsed = Parsed::default();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let line = line.trim_ascii();
        // Zeros stay, because they may have replaced rules in a crash.
        let text = str::from_utf8(line).ok().filter(|it| !it.contains('\0'));
        let visible = text.map_or(line, |it| trim_invisible(it).as_bytes());
        // A valid line stays as it is, because clients may send a password with its last character.
        let found = parse_line(line).or_else(|_| parse_line(visible));
        let found = found.map_err(|reason| match has_invisible(visible) {
            true => (number, format!("{reason}. {HAS_INVISIBLE}")),
            false => (number, reason),
        })?;
        let Some((user, doubts)) = found else {
            continue;
        };
        let doubts = doubts.into_iter().map(|(word, it)| (number, word, it));
        parsed.doubts.extend(doubts);
        let name = user.name.to_string();
        if parsed.users.insert(name, Arc::new(user)).is_some() {
            return Err((number, "an earlier line defines the same user".to_owned()));
        }
    }
    Ok(parsed)
}

/// The numbers of a line's words that are probably mistakes, each with its warning.
type Doubts = Vec<(usize, &'static str)>;

/// Returns the user that `line` defines, if any, or what is wrong with it.
fn parse_line(line: &[u8]) -> Result<Option<(User, Doubts)>, String> {
    if line.contains(&b'\t') && !line.starts_with(b"#") {
        return Err("use spaces: Redis reads a tab as part of a word".to_owned());
    }
    let words = line.split(|byte| *byte == b' ');
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let (name, rules) = match &words[..] {
        [] | [[b'#', ..], ..] => return Ok(None),
        [b"user", name, rules @ ..] => (name, rules),
        _ => return Err("expected `user NAME RULE…`".to_owned()),
    };
    let name = str::from_utf8(name).ok();
    let name = name.filter(|name| !name.contains(|it: char| it.is_control()));
    let mut user = User::named(name.ok_or("the name is not printable UTF-8")?);
    let invisible = (1..).zip(&words).filter(|(_, word)| has_invisible(word));
    let mut doubts: Doubts = invisible.map(|(at, _)| (at, INVISIBLE_CHARACTER)).collect();
    for (word, rule) in (3..).zip(rules) {
        if allows_unknown_command(rule) {
            doubts.push((word, UNKNOWN_COMMAND));
            continue;
        }
        apply(&mut user, rule).map_err(|reason| format!("word {word} {reason}"))?;
        if let [b'>', password @ ..] = rule
            && is_quoted(&String::from_utf8_lossy(password))
        {
            doubts.push((word, QUOTED_PASSWORD));
        }
    }
    Ok(Some((user, doubts)))
}

fn has_invisible(text: &[u8]) -> bool {
    String::from_utf8_lossy(text).contains(is_invisible)
}

/// Returns `true` if `rule` is `+name` for a command or subcommand that we have never heard of.
/// Unlike a misspelled `-name`, it can be discarded without giving the user too many rights.
fn allows_unknown_command(rule: &[u8]) -> bool {
    let rule = String::from_utf8_lossy(rule).to_ascii_lowercase();
    rule.strip_prefix('+')
        .is_some_and(|name| !name.starts_with('@') && !is_known(name) && !names_argument(name))
}

/// Applies one rule. An error completes a sentence about the rule.
fn apply(user: &mut User, rule: &[u8]) -> Result<(), &'static str> {
    let permissions = &mut user.permissions;
    match rule {
        b">" => return Err("is an empty password: use `nopass` for a user without one"),
        [b'>', password @ ..] => user.add_password(hash(password)),
        [b'#', digits @ ..] => user.add_password(parse_hash(digits)?),
        [b'<', password @ ..] => user.remove_password(hash(password))?,
        [b'!', digits @ ..] => user.remove_password(parse_hash(digits)?)?,
        [b'~', pattern @ ..] => permissions.add_keys(Access::ReadWrite, pattern),
        [b'%', rest @ ..] => {
            let end = rest.iter().position(|byte| *byte == b'~');
            let (letters, pattern) = rest.split_at(end.ok_or("lacks the `~` of a key pattern")?);
            let access = match &letters.to_ascii_uppercase()[..] {
                b"R" => Access::Read,
                b"W" => Access::Write,
                b"RW" | b"WR" => Access::ReadWrite,
                _ => return Err("must start with `%R~`, `%W~` or `%RW~`"),
            };
            permissions.add_keys(access, &pattern[1..]);
        }
        [b'&', pattern @ ..] => permissions.channels.push(pattern.to_vec()),
        [b'(', ..] => return Err("starts a selector, which is not supported: use another user"),
        _ => return apply_word(user, &String::from_utf8_lossy(rule).to_ascii_lowercase()),
    }
    Ok(())
}

/// Applies a rule whose case does not matter.
fn apply_word(user: &mut User, rule: &str) -> Result<(), &'static str> {
    let permissions = &mut user.permissions;
    match rule {
        "on" | "off" => user.is_enabled = rule == "on",
        "nopass" => user.passwords = None,
        "resetpass" => user.passwords = Some(Vec::new()),
        "allkeys" => return apply(user, b"~*"),
        "resetkeys" => permissions.keys.clear(),
        "allchannels" => return apply(user, b"&*"),
        "resetchannels" => permissions.channels.clear(),
        "alldbs" => permissions.databases = None,
        "resetdbs" => permissions.databases = Some(Vec::new()),
        "allcommands" | "+@all" | "nocommands" | "-@all" => {
            permissions.has_all_commands = matches!(rule, "allcommands" | "+@all");
            permissions.commands.clear();
        }
        "reset" => *user = User::named(&user.name),
        // There are no selectors, and every payload is validated.
        "clearselectors" | "sanitize-payload" | "skip-sanitize-payload" => {}
        _ => match rule.strip_prefix("db=") {
            Some(indexes) => permissions.databases = Some(parse_databases(indexes)?),
            None => permissions.commands.push(parse_command(rule)?),
        },
    }
    Ok(())
}

fn parse_command(rule: &str) -> Result<CommandRule, &'static str> {
    let name = rule.strip_prefix(['+', '-']);
    let name = name.ok_or("is not a rule. Passwords start with `>`, and can't contain spaces")?;
    let category = match name.strip_prefix('@') {
        Some(category) => category_of_rule(category).ok_or("names an unknown category")?,
        None if is_known(name) => Categories::default(),
        None if name.starts_with("select|") => return Err("is not supported: use `db=`"),
        None if names_argument(name) => return Err("limits an argument, which is not supported"),
        None => return Err("names an unknown command or subcommand"),
    };
    Ok(CommandRule {
        allows: rule.starts_with('+'),
        name: name.to_owned(),
        category,
    })
}

fn parse_databases(indexes: &str) -> Result<Vec<u8>, &'static str> {
    let parse = |index: &str| index.parse().ok().filter(|it| Database::new(*it).is_some());
    let indexes = indexes.split(',').map(parse).collect::<Option<_>>();
    indexes.ok_or("must list databases from 0 to 15, such as `db=0,1`")
}

fn parse_hash(digits: &[u8]) -> Result<PasswordHash, &'static str> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair[0])? * 16 + digit(*pair.get(1)?)?).ok();
    let bytes = digits.chunks(2).map(byte).collect::<Option<Vec<_>>>();
    let hash = bytes.and_then(|bytes| bytes.try_into().ok());
    hash.ok_or("must be a SHA-256 hash of 64 hexadecimal digits. Comments need their own line")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_may_have_any_common_encoding_and_line_ending() {
        let text = "# Users\r\n\r\n\tuser  app on >sécret ~* +@all \r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            let units = [0xfeff].into_iter().chain(text.encode_utf16());
            units.flat_map(unit).collect()
        };
        let with_mark = format!("\u{feff}{text}").into_bytes();
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        for bytes in [text.into(), with_mark, little, big] {
            let users = parse(&decode(bytes)).unwrap().users;
            assert!(users["app"].accepts(Some(&hash("sécret".as_bytes()))));
        }
    }

    #[test]
    fn only_grants_of_unknown_commands_are_discarded() {
        let known = "+arcount -stralgo -host: -xdelex -json.set +@json -@array +cluster|info +get";
        let text = format!("\nuser a >two +Hunter2 {known} +client|hunter2 +hunter2|x");
        let Parsed { users, doubts } = parse(text.as_bytes()).unwrap();
        assert_eq!(doubts, [4, 14, 15].map(|word| (2, word, UNKNOWN_COMMAND)));
        let permissions = &users["a"].permissions;
        assert_eq!(permissions.describe_commands(), format!("-@all {known}"));
        assert!(permissions.allows_command("get") && !permissions.allows_command("client|id"));
    }

    #[test]
    fn errors_name_the_line_and_never_quote_it() {
        for (line, cause) in [
            ("requirepass hunter2", "expected `user"),
            ("user b on hunter2", "word 4 is not a rule"),
            ("user b >two -hunter2", "word 4 names an unknown command"),
            ("user b +@hunter2", "unknown category"),
            ("user b -flushal", "unknown command"),
            ("user b -client|hunter2", "unknown command"),
            ("user b +select|1", "db="),
            ("user b +get|hunter2", "limits an argument"),
            ("user b +config|get|hunter2", "limits an argument"),
            ("user b (~hunter2 +get)", "selector"),
            ("user b #hunter2", "SHA-256"),
            ("user b %X~hunter2", "%R~"),
            ("user b >hunter2\t~*", "tab"),
            ("user b >", "empty password"),
            ("user b >one <hunter2", "does not have"),
            ("user b db=0,16", "0 to 15"),
            ("user a on", "same user"),
        ] {
            let text = format!("user a -debug -cluster|reset\n{line}");
            let (number, reason) = parse(text.as_bytes()).map(drop).unwrap_err();
            assert_eq!(number, 2, "{line}");
            assert!(
                reason.contains(cause) && !reason.contains("hunter2"),
                "{reason}"
            );
        }
    }
}
