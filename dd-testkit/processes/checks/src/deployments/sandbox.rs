//! A throw-away Debian system with its own root directory, processes, mounts and cgroups, and a
//! network without a route out. The kernel's global settings are read-only in it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use dd_processes::cargo::root;

/// Installs the system in `root` and the Kubernetes programs in `tools`.
const PREPARE: &str = r#"
micromamba create -y -q -p "$PWD/tools" -c conda-forge kubernetes-server kubernetes-node \
    kubernetes-client kubernetes-helm etcd coredns cni-plugins
debootstrap --variant=minbase trixie root
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin root/usr/sbin/policy-rc.d
cp /etc/hosts /etc/resolv.conf root/etc/
mount -t proc proc root/proc
chroot root apt-get update -qq
DEBIAN_FRONTEND=noninteractive chroot root apt-get install -y -qq --no-install-recommends systemd \
    systemd-sysv dbus sudo iproute2 nftables iptables procps curl openssl ca-certificates redis-tools \
    busybox-static containerd runc docker.io docker-cli docker-buildx docker-compose \
    systemd-container conntrack prometheus promtool prometheus-redis-exporter jq haproxy
rm root/usr/sbin/policy-rc.d"#;

/// The first process of the sandbox. It exits when its input closes, which ends all the others.
const INIT: &str = r#"
tools=$PWD/tools
mount --bind root root; cd root
rm -rf steps var/lib/{kubelet,docker,cni} var/log/{pods,containers}
mkdir -p source opt/k8s old steps
install "$NODE" opt/dd-node
mount --bind -o ro "$SOURCE" source
mount --bind -o ro "$tools" opt/k8s
mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
if [ -d /sys/fs/cgroup/memory ]; then
    mount -t tmpfs tmpfs sys/fs/cgroup
    for c in $(cut -d: -f2 /proc/self/cgroup); do
        mkdir "sys/fs/cgroup/${c#name=}"
        mount -t cgroup -o "${c/#name=/none,name=}" cgroup "sys/fs/cgroup/${c#name=}"
    done
else
    mount -t cgroup2 cgroup2 sys/fs/cgroup
fi
for folder in run dev; do mount -t tmpfs -o mode=755 tmpfs $folder; done
cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev/
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . old
hash -r; export PATH=/usr/sbin:/usr/bin
umount -l /old
mount --make-rshared /
hostname box
printf '127.0.0.1 localhost box\n::1 localhost\n' > /etc/hosts
echo 'nameserver 127.0.0.1' > /etc/resolv.conf
ip link set lo up
echo ready
exec tini-static -- cat"#;

/// Precedes every step. `eventually` retries a command for two minutes, `fails` negates one (`!`
/// would not stop the step), and `start` runs a server.
const PRELUDE: &str = r#"cd /steps
export HOME=/steps KUBECONFIG=/steps/admin.conf PATH=/usr/sbin:/usr/bin:/opt/k8s/bin
if [ -f redis-password ]; then export REDISCLI_AUTH=$(cat redis-password); fi
eventually() { local end=$((SECONDS + 120)); until eval "$1" > /dev/null 2>&1; do [ $SECONDS -lt $end ] || { eval "$1"; return; }; sleep 1; done; }
fails() { if "$@"; then return 1; fi; }
start() { setsid "$@" > "/steps/$1.log" 2>&1 < /dev/null & }
set -x
"#;

/// Installs the sandbox's system in `dir`, unless it is there. Only this step uses the network.
pub(super) fn prepare(dir: &Path) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "run this as root");
    let stamp = dir.join("prepared");
    if stamp.exists() {
        ensure!(
            fs::read_to_string(&stamp)? == PREPARE,
            "the sandbox needs other programs now: empty {} and retry",
            dir.display()
        );
    } else {
        fs::create_dir_all(dir)?;
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "bash", "-ec", PREPARE]);
        let is_done = shell.current_dir(dir).status()?.success();
        ensure!(
            is_done,
            "install debootstrap and micromamba, empty {} and retry",
            dir.display()
        );
        fs::write(stamp, PREPARE)?;
    }
    Ok(())
}

