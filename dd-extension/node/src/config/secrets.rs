//! Reads password, token and cluster secret files, and reports their doubtful lines as problems.
//! [`dd_options::secrets`] has the rules.

use std::path::{Path, PathBuf};

use dd_gossip::quoting::{NOT_SHOWN, may_be_secret};
use dd_options::secrets::{ClusterSecretFile, Kind, Line, Spaces, classify};
use dd_options::text::read_text;
use dd_status_page::MIN_TOKEN;
use dd_store::Store;
use dd_store::by_bytes::TwoSecrets;

use crate::error::Failure;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::secrets";
/// Maximum number of secrets per file: the current one and, during rotation, its replacement.
const MAX_SECRETS: usize = 2;
/// Maximum number of lines that a warning lists.
const MAX_LISTED_LINES: usize = 3;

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

/// Reads the passwords from `path`. They need not be valid UTF-8.
///
/// Lines that start with `#` are normally ignored as comments. A password may start with `#` too,
/// so if the file has no other lines, the ones that look most like passwords are used.
pub(crate) fn passwords(path: &Path) -> Result<Passwords, Failure> {
    read_secrets(path, Spaces::Kept)
}

/// Reads passwords or tokens. `spaces` says whether the caller is going to trim them.
fn read_secrets(path: &Path, spaces: Spaces) -> Result<Passwords, Failure> {
    let name = shown(path);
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

/// Returns `path` for a message, unless it seems to be the secret itself.
fn shown(path: &Path) -> String {
    let text = path.display().to_string();
    let is_on_disk = |it: &Path| it.file_name().is_some() && it.exists();
    match may_be_secret(&text) && !path.ancestors().any(is_on_disk) {
        true => format!("the password, token or secret file {NOT_SHOWN}"),
        false => text,
    }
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

/// Reads the cluster's shared secrets from `path`.
pub(crate) fn cluster_secrets(path: &Path) -> Result<(Vec<String>, Findings), Failure> {
    let file = ClusterSecretFile::read(path, &shown(path))?;
    let findings = Findings::new(path, &file.lines(), file.used(), Spaces::Trimmed);
    Ok((file.secrets(), findings))
}

#[cfg(test)]
mod tests {
    use dd_options::secrets::MAX_SECRET_FILE;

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
    fn a_line_that_shows_nothing_is_no_second_secret() {
        let secret = "a1".repeat(32);
        for stray in ["\x1a", "\x7f ", "\u{a0}", "\u{200b}\u{feff}", "\u{3000}"] {
            for (text, line) in [
                (format!("{secret}\r\n{stray}"), 2),
                (format!("{stray}\n{secret}\n"), 1),
            ] {
                let remark = format!("line {line} is ignored because it only has control");
                let (found, warning) = read(passwords, &text).unwrap();
                assert_eq!(found, [secret.as_bytes()], "{text:?}");
                assert!(warning.contains(&remark), "{text:?}: {warning}");
                for reader in [tokens, cluster_secrets] {
                    let (found, warning) = read(reader, &text).unwrap();
                    assert_eq!(found, [secret.as_str()], "{text:?}");
                    assert!(warning.contains(&remark), "{text:?}: {warning}");
                }
            }
        }
        assert_eq!(read(passwords, b"#x7!kQ\n\xa0").unwrap().0, [b"#x7!kQ"]);
        assert_eq!(read(passwords, b"real\n\0").unwrap().0, [b"real"]);
        // Clients may already send the only line.
        let (found, warning) = read(passwords, "# the password\n\x1a").unwrap();
        assert_eq!(found, [b"\x1a"]);
        assert!(warning.contains("line 2 only has control"), "{warning}");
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

    #[test]
    fn a_missing_file_is_named_unless_its_name_may_be_the_secret() {
        let is_shown = |path: &str| shown(Path::new(path)) == path;
        assert!(is_shown("secrets/production/redis-password"));
        assert!(is_shown("src/Secrets/Production/RedisPassword"));
        assert!(!is_shown("/JmQx3Lr+Vd0tYpWc7Zk/1HsNbA5uGeF2oRiT9yKqE4="));
    }
}
