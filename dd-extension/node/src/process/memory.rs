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

/// Returns the memory settings for this machine or container. Warns if the `configured` limit
/// leaves too little headroom.
pub(crate) fn max_memory(configured: Option<ByteSize>) -> Option<MaxMemory> {
    let configured = configured.map(|size| size.as_u64());
    let available = available_memory(Path::new("/"));
    if let (Some(limit), Some(available)) = (configured, available)
        && exceeds_half(limit, available)
    {
        tracing::warn!(
            target: "dd_node",
            limit,
            available,
            "--max-memory is more than half of the available memory, so the kernel may kill this \
             node before its data reaches the limit: lower the limit, or add memory"
        );
    }
    Some(within(configured, available)?.released_by(allocator::release))
}

/// Returns true if `limit` is more than half of `available`. Allows 1% more, because the kernel
/// rounds a cgroup limit down to whole pages.
fn exceeds_half(limit: u64, available: u64) -> bool {
    limit > available / 2 + available / 200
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
    Some(max.with_ceiling(ceiling))
}

/// Returns the machine's total memory or the process's cgroup limit, whichever is lower.
fn available_memory(root: &Path) -> Option<u64> {
    total_memory().into_iter().chain(cgroup_limit(root)).min()
}

/// Returns the machine's total memory. Avoids `/proc/meminfo`, which systemd may hide from a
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
    let files = groups.lines().filter_map(|line| {
        // For example `0::/system.slice/dd-node.service` (v2) or `4:memory:/docker/0123` (v1).
        let (_, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        let (folder, names): (_, &[&str]) = match controllers {
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        // Inside a container, this may be the path as the host sees it. Then only the root
        // directory exists, and it is the container's own cgroup.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let folders = groups.map(move |group| root.join(folder).join(group));
        Some(folders.flat_map(|folder| names.iter().map(move |name| folder.join(name))))
    });
    // An unlimited cgroup contains `max`, or a number larger than any real memory size.
    let limits = files.flatten().filter_map(|file| {
        let text = read_to_string(file).ok()?;
        text.trim().parse().ok()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cgroup limit found in a file system that contains `files`.
    fn found(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        cgroup_limit(root.path())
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

    const MB: u64 = 1_000_000;

    #[test]
    fn the_default_limit_is_half_of_available_memory() {
        let expected = MaxMemory::new(500 * MB).with_fallback(800 * MB);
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
            assert_eq!(max, Some(expected));
        }
    }

    #[test]
    fn half_of_a_rounded_cgroup_limit_causes_no_warning() {
        assert!(!exceeds_half(100 * MB, 200 * MB / 4096 * 4096));
        assert!(exceeds_half(102 * MB, 200 * MB));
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
