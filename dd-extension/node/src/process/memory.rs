//! Determines the node's memory limit, which applies to the stored data, and its memory ceiling,
//! which applies to the whole process.

use bytesize::ByteSize;
use dd_store::MaxMemory;
pub(crate) use dd_store::available_memory as available;

use super::allocator;

/// Minimum `--max-memory` in bytes. A lower value almost certainly lacks its unit, and would stop
/// writes on all nodes.
const MIN_LIMIT: u64 = 1_000_000;

/// Parses the value of `--max-memory`.
pub(crate) fn parse_limit(text: &str) -> Result<ByteSize, String> {
    let size: ByteSize = text.parse()?;
    if size.as_u64() < MIN_LIMIT {
        return Err(format!(
            "the limit must be at least 1MB, but is {} bytes: add a unit, as in 512MB or 4GB",
            size.as_u64()
        ));
    }
    Ok(size)
}

/// The memory that a store needs, in percent of its limit.
const STORE_PERCENT: u64 = 200;
/// The same for a cache with a data directory. Its writes and evictions are scattered, so under a
/// burst of small values they copy most of each snapshot before the node can slow them down.
const PERSISTENT_CACHE_PERCENT: u64 = 250;

/// Returns the memory settings for this machine or container.
pub(crate) fn max_memory(configured: Option<ByteSize>) -> Option<MaxMemory> {
    let max = within(configured.map(|size| size.as_u64()), available())?;
    Some(max.released_by(allocator::release))
}

/// Logs a warning if the `configured` or default limit leaves too little headroom.
pub(crate) fn warn_of_headroom(configured: Option<ByteSize>, is_persistent_cache: bool) {
    if let (Some(max), Some(available)) = (max_memory(configured), available())
        && let Some(warning) = headroom_warning(max.bytes(), available, is_persistent_cache)
    {
        tracing::warn!(target: "dd_node", limit = max.bytes(), available, "{warning}");
    }
}

/// Returns true if `needed` bytes are more than are `available`. Allows 1% more, because the kernel
/// rounds a cgroup limit down to whole pages.
pub(crate) fn exceeds(needed: u64, available: u64) -> bool {
    needed > available.saturating_add(available / 100)
}

fn headroom_warning(limit: u64, available: u64, is_persistent_cache: bool) -> Option<&'static str> {
    let lacks = |percent| exceeds((limit / 100).saturating_mul(percent), available);
    if lacks(STORE_PERCENT) {
        Some(
            "--max-memory is more than half of the available memory, so the kernel may kill this \
             node before its data reaches the limit: lower the limit, or add memory",
        )
    } else if is_persistent_cache && lacks(PERSISTENT_CACHE_PERCENT) {
        Some(
            "a full cache with a data directory can take 2.5 times its limit under a burst of \
             small values, and the kernel may then kill this node: set --max-memory to 40% of the \
             available memory",
        )
    } else {
        None
    }
}

/// Returns the memory settings for a process that can use `available` bytes.
///
/// The default limit is half of `available`, because the process needs up to 1.75 times the size of
/// its data. If a node's data already exceeds that limit at startup, the limit is 80% of
/// `available` instead, so that starting the node does not make the cluster reject writes.
fn within(configured: Option<u64>, available: Option<u64>) -> Option<MaxMemory> {
    let max = match configured {
        Some(limit) => MaxMemory::new(limit),
        None => MaxMemory::new(available? / 2).with_fallback(available? / 5 * 4),
    };
    let ceiling = max.ceiling().into_iter().chain(available).min()?;
    let max_ceiling = available.unwrap_or(u64::MAX);
    Some(max.with_ceiling(ceiling).with_max_ceiling(max_ceiling))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    #[test]
    fn the_default_limit_is_half_of_available_memory() {
        let expected = MaxMemory::new(500 * MB).with_fallback(800 * MB);
        let expected = expected.with_ceiling(1000 * MB).with_max_ceiling(1000 * MB);
        assert_eq!(within(None, Some(1000 * MB)), Some(expected));
        assert_eq!(expected.ceiling(), Some(1000 * MB));
        assert_eq!(within(None, None), None);
        assert_eq!(max_memory(None).unwrap().bytes(), available().unwrap() / 2);
    }

    #[test]
    fn the_ceiling_is_at_most_the_available_memory() {
        for (limit, available, ceiling) in [
            (100, Some(1000), 200),
            (700, Some(1000), 1000),
            (10, Some(1000), 64),
            (10, Some(50), 50),
            (100, None, 200),
        ] {
            let max = within(Some(limit * MB), available.map(|size| size * MB));
            let expected = MaxMemory::new(limit * MB).with_ceiling(ceiling * MB);
            let max_ceiling = available.map_or(u64::MAX, |size| size * MB);
            assert_eq!(max, Some(expected.with_max_ceiling(max_ceiling)));
        }
    }

    #[test]
    fn half_of_a_rounded_cgroup_limit_causes_no_warning() {
        let rounded = 200 * MB / 4096 * 4096;
        assert_eq!(headroom_warning(100 * MB, rounded, false), None);
        assert!(headroom_warning(102 * MB, 200 * MB, false).is_some());
    }

    #[test]
    fn a_persistent_cache_needs_more_headroom() {
        let warning = |limit| headroom_warning(limit * MB, 200 * MB, true);
        assert_eq!(warning(80), None);
        assert!(warning(82).is_some_and(|text| text.contains("2.5 times")));
        assert!(warning(102).is_some_and(|text| text.contains("more than half")));
    }

    #[test]
    fn a_limit_without_a_unit_is_rejected() {
        assert_eq!(parse_limit("512MiB"), Ok(ByteSize::mib(512)));
        assert_eq!(parse_limit("1MB"), Ok(ByteSize::mb(1)));
        for text in ["0", "512", "999999"] {
            assert!(parse_limit(text).unwrap_err().contains("add a unit"));
        }
    }
}
