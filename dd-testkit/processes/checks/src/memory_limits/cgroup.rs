//! Memory cgroups (v1 or v2), so that the kernel kills a node as it would in a container.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

use super::LIMIT;

const V1_ROOT: &str = "/sys/fs/cgroup/memory";
const V2_ROOT: &str = "/sys/fs/cgroup";

/// An existing cgroup in which this process can create others.
#[derive(Clone, Debug)]
pub(super) struct Hierarchy {
    parent: PathBuf,
    is_v2: bool,
}

impl Hierarchy {
    /// Finds a parent as close as possible to this process's own cgroup, so that limits on the
    /// caller still apply, and checks that a process can enter a new child of it.
    pub(super) fn find() -> Result<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let hierarchy = Self::v1(&groups).or_else(|| Self::v2(&groups));
        let hierarchy = hierarchy.context("no memory controller is available")?;
        let trial = hierarchy.create(LIMIT)?;
        let [shell, arguments @ ..] = trial.wrapper();
        let output = Command::new(shell).args(arguments).arg("true").output()?;
        let entered = output.status.success().then_some(hierarchy);
        entered.context("this user may not move processes between cgroups")
    }

    fn v1(groups: &str) -> Option<Self> {
        let (_, own) = groups
            .lines()
            .find_map(|line| line.split_once(":memory:/"))?;
        // In a container, the path may be the host's, and the root is the container's own cgroup.
        let candidates = [Path::new(V1_ROOT).join(own), V1_ROOT.into()];
        let parent = candidates.into_iter().find(|path| path.exists())?;
        Some(Self {
            parent,
            is_v2: false,
        })
    }

    /// A v2 cgroup that contains processes can't limit the memory of children, so the parent is
    /// usually an ancestor of our own cgroup.
    fn v2(groups: &str) -> Option<Self> {
        let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
        let mut candidates = Path::new(own)
            .ancestors()
            .map(|group| Path::new(V2_ROOT).join(group));
        let parent = candidates.find(|path| {
            let enabled = fs::read_to_string(path.join("cgroup.subtree_control"));
            enabled.is_ok_and(|names| names.split_whitespace().any(|name| name == "memory"))
        })?;
        Some(Self {
            parent,
            is_v2: true,
        })
    }

    /// Creates a cgroup with `bytes` of memory and no swap.
    pub(super) fn create(&self, bytes: u64) -> Result<Cgroup> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let path = self
            .parent
            .join(format!("dd-xtask-{}-{number}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("creating {}", path.display()))?;
        let group = Cgroup(path);
        let (memory, swap, swap_bytes) = match self.is_v2 {
            true => ("memory.max", "memory.swap.max", 0),
            // The v1 limit is on the sum of memory and swap.
            false => (
                "memory.limit_in_bytes",
                "memory.memsw.limit_in_bytes",
                bytes,
            ),
        };
        group.set(memory, bytes)?;
        if group.0.join(swap).exists() {
            group.set(swap, swap_bytes)?;
        }
        Ok(group)
    }
}

/// A cgroup that this process created. Dropping it removes it, so its processes must have exited.
#[derive(Debug)]
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    fn set(&self, name: &str, value: u64) -> Result<()> {
        let file = self.0.join(name);
        fs::write(&file, value.to_string()).with_context(|| format!("writing {}", file.display()))
    }

    /// Returns a command that enters the cgroup and then runs its further arguments, because a node
    /// reads its memory limit at startup.
    pub(super) fn wrapper(&self) -> [OsString; 4] {
        let script = r#"echo $$ > "$0" && exec "$@""#;
        let processes = self.0.join("cgroup.procs");
        ["sh".into(), "-c".into(), script.into(), processes.into()]
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("failed to remove the cgroup {}: {error}", self.0.display());
        }
    }
}
