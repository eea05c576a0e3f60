//! Reads password, token and cluster secret files, which contain one secret per line.
//!
//! Such files often contain lines that nobody meant as a secret and that are easy to guess: a
//! comment, or the last few characters of base64 output that was wrapped. We ignore these lines and
//! report them as a problem. A line of prose may be a real passphrase, so we accept it, but report
//! every file that has two secrets. We also report what was probably pasted along with a secret,
//! such as quotes, but keep it, because clients may already send it. Messages give line numbers, and
//! never quote the file.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use dd_lines::read_text;
use dd_status_page::MIN_TOKEN;
use dd_store::Store;
use dd_store::by_bytes::TwoSecrets;

use crate::error::Failure;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::secrets";
/// Maximum number of secrets per file: the current one and, during rotation, its replacement.
const MAX_SECRETS: usize = 2;
/// Maximum size of a cluster secret file in bytes, in case the path names a device.
const MAX_SECRET_FILE: usize = 64 * 1024;
/// Maximum number of lines that a warning lists.
const MAX_LISTED_LINES: usize = 3;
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

/// The passwords in a file, and any warning about lines that may not be meant as passwords.
pub(crate) type Passwords = (Vec<Vec<u8>>, Findings);

/// What the operator should know about a secret file.
pub(crate) struct Findings {
    path: PathBuf,
    /// The warning about lines that look like comments or wrapped base64.
    warning: Option<String>,
    two_secrets: Option<TwoSecrets>,
}

impl Findings {
    /// Builds and logs a warning about the `lines` that don't look like secrets. `used` is the kind
    /// of line that the caller accepted as secrets. All other lines are reported as ignored.
    fn new(path: &Path, lines: &[Line<'_>], used: Kind, spaces: Spaces) -> Self {
        let mut remarks: Vec<String> = (lines.iter())
            .filter_map(|line| line.remark(line.kind == used, spaces))
            .take(MAX_LISTED_LINES + 1)
            .collect();
        if let Some(last) = remarks.get_mut(MAX_LISTED_LINES) {
            "and so on".clone_into(last);
        }
        let warning =
            (!remarks.is_empty()).then(|| format!("in {}, {}", path.display(), remarks.join("; ")));
        if let Some(warning) = &warning {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        let mut secrets = lines.iter().filter(|line| line.kind == used);
        let two_secrets = (secrets.clone().count() == MAX_SECRETS).then(|| {
            let prose = secrets.find(|line| line.is_prose());
            let prose_line = prose.map(|line| line.number);
            TwoSecrets { prose_line }
        });
        if let Some(line) = two_secrets.and_then(|secrets| secrets.prose_line) {
            tracing::warn!(
                target: LOG_TARGET,
                file = %path.display(),
                line,
                "a line that looks like prose or a comment is accepted as a second secret"
            );
        }
        Self {
            path: path.to_owned(),
            warning,
            two_secrets,
        }
    }

    /// Reports the findings as problems in the status of `store`, replacing any earlier ones about
    /// this file.
    pub(crate) fn report(&self, store: &Store) {
        let store = store.by_bytes();
        store.set_secret_file_warning(&self.path, self.warning.clone());
        store.set_two_secrets(&self.path, self.two_secrets);
    }
}

/// What a line looks like, ordered from most to least likely to be meant as a secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Secret,
    /// A single word that starts with `#`: a generated password, or one that was commented out.
    HashWord,
    Comment,
    /// The last line of wrapped base64 output. It always follows a `Secret` line.
    WrappedTail,
}

/// What happens to the whitespace that is left around a [`Line`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spaces {
    Kept,
    Trimmed,
}

/// A line that is not blank, without trailing whitespace.
struct Line<'t> {
    /// The line number, starting at 1.
    number: usize,
    text: &'t [u8],
    kind: Kind,
}

