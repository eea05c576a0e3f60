//! Slows the packets to one node with the kernel's traffic shaping, in a private network namespace.
//!
//! Unlike with a relay, the queued packets stay in the send buffer of the sender's socket.

use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The loopback device of a network namespace that only the current scenario uses.
pub(super) struct Shaper(());

impl Shaper {
    /// Moves the calling thread into a new namespace. The nodes and threads that it starts
    /// afterwards are in there too.
    pub(super) fn new() -> Result<Self> {
        unshare_network().context("creating a network namespace, which needs root")?;
        run("ip", "link set lo up")?;
        Ok(Self(()))
    }

    /// Limits the UDP traffic to `port` to `rate` bytes per second, with the default queue length.
    pub(super) fn limit(&self, port: u16, rate: u32) -> Result<()> {
        run("tc", "qdisc add dev lo root handle 1: htb")?;
        let class = format!("class add dev lo parent 1: classid 1:1 htb rate {rate}bps");
        run("tc", &class)?;
        let filter = format!(
            "filter add dev lo parent 1: protocol ip u32 match ip protocol 17 0xff \
             match ip dport {port} 0xffff flowid 1:1"
        );
        run("tc", &filter)
    }

    pub(super) fn remove_limit(&self) -> Result<()> {
        run("tc", "qdisc del dev lo root")
    }
}

#[cfg(target_os = "linux")]
fn unshare_network() -> Result<()> {
    Ok(nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?)
}

#[cfg(not(target_os = "linux"))]
fn unshare_network() -> Result<()> {
    anyhow::bail!("this check requires Linux")
}

fn run(program: &str, arguments: &str) -> Result<()> {
    let output = Command::new(program).args(arguments.split(' ')).output();
    let output = output.with_context(|| format!("starting {program}: install iproute2"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments}: {error}");
    Ok(())
}
