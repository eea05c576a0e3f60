//! Reads password and token files, which contain one secret per line.

use std::path::Path;

use dd_lines::read_text;
use dd_status_page::MIN_TOKEN;

use crate::error::Failure;

/// Maximum number of secrets per file: the current one and, during rotation, its replacement.
const MAX_SECRETS: usize = 2;

/// Reads the passwords from `path`. They need not be valid UTF-8.
pub(crate) fn passwords(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let name = path.display();
    let bytes = std::fs::read(path).map_err(|error| format!("{name}: {error}"))?;
    let text = read_text(&bytes[..]).map_or(bytes, String::into_bytes);
    let lines = text
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii_end);
    let lines = lines.filter(|line| !line.is_empty()).map(<[u8]>::to_vec);
    let secrets: Vec<_> = lines.collect();
    match secrets.len() {
        0 => Err(format!("{name} has no password or token: write one on the first line").into()),
        1..=MAX_SECRETS => Ok(secrets),
        lines => Err(format!(
            "{name} has {lines} lines: expected at most {MAX_SECRETS} passwords or tokens, one \
             per line"
        )
        .into()),
    }
}

/// Reads the change feed tokens from `path`.
pub(crate) fn tokens(path: &Path) -> Result<Vec<String>, Failure> {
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
    passwords(path)?.into_iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_one_or_two_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |text: &[u8]| std::fs::write(file.path(), text).unwrap();
        let read = || passwords(file.path()).map_err(|error| error.to_string());
        for (text, secrets) in [
            (&b"one"[..], &[&b"one"[..]][..]),
            (b"\xef\xbb\xbfone\r\n", &[b"one"]),
            (b" one \n\n two\r\n", &[b" one", b" two"]),
            (b"caf\xe9\ntwo\n", &[b"caf\xe9", b"two"]),
        ] {
            write(text);
            assert_eq!(read().unwrap(), secrets);
        }
        write(b"\n \n");
        assert!(read().unwrap_err().contains("has no password"));
        write(b"one\ntwo\nthree");
        assert!(read().unwrap_err().contains("has 3 lines"));

        write(b"0123456789abcdef\nshort\n");
        let error = tokens(file.path()).unwrap_err().to_string();
        assert!(error.contains("16 bytes"), "{error}");
        write(b"0123456789abcdef\nfedcba9876543210\n");
        assert_eq!(tokens(file.path()).unwrap().len(), 2);
    }
}
