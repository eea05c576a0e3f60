//! A script's source, the flags in its shebang line, and the SHA-1 digest that names it.

use dd_redis_protocol::ErrorReply;

/// Maximum size of a script, in bytes.
pub const MAX_SCRIPT: usize = 1024 * 1024;

/// Maximum number of the words `and`, `or`, `elseif` and `break` in a script.
///
/// Each can lengthen a list of jumps that the compiler walks again for the next one, so compiling
/// takes quadratic time, and it can't be interrupted. Large real scripts have a few hundred.
const MAX_JUMPS: usize = 10_000;

/// Returns why `text` is too expensive to compile, if it is.
pub(crate) fn exceeded_limit(text: &[u8]) -> Option<String> {
    if text.len() > MAX_SCRIPT {
        return Some(format!("exceeds the limit of {MAX_SCRIPT} bytes"));
    }
    // This also counts the words in strings and comments, which saves a lexer.
    let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    let jumps = words.filter(|word| matches!(*word, b"and" | b"or" | b"elseif" | b"break"));
    (jumps.count() > MAX_JUMPS)
        .then(|| format!("exceeds the limit of {MAX_JUMPS} uses of and, or, elseif and break"))
}

/// A SHA-1 digest.
pub type Digest = [u8; 20];

/// Returns the SHA-1 digest of `text`.
pub fn digest(text: &[u8]) -> Digest {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    let mut bytes = Digest::default();
    bytes.copy_from_slice(digest.as_ref());
    bytes
}

pub(crate) fn hex(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses a hexadecimal digest, ignoring case.
pub fn parse_digest(text: &[u8]) -> Option<Digest> {
    let ((pairs, []), 40) = (text.as_chunks::<2>(), text.len()) else {
        return None;
    };
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let mut digest = Digest::default();
    for (byte, [high, low]) in digest.iter_mut().zip(pairs) {
        *byte = (digit(*high)? * 16 + digit(*low)?) as u8;
    }
    Some(digest)
}

/// A script's source and the flags from its shebang line.
#[derive(Debug)]
pub struct Script {
    /// The digest of the whole source, including the shebang.
    pub digest: Digest,
    /// The source, without the shebang.
    pub code: Vec<u8>,
    /// Whether the shebang has the `no-writes` flag.
    pub is_read_only: bool,
    /// Whether the shebang allows the script to run when the server is out of memory. `None` if
    /// there is no shebang, in which case individual commands are rejected instead.
    pub allows_oom: Option<bool>,
}

impl Script {
    /// Reads the shebang of the source `text`. Fails if that is invalid, or `text` is too long.
    pub fn new(text: &[u8]) -> Result<Self, ErrorReply> {
        if let Some(reason) = exceeded_limit(text) {
            return Err(ErrorReply::new(format!("ERR script {reason}")));
        }
        let mut script = Self {
            digest: digest(text),
            code: text.to_vec(),
            is_read_only: false,
            allows_oom: None,
        };
        if !text.starts_with(b"#!") {
            return Ok(script);
        }
        let end = text.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or(ErrorReply::from_static("ERR Invalid script shebang"))?;
        // Keep the newline, so that line numbers do not change.
        script.code.drain(..end);
        let line = String::from_utf8_lossy(&text[..end]);
        script.allows_oom = Some(false);
        let mut words = line.split_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            let text = format!("ERR Unexpected engine in script shebang: {engine}");
            return Err(ErrorReply::new(text));
        }
        for option in words {
            let Some(flags) = option.strip_prefix("flags=") else {
                let text = format!("ERR Unknown lua shebang option: {option}");
                return Err(ErrorReply::new(text));
            };
            for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
                match flag {
                    "no-writes" => {
                        script.is_read_only = true;
                        script.allows_oom = Some(true);
                    }
                    "allow-oom" => script.allows_oom = Some(true),
                    // These flags only apply to Redis replicas and Redis Cluster.
                    "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                    flag => {
                        let text = format!("ERR Unexpected flag in script shebang: {flag}");
                        return Err(ErrorReply::new(text));
                    }
                }
            }
        }
        Ok(script)
    }

    /// Returns the digest in hexadecimal, as clients pass it to `EVALSHA`.
    pub fn name(&self) -> String {
        hex(&self.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_round_trip_through_hex() {
        let digest = digest(b"return 1");
        assert_eq!(hex(&digest), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(
            parse_digest(hex(&digest).to_uppercase().as_bytes()),
            Some(digest)
        );
        assert_eq!(parse_digest(b"abc"), None);
        assert_eq!(parse_digest("ü".repeat(20).as_bytes()), None);
    }
}
