//! Classifies the lines of password, token and cluster secret files, which have one secret per line.
//!
//! Such files often contain lines that nobody meant as a secret and that are easy to guess: a
//! comment, a stray control character, or the last few characters of base64 output that was
//! wrapped. We ignore these lines and report them as a problem. A line of prose may be a real
//! passphrase, so we accept it, but report every file that has two secrets. We also report what was
//! probably pasted along with a secret, such as quotes, but keep it, because clients may already
//! send it. Messages give line numbers, and never quote the file.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::text::{is_invisible, is_quoted, read_text, trim_invisible};

/// Maximum size of a cluster secret file in bytes, in case the path names a device.
pub const MAX_SECRET_FILE: usize = 64 * 1024;
/// The columns at which `openssl` and `base64` wrap their output.
const WRAP_COLUMNS: [usize; 2] = [64, 76];
/// Minimum length at which a line that follows a full line of base64 counts as a separate secret,
/// and not as wrapped output. A line this long is hard to guess either way.
const MIN_UNPADDED_SECRET: usize = 16;
/// Like `MIN_UNPADDED_SECRET`, for a line that ends with base64 padding (`=`). The minimum is
/// higher because such a line is less likely to be a chosen password.
const MIN_PADDED_SECRET: usize = 32;
/// The usual end markers of a shell's here-document.
const END_MARKERS: [&[u8]; 4] = [b"EOF", b"EOT", b"EOL", b"END"];
const GENERATE: &str = "generate one with `openssl rand -hex 32`";

/// The classes of lines, ordered from most to least likely to be meant as a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Any line that looks like none of the others.
    Secret,
    /// A single word that starts with `#`: a generated password, or one that was commented out.
    HashWord,
    /// A line of only control or invisible characters, such as the Ctrl-Z that `copy` appends.
    Invisible,
    /// Any other line that starts with `#`.
    Comment,
    /// The last line of wrapped base64 output. It always follows a `Secret` line.
    WrappedTail,
}

/// The treatment of the whitespace that is left around a [`Line`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spaces {
    /// The whitespace is part of the secret.
    Kept,
    /// The caller removes it.
    Trimmed,
}

/// A line that is not blank, without trailing whitespace.
#[expect(missing_debug_implementations, reason = "it holds a secret")]
pub struct Line<'t> {
    /// The line number, starting at 1.
    pub number: usize,
    /// The contents.
    pub text: &'t [u8],
    /// The class of the line.
    pub kind: Kind,
}

impl Line<'_> {
    /// Returns true if a person seems to have written this line, rather than a generator.
    pub fn is_prose(&self) -> bool {
        let text = self.text.trim_ascii();
        let words = text.split(|byte| b"-_.,:;/!<>*=".contains(byte));
        let mut words = words.filter(|word| !word.is_empty());
        // Random base64 also has separators, but hardly ever words in a single case between them.
        let is_word = |word: &[u8]| {
            word[0].is_ascii_alphabetic() && word[1..].iter().all(u8::is_ascii_lowercase)
                || word.iter().all(u8::is_ascii_uppercase)
        };
        !text.is_ascii()
            || END_MARKERS.contains(&text)
            || text.iter().any(u8::is_ascii_whitespace)
            || words.clone().count() != 1 && words.all(is_word)
    }

    /// Describes the part of this secret that was probably pasted by mistake, if there is one.
    fn pasting_mistake(&self, spaces: Spaces) -> Option<&'static str> {
        let text = String::from_utf8_lossy(self.text);
        let trimmed = text.trim();
        let text = match spaces {
            Spaces::Kept => &*text,
            Spaces::Trimmed => trimmed,
        };
        let is_directive = |(word, _): (&str, &str)| word.eq_ignore_ascii_case("requirepass");
        let is_variable = |(name, _): (&str, &str)| {
            name.contains('_')
                && ["PASS", "AUTH", "TOKEN", "SECRET"]
                    .iter()
                    .any(|it| name.contains(it))
                || name == "PASSWORD"
        };
        let is_echo_option = |(word, _): (&str, &str)| ["-n", "-e", "-en", "-ne"].contains(&word);
        Some(if text.matches('\0').count() * 3 > text.len() {
            "looks like UTF-16 without a byte-order mark, whose zero bytes count as part of the \
             secret"
        } else if END_MARKERS.contains(&trimmed.as_bytes()) {
            "looks like the end of a here-document, but is accepted as a secret"
        } else if trimmed.split_once([' ', '\t']).is_some_and(is_directive) {
            "starts with requirepass, which counts as part of the secret"
        } else if trimmed.split_once('=').is_some_and(is_variable) {
            "starts with the name of a variable, which counts as part of the secret"
        } else if is_quoted(trimmed) {
            "is in quotes, which count as part of the secret"
        } else if trimmed.split_once(' ').is_some_and(is_echo_option) {
            "starts with an option of echo, which counts as part of the secret"
        } else if trimmed.ends_with("\\n") {
            "ends with a backslash and an n, which count as part of the secret"
        } else if trimmed.contains(" #") || trimmed.contains("\t#") {
            "ends with a comment, which counts as part of the secret"
        } else if text.contains(is_invisible) {
            "has a no-break space, a control character or an invisible one, which counts as part of \
             the secret"
        } else if text.starts_with(char::is_whitespace) {
            "starts with whitespace, which counts as part of the secret"
        } else {
            return None;
        })
    }

    /// Returns what the operator should know about this line, which the caller uses or ignores.
    pub fn remark(&self, is_used: bool, spaces: Spaces) -> Option<String> {
        let remark = match (self.kind, is_used) {
            (Kind::Secret, _) | (Kind::HashWord, true) => self.pasting_mistake(spaces)?,
            (Kind::Invisible, true) => {
                "only has control or invisible characters, but is in use for lack of another line"
            }
            (Kind::Invisible, false) => {
                "is ignored because it only has control or invisible characters"
            }
            (Kind::Comment, true) => "looks like a comment, but is in use for lack of another line",
            (Kind::Comment | Kind::HashWord, false) => "is ignored because it starts with #",
            (Kind::WrappedTail, _) => "is ignored because it looks like the end of a wrapped line",
        };
        Some(format!("line {} {remark}", self.number))
    }
}