impl Line<'_> {
    /// Returns true if a person seems to have written this line, rather than a generator.
    fn is_prose(&self) -> bool {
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
        let is_invisible = |c: char| {
            c.is_whitespace() && !c.is_ascii()
                || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
        };
        let quotes = ['"', '\'', '`', '“', '”', '‘', '’'];
        let is_directive = |(word, _): (&str, &str)| word.eq_ignore_ascii_case("requirepass");
        let is_variable = |(name, _): (&str, &str)| {
            name.contains('_')
                && ["PASS", "AUTH", "TOKEN", "SECRET"]
                    .iter()
                    .any(|it| name.contains(it))
                || name == "PASSWORD"
        };
        Some(if END_MARKERS.contains(&trimmed.as_bytes()) {
            "looks like the end of a here-document, but is accepted as a secret"
        } else if trimmed.split_once([' ', '\t']).is_some_and(is_directive) {
            "starts with requirepass, which counts as part of the secret"
        } else if trimmed.split_once('=').is_some_and(is_variable) {
            "starts with the name of a variable, which counts as part of the secret"
        } else if trimmed.starts_with(quotes) && trimmed.ends_with(quotes) {
            "is in quotes, which count as part of the secret"
        } else if text.contains(is_invisible) {
            "has a no-break space or an invisible character, which counts as part of the secret"
        } else if text.starts_with(char::is_whitespace) {
            "starts with whitespace, which counts as part of the secret"
        } else {
            return None;
        })
    }

    fn remark(&self, is_used: bool, spaces: Spaces) -> Option<String> {
        let remark = match (self.kind, is_used) {
            (Kind::Secret, _) | (Kind::HashWord, true) => self.pasting_mistake(spaces)?,
            (Kind::Comment, true) => "looks like a comment, but is in use for lack of another line",
            (Kind::Comment | Kind::HashWord, false) => "is ignored because it starts with #",
            (Kind::WrappedTail, _) => "is ignored because it looks like the end of a wrapped line",
        };
        Some(format!("line {} {remark}", self.number))
    }
}

/// Reads the passwords from `path`. They need not be valid UTF-8.
///
/// Lines that start with `#` are normally ignored as comments. A password may start with `#` too,
/// so if the file has no other lines, the ones that look most like passwords are used.
pub(crate) fn passwords(path: &Path) -> Result<Passwords, Failure> {
    read_secrets(path, Spaces::Kept)
}

/// Reads passwords or tokens. `spaces` says whether the caller is going to trim them.
fn read_secrets(path: &Path, spaces: Spaces) -> Result<Passwords, Failure> {
    let name = path.display();
    let bytes = std::fs::read(path).map_err(|error| format!("{name}: {error}"))?;
    let text = read_text(&bytes[..]).map_or(bytes, String::into_bytes);
    let lines = classify(&text);
    let Some(used) = lines.iter().map(|line| line.kind).min() else {
        return Err(format!("{name} has no password or token: write one on the first line").into());
    };
    let secrets = lines.iter().filter(|line| line.kind == used);
    let secrets: Vec<_> = secrets.map(|line| line.text.to_vec()).collect();
    if secrets.len() > MAX_SECRETS {
        return Err(format!(
            "{name} has {} lines: expected at most {MAX_SECRETS} passwords or tokens, one per line",
            secrets.len()
        )
        .into());
    }
    Ok((secrets, Findings::new(path, &lines, used, spaces)))
}

/// Reads the change feed tokens from `path`.
pub(crate) fn tokens(path: &Path) -> Result<(Vec<String>, Findings), Failure> {
    let text = |token: Vec<u8>| {
        let token = String::from_utf8(token).map_err(|_| {
            format!(
                "{} is not valid UTF-8: generate a new token",
                path.display()
            )
        })?;
        let token = token.trim().to_owned();
        if token.len() < MIN_TOKEN {
            let name = path.display();
            return Err(format!("{name}: a token must be at least {MIN_TOKEN} bytes long").into());
        }
        Ok(token)
    };
    let (tokens, findings) = read_secrets(path, Spaces::Trimmed)?;
    let tokens: Result<_, Failure> = tokens.into_iter().map(text).collect();
    Ok((tokens?, findings))
}

/// Reads the cluster's shared secrets from `path`. A line that starts with `#` is never a secret.
pub(crate) fn cluster_secrets(path: &Path) -> Result<(Vec<String>, Findings), Failure> {
    let name = path.display();
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(MAX_SECRET_FILE as u64 + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|error| format!("{name} can't be read: {error}"))?;
    if bytes.len() > MAX_SECRET_FILE {
        return Err(format!("{name} is too large to be a secret: {GENERATE}").into());
    }
    // Discard the error, which quotes the file.
    let text = read_text(&bytes[..]).map_err(|_| {
        format!("{name} is not text with LF or CRLF line endings: save it as UTF-8, or {GENERATE}")
    })?;
    let lines = classify(text.as_bytes());
    let secrets: Vec<String> = (lines.iter())
        .filter(|line| line.kind == Kind::Secret)
        .map(|line| String::from_utf8_lossy(line.text).trim().to_owned())
        .collect();
    if secrets.is_empty() {
        let why = format!("{name} has no secret (lines that start with # are ignored): {GENERATE}");
        return Err(why.into());
    }
    Ok((
        secrets,
        Findings::new(path, &lines, Kind::Secret, Spaces::Trimmed),
    ))
}

