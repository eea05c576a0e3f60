//! The node's script cache, keyed by the SHA-1 of the source.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use dd_redis_lua::{Digest, MAX_SCRIPT, Script};
use parking_lot::Mutex;

/// Maximum number of cached scripts per node. At the limit, a script that has not been used
/// recently is evicted, and clients have to send it again.
pub const MAX_SCRIPTS: usize = 10_000;
/// Maximum total size of the cached scripts, in bytes.
pub const MAX_SCRIPTS_BYTES: usize = 64 * 1024 * 1024;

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

    /// Returns the number of scripts, and the size of their source in bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        let entries = self.entries.lock();
        (entries.scripts.len(), entries.bytes)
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