/// A file with the cluster's shared secrets. A line that starts with `#` is never a secret.
#[expect(missing_debug_implementations, reason = "it holds a secret")]
pub struct ClusterSecretFile(String);

impl ClusterSecretFile {
    /// Reads the file at `path`, which messages call `name`.
    ///
    /// # Errors
    ///
    /// Returns a message if the file can't be read, is not text, or has no secret.
    pub fn read(path: &Path, name: &impl Display) -> Result<Self, String> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| {
                file.take(MAX_SECRET_FILE as u64 + 1)
                    .read_to_end(&mut bytes)
            })
            .map_err(|error| format!("{name} can't be read: {error}"))?;
        if bytes.len() > MAX_SECRET_FILE {
            return Err(format!("{name} is too large to be a secret: {GENERATE}"));
        }
        // Discard the error, which quotes the file.
        let file = read_text(&bytes[..]).map(Self).map_err(|_| {
            format!(
                "{name} is not text with LF or CRLF line endings: save it as UTF-8, or {GENERATE}"
            )
        })?;
        if file.secrets().is_empty() {
            return Err(format!(
                "{name} has no secret (lines that start with # are ignored): {GENERATE}"
            ));
        }
        Ok(file)
    }

    /// Returns the lines that are not blank.
    pub fn lines(&self) -> Vec<Line<'_>> {
        classify(self.0.as_bytes())
    }

    /// Returns the kind of the lines that are the secrets.
    pub fn used(&self) -> Kind {
        let has = |kind| self.lines().iter().any(|line| line.kind == kind);
        match has(Kind::Invisible) && !has(Kind::Secret) {
            true => Kind::Invisible,
            false => Kind::Secret,
        }
    }

    /// Returns the secrets, without the whitespace around them.
    pub fn secrets(&self) -> Vec<String> {
        let used = self.used();
        let secrets = self.lines().into_iter().filter(|line| line.kind == used);
        secrets
            .map(|line| String::from_utf8_lossy(line.text).trim().to_owned())
            .collect()
    }
}

/// Returns the lines of `text` that are not blank.
pub fn classify(text: &[u8]) -> Vec<Line<'_>> {
    let mut lines = Vec::new();
    let mut previous: &[u8] = &[];
    for (index, text) in text.split(|byte| *byte == b'\n').enumerate() {
        let text = text.trim_ascii_end();
        let kind = match text.trim_ascii_start() {
            [b'#', rest @ ..] if rest.iter().any(u8::is_ascii_whitespace) => Kind::Comment,
            [b'#', rest @ ..] if rest.iter().all(|byte| *byte == b'#') => Kind::Comment,
            [b'#', ..] => Kind::HashWord,
            _ if shows_nothing(text) => Kind::Invisible,
            _ if is_wrapped_tail(previous, text) => Kind::WrappedTail,
            _ => Kind::Secret,
        };
        if !text.is_empty() {
            let number = index + 1;
            lines.push(Line { number, text, kind });
        }
        previous = text;
    }
    lines
}

/// Returns true if `line` only has whitespace and invisible characters, in UTF-8 or Latin-1.
fn shows_nothing(line: &[u8]) -> bool {
    const LATIN_1_NO_BREAK_SPACE: u8 = 0xa0;
    line.utf8_chunks().all(|chunk| {
        trim_invisible(chunk.valid()).is_empty()
            && chunk
                .invalid()
                .iter()
                .all(|it| *it == LATIN_1_NO_BREAK_SPACE)
    })
}

/// Returns true if `line` looks like the short remainder of the base64 text in `previous`.
fn is_wrapped_tail(previous: &[u8], line: &[u8]) -> bool {
    let is_base64 = |text: &[u8]| {
        text.iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte))
    };
    // Exclude hex lines: `openssl rand -hex 32` also prints 64 characters, but never wraps.
    let is_full = WRAP_COLUMNS.contains(&previous.len())
        && is_base64(previous)
        && !previous.iter().all(u8::is_ascii_hexdigit);
    let (digits, limit) = match line {
        [digits @ .., b'=', b'='] | [digits @ .., b'='] => (digits, MIN_PADDED_SECRET),
        digits => (digits, MIN_UNPADDED_SECRET),
    };
    is_full && is_base64(digits) && line.len().is_multiple_of(4) && line.len() < limit
}