/// A running sandbox. Dropping it ends its processes and removes its cgroups.
pub(super) struct Sandbox {
    dir: PathBuf,
    /// A new cgroup below our own, in each hierarchy.
    groups: Vec<String>,
    unshare: Option<Child>,
}

impl Sandbox {
    /// Starts the system in `dir`, with the checkout at `/source` and `node` at `/opt/dd-node`.
    pub(super) fn start(dir: &Path, node: &Path) -> Result<Self> {
        let mut sandbox = Self {
            dir: dir.to_owned(),
            groups: Vec::new(),
            unshare: None,
        };
        let is_hybrid = Path::new("/sys/fs/cgroup/unified").exists();
        for line in fs::read_to_string("/proc/self/cgroup")?.lines() {
            let mut fields = line.splitn(3, ':').skip(1);
            let (controller, own) = fields.next().zip(fields.next()).context("invalid cgroup")?;
            let hierarchy = match controller {
                "" if is_hybrid => "unified",
                name => name.trim_start_matches("name="),
            };
            let parent = format!("/sys/fs/cgroup/{hierarchy}{own}");
            let group = format!("{parent}/dd-deployments-{}", std::process::id());
            fs::create_dir(&group).with_context(|| format!("creating {group}"))?;
            sandbox.groups.push(group.clone());
            if hierarchy == "cpuset" {
                for file in ["cpuset.cpus", "cpuset.mems"] {
                    fs::write(
                        format!("{group}/{file}"),
                        fs::read(format!("{parent}/{file}"))?,
                    )?;
                }
            }
        }
        let mut unshare =
            sandbox.command("unshare --pid --fork --kill-child --mount --net --uts --ipc --cgroup");
        unshare
            .args(["bash", "-ec", INIT])
            .env("NODE", node)
            .env("SOURCE", root());
        let unshare = unshare
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = sandbox.unshare.insert(unshare).stdout.take();
        let line = BufReader::new(output.context("no output")?).lines().next();
        ensure!(line.transpose()?.is_some(), "the sandbox failed to start");
        Ok(sandbox)
    }

    /// Returns the host's path of `/steps`, where the steps run.
    pub(super) fn steps_dir(&self) -> PathBuf {
        self.dir.join("root/steps")
    }

    /// Runs the shell commands `script` in the sandbox, and fails at the first one that fails.
    pub(super) fn step(&self, name: &str, script: &str) -> Result<()> {
        let begin = Instant::now();
        let unshare = self.unshare.as_ref().context("not started")?.id();
        let init = fs::read_to_string(format!("/proc/{unshare}/task/{unshare}/children"))?;
        let mut shell = self.command(&format!("nsenter --all --target {} env -i", init.trim()));
        shell.args([
            "timeout",
            "600",
            "bash",
            "-ec",
            &format!("{PRELUDE}{script}"),
        ]);
        let path = self.steps_dir().join("step.log");
        let log = fs::File::create(&path)?;
        let status = shell
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()?;
        ensure!(
            status.success(),
            "{name} failed:\n{}",
            String::from_utf8_lossy(&fs::read(path)?)
        );
        println!("  ok  {name} ({} s)", begin.elapsed().as_secs());
        Ok(())
    }

    /// Returns a command that enters the sandbox's cgroups and runs `words`.
    fn command(&self, words: &str) -> Command {
        let enter = r#"for group in $0; do echo $$ > "$group/cgroup.procs"; done; exec "$@""#;
        let mut shell = Command::new("sh");
        shell.args(["-ec", enter, &self.groups.join(" ")]);
        shell.args(words.split(' ')).current_dir(&self.dir);
        shell
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Waiting closes the input of the first process.
        if let Some(Err(error)) = self.unshare.as_mut().map(Child::wait) {
            eprintln!("failed to stop the sandbox: {error}");
        }
        for group in &self.groups {
            let mut find = Command::new("find");
            let removed = find
                .args([group, "-depth", "-type", "d", "-delete"])
                .status();
            if !removed.is_ok_and(|status| status.success()) {
                eprintln!("failed to remove the cgroup {group}");
            }
        }
    }
}
