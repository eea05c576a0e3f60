//! The node's script cache, keyed by the SHA-1 of the source.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::protocol::error_reply::ErrorReply;

/// Maximum size of a script, in bytes.
pub const MAX_SCRIPT: usize = 1024 * 1024;
/// Maximum number of cached scripts per node. At the limit, a script that has not been used
/// recently is evicted, and clients have to send it again.
pub const MAX_SCRIPTS: usize = 10_000;
/// Maximum total size of the cached scripts, in bytes.
pub const MAX_SCRIPTS_BYTES: usize = 64 * 1024 * 1024;

/// A SHA-1 digest.
pub(super) type Digest = [u8; 20];

pub(super) fn digest(text: &[u8]) -> Digest {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    let mut bytes = Digest::default();
    bytes.copy_from_slice(digest.as_ref());
    bytes
}

pub(super) fn hex(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses a hexadecimal digest, ignoring case.
pub(super) fn parse_digest(text: &[u8]) -> Option<Digest> {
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
pub(crate) struct Script {
    pub(crate) digest: Digest,
    /// The source, without the shebang.
    pub(crate) code: Vec<u8>,
    /// Whether the shebang has the `no-writes` flag.
    pub(crate) is_read_only: bool,
    /// Whether the shebang allows the script to run when the server is out of memory. `None` if
    /// there is no shebang, in which case individual commands are rejected instead.
    pub(crate) allows_oom: Option<bool>,
}

impl Script {
    pub(crate) fn new(text: &[u8]) -> Result<Self, ErrorReply> {
        if text.len() > MAX_SCRIPT {
            let text = format!("ERR script exceeds the limit of {MAX_SCRIPT} bytes");
            return Err(ErrorReply::new(text));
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

    pub(crate) fn name(&self) -> String {
        hex(&self.digest)
    }
}

/// A bounded script cache with second-chance eviction.
#[derive(Debug)]
pub(super) struct Cache {
    entries: Mutex<Entries>,
    max_bytes: usize,
}

#[derive(Debug, Default)]
struct Entries {
    scripts: HashMap<Digest, (Arc<Script>, bool)>,
    /// The order in which scripts are considered for eviction.
    order: VecDeque<Digest>,
    bytes: usize,
}

impl Cache {
    /// Creates a cache that uses at most a tenth of `memory_limit`, but is always large enough for
    /// one script of the maximum size.
    pub(super) fn within(memory_limit: Option<usize>) -> Self {
        let share = memory_limit.map_or(usize::MAX, |limit| limit / 10);
        Self {
            entries: Mutex::default(),
            max_bytes: share.clamp(MAX_SCRIPT, MAX_SCRIPTS_BYTES),
        }
    }

    pub(super) fn get(&self, digest: &Digest) -> Option<Arc<Script>> {
        let mut entries = self.entries.lock();
        let (script, is_used) = entries.scripts.get_mut(digest)?;
        *is_used = true;
        Some(Arc::clone(script))
    }

    pub(super) fn has(&self, digest: &Digest) -> bool {
        self.entries.lock().scripts.contains_key(digest)
    }

    pub(super) fn add(&self, script: &Arc<Script>) {
        let mut entries = self.entries.lock();
        let entry = (Arc::clone(script), false);
        if entries.scripts.insert(script.digest, entry).is_some() {
            return;
        }
        entries.order.push_back(script.digest);
        entries.bytes += script.code.len();
        while entries.order.len() > MAX_SCRIPTS || entries.bytes > self.max_bytes {
            entries.evict_one();
        }
    }

    pub(super) fn clear(&self) {
        *self.entries.lock() = Entries::default();
    }
}

impl Entries {
    /// Evicts the first script that has not been used since it was last considered.
    fn evict_one(&mut self) {
        while let Some(digest) = self.order.pop_front() {
            match self.scripts.get_mut(&digest) {
                Some((_, is_used)) if *is_used => {
                    *is_used = false;
                    self.order.push_back(digest);
                }
                _ => {
                    let evicted = self.scripts.remove(&digest);
                    self.bytes -= evicted.map_or(0, |(script, _)| script.code.len());
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &str) -> Arc<Script> {
        Arc::new(Script::new(text.as_bytes()).unwrap())
    }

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

    #[test]
    fn the_cache_uses_a_tenth_of_the_memory_limit() {
        let cache = Cache::within(Some(20 * MAX_SCRIPT));
        for n in 0..3 {
            cache.add(&script(&format!(
                "return {n} --{}",
                "x".repeat(MAX_SCRIPT - 20)
            )));
        }
        assert_eq!(cache.entries.lock().order.len(), 2);
    }

    #[test]
    fn recently_used_scripts_are_not_evicted() {
        let (cache, used) = (Cache::within(None), script("return 'used'"));
        cache.add(&used);
        let first = script("return 0");
        cache.add(&first);
        for n in 1..MAX_SCRIPTS {
            assert!(cache.get(&used.digest).is_some());
            cache.add(&script(&format!("return {n}")));
        }
        assert!(!cache.has(&first.digest));
        assert!(cache.has(&used.digest));
        assert_eq!(cache.entries.lock().order.len(), MAX_SCRIPTS);
        let large = |n: usize| script(&format!("return {n} --{}", "x".repeat(MAX_SCRIPT - 20)));
        for n in 0..MAX_SCRIPTS_BYTES / MAX_SCRIPT + 10 {
            cache.add(&large(n));
            assert!(cache.entries.lock().bytes <= MAX_SCRIPTS_BYTES);
        }
        assert!(Script::new(&[b' '; MAX_SCRIPT + 1]).is_err());
        cache.clear();
        assert_eq!(cache.entries.lock().bytes, 0);
    }
}
