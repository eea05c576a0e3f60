//! Finds out how much memory this process can use.

use std::fs::read_to_string;
use std::path::Path;

/// Returns the bytes of memory that this process can use, if known: the least of the machine's
/// memory, its container's limit and its own resource limits. This has no stable API.
pub fn available_memory() -> Option<u64> {
    available_under(Path::new("/"))
}

/// Like [`available_memory`], with `/proc` and `/sys` in the directory `root`.
fn available_under(root: &Path) -> Option<u64> {
    let bounds = [
        total_memory(),
        meminfo_total(root),
        cgroup_limit(root),
        resource_limit(),
    ];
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
    let mut system = sysinfo::System::new().ok()?;
    system.refresh_memory_specifics(sysinfo::MemoryRefreshKind::nothing().with_ram());
    // A failed query leaves 0.
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

/// Returns the lower of the process's limits on its address space and on its data segment.
#[cfg(target_os = "linux")]
fn resource_limit() -> Option<u64> {
    use rustix::process::{Resource, getrlimit};

    let limits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    limits.into_iter().flatten().min()
}

/// Other systems don't reliably apply these limits to the heap.
#[cfg(not(target_os = "linux"))]
fn resource_limit() -> Option<u64> {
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
        let available = |files: &[_]| available_under(file_system(files).path());
        let group = ("proc/self/cgroup", "0::/\n");
        let own = "sys/fs/cgroup/memory.max";
        let meminfo = ("proc/meminfo", "MemTotal:    2048 kB\nMemFree:  512 kB\n");
        assert_eq!(available(&[group, (own, "max\n"), meminfo]), Some(2 << 20));
        assert_eq!(available(&[group, (own, "600\n"), meminfo]), Some(600));
        assert!(available(&[group, (own, "max\n")]) > Some(2 << 20));
    }
}