fn classify(text: &[u8]) -> Vec<Line<'_>> {
    let mut lines = Vec::new();
    let mut previous: &[u8] = &[];
    for (index, text) in text.split(|byte| *byte == b'\n').enumerate() {
        let text = text.trim_ascii_end();
        let kind = match text.trim_ascii_start() {
            [b'#', rest @ ..] if rest.iter().any(u8::is_ascii_whitespace) => Kind::Comment,
            [b'#', rest @ ..] if rest.iter().all(|byte| *byte == b'#') => Kind::Comment,
            [b'#', ..] => Kind::HashWord,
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

#[cfg(test)]
mod tests {
    use super::*;

    type Reader<T> = fn(&Path) -> Result<(Vec<T>, Findings), Failure>;

    /// Returns the secrets in a file with the contents `text`, and the warning or an empty string.
    fn read<T>(reader: Reader<T>, text: impl AsRef<[u8]>) -> Result<(Vec<T>, String), String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let (secrets, findings) = reader(file.path()).map_err(|error| error.to_string())?;
        Ok((secrets, findings.warning.unwrap_or_default()))
    }

    #[test]
    fn a_file_has_one_or_two_secrets() {
        for (text, secrets) in [
            (&b"one"[..], &[&b"one"[..]][..]),
            (b"\xef\xbb\xbfone\r\n", &[b"one"]),
            (b" one \n\n two\r\n", &[b" one", b" two"]),
            (b"caf\xe9\ntwo\n", &[b"caf\xe9", b"two"]),
        ] {
            assert_eq!(read(passwords, text).unwrap().0, secrets);
        }
        let error = read(passwords, "\n \n").unwrap_err();
        assert!(error.contains("has no password"), "{error}");
        let error = read(passwords, "one\ntwo\nthree").unwrap_err();
        assert!(error.contains("has 3 lines"), "{error}");

        let error = read(tokens, "0123456789abcdef\nshort\n").unwrap_err();
        assert!(error.contains("16 bytes"), "{error}");
        let both = read(tokens, "0123456789abcdef\nfedcba9876543210\n");
        assert_eq!(both.unwrap().0.len(), 2);
    }

    #[test]
    fn comments_and_wrapped_tails_are_not_passwords() {
        let (full, wider, hex) = ("Qk".repeat(32), "Qk".repeat(38), "a1".repeat(32));
        let padded = "Q".repeat(43) + "=";
        let cases: [(&[&str], &[usize], &str); 14] = [
            (&["# Redis password", "real"], &[1], "line 1 is ignored"),
            (&["real", "", "  #old"], &[0], "line 3 is ignored"),
            (&["# old", "one", "# new", "two"], &[1, 3], "; line 3 is"),
            (&["#", "#", "#", "#", "#", "real"], &[5], "#; and so on"),
            (&[&full, "IeA="], &[0], "line 2 is ignored"),
            (&[&full, "IeAb"], &[0], "wrapped"),
            (&[&wider, "0123456789abcdefghijkl=="], &[0], "wrapped"),
            // A password may start with `#`, and a file with nothing else must keep working.
            (&["#x7!kQ"], &[0], ""),
            (&["# Redis password", "#x7!kQ"], &[1], "line 1 is ignored"),
            (&["# only this"], &[0], "line 1 looks like a comment"),
            // Both lines are secrets here, as during a password rotation.
            (&[&hex, "oldpass1"], &[0, 1], ""),
            (&[&full, "old-pass"], &[0, 1], ""),
            (&[&full, "", "oldpass1"], &[0, 2], ""),
            (&[&full, &padded], &[0, 1], ""),
        ];
        for (lines, used, remark) in cases {
            let (found, warning) = read(passwords, lines.join("\r\n")).unwrap();
            let used: Vec<_> = used.iter().map(|at| lines[*at].as_bytes()).collect();
            assert_eq!(found, used, "{lines:?}");
            assert!(warning.contains(remark), "{lines:?}: {warning}");
            assert_eq!(warning.is_empty(), remark.is_empty(), "{warning}");
        }
    }

    #[test]
    fn a_cluster_secret_is_the_same_however_it_is_saved() {
        let secret = "Qk".repeat(32);
        let utf16 = format!("\u{feff}{secret}\r\n");
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            secret.clone(),
            format!("{secret}\n"),
            format!("\u{feff}{secret}\r\n"),
            format!("\n\t{secret} \n\n"),
            format!("\u{feff}# The secret of the cluster, do not share\n{secret}\nIeA=\n"),
        ];
        for text in texts.map(String::into_bytes).into_iter().chain([utf16]) {
            assert_eq!(read(cluster_secrets, text).unwrap().0, [secret.as_str()]);
        }
        let largest = secret.clone() + &"\n".repeat(MAX_SECRET_FILE - secret.len());
        assert!(read(cluster_secrets, &largest).is_ok());
        for (text, why) in [
            (&b"# Replace this line with the secret\n"[..], "no secret"),
            (b"hunter2hunter2\xff", "is not text"),
            ((largest + "\n").as_bytes(), "too large"),
        ] {
            let error = read(cluster_secrets, text).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
    }
}
