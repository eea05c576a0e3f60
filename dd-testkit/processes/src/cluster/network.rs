//! Network namespaces connected by a bridge, managed with iproute2's `ip` command.

use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, ensure};

/// A network with one namespace and one address per host. Dropping it deletes the namespaces.
pub struct Network {
    /// Prefix of the namespace names, so that concurrent networks do not collide.
    prefix: String,
    hosts: usize,
}

/// Runs a batch of `ip` commands, one per line, optionally inside `namespace`.
fn ip(namespace: Option<&str>, lines: &str) -> Result<()> {
    let mut command = Command::new("ip");
    if let Some(namespace) = namespace {
        command.args(["-netns", namespace]);
    }
    let child = command.args(["-batch", "-"]).stdin(Stdio::piped()).spawn();
    let mut child = child.context("starting ip (from the iproute2 package)")?;
    let mut input = child.stdin.take().context("ip has no stdin")?;
    input.write_all(lines.as_bytes())?;
    drop(input);
    ensure!(child.wait()?.success(), "ip failed; it requires root");
    Ok(())
}

/// Moves the calling thread into `namespace`.
#[cfg(target_os = "linux")]
fn enter(namespace: &str) -> Result<()> {
    let file = std::fs::File::open(format!("/run/netns/{namespace}"))?;
    Ok(nix::sched::setns(
        file,
        nix::sched::CloneFlags::CLONE_NEWNET,
    )?)
}

#[cfg(not(target_os = "linux"))]
fn enter(_: &str) -> Result<()> {
    anyhow::bail!("network namespaces need Linux")
}

impl Network {
    /// Creates a network of `hosts` hosts. Needs root.
    pub fn new(hosts: usize) -> Result<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("dd{}-{number}", std::process::id());
        let network = Self { prefix, hosts };
        let hub = network.hub();
        ip(None, &format!("netns add {hub}\n"))?;
        ip(
            Some(&hub),
            "link add bridge type bridge\nlink set bridge up\n",
        )?;
        for at in 0..hosts {
            let (name, address) = (network.name(at), network.address(at));
            ip(None, &format!("netns add {name}\n"))?;
            ip(
                Some(&name),
                &format!(
                    "link add eth0 type veth peer name v{at} netns {hub}\naddr add {address}/16 dev eth0\n\
                     link set eth0 up\nlink set lo up\n"
                ),
            )?;
            ip(
                Some(&hub),
                &format!("link set v{at} master bridge\nlink set v{at} up\n"),
            )?;
        }
        Ok(network)
    }

    /// Returns the number of hosts.
    pub fn hosts(&self) -> usize {
        self.hosts
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.prefix)
    }

    /// Returns the name of the namespace of host `at`.
    pub fn name(&self, at: usize) -> String {
        format!("{}-{at}", self.prefix)
    }

    /// Returns the words that run a further command line on host `at`, in the same process.
    pub fn wrapper(&self, at: usize) -> [String; 4] {
        ["ip", "netns", "exec", &self.name(at)].map(str::to_owned)
    }

    /// Returns the address of host `at`.
    pub fn address(&self, at: usize) -> Ipv4Addr {
        let [.., high, low] = (at as u32 + 1).to_be_bytes();
        Ipv4Addr::new(10, 77, high, low)
    }

    /// Runs a batch of `ip` commands on host `at`, one per line.
    pub fn configure(&self, at: usize, lines: &str) -> Result<()> {
        ip(Some(&self.name(at)), lines)
    }

    /// Runs `work` on host `at`. The sockets that it creates stay in that namespace.
    pub fn run_on<T: Send>(&self, at: usize, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let work = || enter(&self.name(at)).and_then(|()| work());
        let result = std::thread::scope(|scope| scope.spawn(work).join());
        result.map_err(|_| anyhow!("a thread on host {at} has panicked"))?
    }

    /// Takes the link of host `at` down, or brings it back up.
    pub fn cut(&self, at: usize, is_cut: bool) -> Result<()> {
        let state = if is_cut { "down" } else { "up" };
        ip(Some(&self.hub()), &format!("link set v{at} {state}\n"))
    }

    /// Limits the traffic to host `at` to `rate` bytes per second, or lifts that limit.
    pub fn limit(&self, at: usize, rate: Option<u32>) -> Result<()> {
        let queue = match rate {
            Some(rate) => format!("tbf rate {rate}bps burst 16kb latency 100ms"),
            None => "pfifo".to_owned(),
        };
        let words = format!("-netns {} qdisc replace dev v{at} root {queue}", self.hub());
        let status = Command::new("tc").args(words.split(' ')).status();
        let status = status.context("starting tc (from the iproute2 package)")?;
        ensure!(status.success(), "tc {words} failed");
        Ok(())
    }

    /// Silently drops all packets between the hosts `a` and `b`, or stops doing so.
    pub fn cut_between(&self, a: usize, b: usize, is_cut: bool) -> Result<()> {
        [(a, b), (b, a)].into_iter().try_for_each(|(from, to)| {
            let to = self.address(to);
            // No interface has this hardware address.
            let line = match is_cut {
                true => format!("neigh replace {to} lladdr 02:00:00:00:00:00 dev eth0\n"),
                false => format!("neigh del {to} dev eth0\n"),
            };
            ip(Some(&self.name(from)), &line)
        })
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let names = (0..self.hosts).map(|at| self.name(at)).chain([self.hub()]);
        for name in names {
            // Ignore errors, because the namespace may never have been created.
            let mut gone = Command::new("ip");
            let _ = gone
                .args(["netns", "del", &name])
                .stderr(Stdio::null())
                .status();
        }
    }
}
