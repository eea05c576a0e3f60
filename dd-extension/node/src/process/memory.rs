//! Determines the node's memory limit, which applies to the stored data, and its memory ceiling,
//! which applies to the whole process.

use std::fs::read_to_string;
use std::path::Path;

use bytesize::ByteSize;
use dd_store::MaxMemory;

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

/// Returns the bytes of memory that this machine or container has, if known.
pub(crate) fn available() -> Option<u64> {
    available_memory(Path::new("/"))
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

/// Returns the machine's total memory or the limit of the process's container, whichever is lower.
fn available_memory(root: &Path) -> Option<u64> {
    let bounds = [total_memory(), meminfo_total(root), cgroup_limit(root)];
    bounds.into_iter().flatten().min()
}

/// Returns `MemTotal` from `/proc/meminfo`. LXC sets a container's limit on a cgroup that the
/// container cannot see, and shows it only in this file.
fn meminfo_total(root: &Path) -> Option<u64> {
    let kib = read_field(&root.join("proc/meminfo"), "MemTotal:")?;
    kib.checked_mul(1024)
}

/// Returns the number after `name` in `file`, which has one name and value per line.
fn read_field(file: &Path, name: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    let mut words = text.split_whitespace().skip_while(|word| *word != name);
    words.nth(1)?.parse().ok()
}

/// Returns the machine's total memory. Works without `/proc/meminfo`, which systemd may hide from a
/// service.
#[cfg(target_os = "linux")]
fn total_memory() -> Option<u64> {
    let system = rustix::system::sysinfo();
    Some(system.totalram as u64 * u64::from(system.mem_unit))
}

#[cfg(not(target_os = "linux"))]
fn total_memory() -> Option<u64> {
    None
}

/// Returns the lowest memory limit of the process's cgroup and its ancestors (cgroup v1 or v2).
fn cgroup_limit(root: &Path) -> Option<u64> {
    let groups = read_to_string(root.join("proc/self/cgroup")).ok()?;
    let folders = groups.lines().filter_map(|line| {
        // For example `0::/system.slice/dd-node.service` (v2) or `4:memory:/docker/0123` (v1).
        let (_, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        let mount = match controllers {
            "" => "sys/fs/cgroup",
            _ if controllers.split(',').any(|name| name == "memory") => "sys/fs/cgroup/memory",
            _ => return None,
        };
        // Inside a container, this may be the path as the host sees it. Then only the root
        // directory exists, and it is the container's own cgroup.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        Some(groups.map(move |group| root.join(mount).join(group)))
    });
    folders.flatten().filter_map(|path| limit_in(&path)).min()
}

/// Returns the lowest memory limit that the cgroup directory `folder` shows.
fn limit_in(folder: &Path) -> Option<u64> {
    // An unlimited cgroup contains `max`, or a number larger than any real memory size.
    let own = ["memory.max", "memory.high", "memory.limit_in_bytes"]
        .into_iter()
        .filter_map(|name| read_to_string(folder.join(name)).ok()?.trim().parse().ok());
    // Only cgroup v1 has this field. It includes the ancestors that a container cannot see.
    let inherited = read_field(&folder.join("memory.stat"), "hierarchical_memory_limit");
    own.chain(inherited).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cgroup limit found in a file system that contains `files`.
    fn found(files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(file_system(files).path())
    }

    fn file_system(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn the_lowest_cgroup_limit_applies() {
        let group = ("proc/self/cgroup", "0::/system.slice/dd-node.service\n");
        let own = "sys/fs/cgroup/system.slice/dd-node.service/memory.max";
        let parent = "sys/fs/cgroup/system.slice/memory.max";
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[group, (own, "max\n")]), None);
        assert_eq!(
            found(&[group, (own, "max\n"), (parent, "500\n")]),
            Some(500)
        );
        assert_eq!(
            found(&[group, (own, "400\n"), (parent, "500\n")]),
            Some(400)
        );
        let high = "sys/fs/cgroup/system.slice/dd-node.service/memory.high";
        assert_eq!(found(&[group, (own, "400\n"), (high, "300\n")]), Some(300));
        // Inside a container.
        let group = ("proc/self/cgroup", "0::/\n");
        let own = ("sys/fs/cgroup/memory.max", "600\n");
        assert_eq!(found(&[group, own]), Some(600));
    }

    #[test]
    fn cgroup_v1_limits_apply() {
        let groups = "5:cpu,cpuacct:/docker/01\n4:memory:/docker/01\n0::/\n";
        let groups = ("proc/self/cgroup", groups);
        let own = "sys/fs/cgroup/memory/docker/01/memory.limit_in_bytes";
        let within = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        let none = "9223372036854771712\n";
        assert_eq!(found(&[groups, (own, "700\n"), (within, none)]), Some(700));
        assert_eq!(found(&[groups, (within, "800\n")]), Some(800));
    }

    #[test]
    fn the_limit_of_a_hidden_v1_parent_applies() {
        let groups = ("proc/self/cgroup", "4:memory:/ecs/task/container\n");
        let own = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        let stat = (
            "sys/fs/cgroup/memory/memory.stat",
            "rss 12\nhierarchical_memory_limit 900\nhierarchical_memsw_limit 1800\n",
        );
        let none = "9223372036854771712\n";
        assert_eq!(found(&[groups, (own, none), stat]), Some(900));
    }

    #[test]
    fn the_limit_that_lxc_shows_in_meminfo_applies() {
        let available = |files: &[_]| available_memory(file_system(files).path());
        let group = ("proc/self/cgroup", "0::/\n");
        let own = "sys/fs/cgroup/memory.max";
        let meminfo = ("proc/meminfo", "MemTotal:    2048 kB\nMemFree:  512 kB\n");
        assert_eq!(available(&[group, (own, "max\n"), meminfo]), Some(2 << 20));
        assert_eq!(available(&[group, (own, "600\n"), meminfo]), Some(600));
        assert_eq!(available(&[group, (own, "max\n")]), total_memory());
    }

    const MB: u64 = 1_000_000;

    #[test]
    fn the_default_limit_is_half_of_available_memory() {
        let expected = MaxMemory::new(500 * MB).with_fallback(800 * MB);
        let expected = expected.with_ceiling(1000 * MB).with_max_ceiling(1000 * MB);
        assert_eq!(within(None, Some(1000 * MB)), Some(expected));
        assert_eq!(expected.ceiling(), Some(1000 * MB));
        assert_eq!(within(None, None), None);
        if cfg!(target_os = "linux") {
            let all = total_memory().unwrap();
            let default = max_memory(None).unwrap().bytes();
            assert!((1..=all / 2).contains(&default), "{default} of {all}");
        }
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
