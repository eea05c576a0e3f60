//! Determines the node's memory limit and tracks its memory usage.

use std::fs::read_to_string;
use std::path::Path;

use bytesize::ByteSize;
use cap::Cap;
use dd_store::MaxMemory;
use mimalloc::MiMalloc;

/// Counts allocated bytes. Uses mimalloc because the system allocator holds on to memory freed in
/// the middle of its heap, so deleting many keys would release none of it.
#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

/// Returns the memory limit: `configured` if given, otherwise 80% of the system's memory. The
/// remainder is headroom for allocator overhead, deletes and writes from other nodes.
pub(crate) fn max_memory(configured: Option<ByteSize>) -> Option<MaxMemory> {
    let default = || Some(available_memory(Path::new("/"))? / 5 * 4);
    let bytes = configured.map_or_else(default, |size| Some(size.as_u64()))?;
    Some(MaxMemory::new(bytes))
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

    #[test]
    fn the_default_limit_is_80_percent_of_available_memory() {
        let configured = "512MiB".parse().unwrap();
        assert_eq!(max_memory(Some(configured)).unwrap().bytes(), 512 << 20);
        if cfg!(target_os = "linux") {
            let all = total_memory().unwrap();
            let default = max_memory(None).unwrap().bytes();
            assert!((1..=all / 5 * 4).contains(&default), "{default} of {all}");
        }
    }
}
