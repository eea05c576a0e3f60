//! Checks that a single faulty node cannot cause data loss.
//!
//! While clients keep writing, one node has a wrong clock, stalls, is removed, or crashes during
//! startup. No decision that this node or its peers make as a result may lose data.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dd_testkit::process::signal;

use super::Environment;
use xtask::cluster::{Cluster, NAMES, PollTimeout, Settings};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const KEYS: u64 = 100;

pub(super) fn lose_nothing(env: &Environment) -> Result<String> {
    let place = tempfile::tempdir().context("creating a directory")?;
    let clock = Clock::new(place.path(), &env.program)?;
    let mut cluster = Cluster::prepare(Settings {
        disks: true,
        program: Some(clock.program.clone()),
        ..env.settings(4)
    })?;
    [A, B, C].iter().try_for_each(|at| cluster.spawn(*at))?;
    cluster.await_connected()?;
    let mut written = Written::default();
    cluster.node(A)?.ask("expire-idle cart- 15")?;
    written.sessions(&mut cluster, B, "day", 86_400)?;
    written.sessions(&mut cluster, B, "half-hour", 1_800)?;

    for (ahead, name) in [("+2d", "ahead"), ("-50m", "behind")] {
        cluster.node(A)?.ask("persist")?;
        cluster.kill(A)?;
        clock.set(ahead)?;
        cluster.spawn(A)?;
        clock.set("")?;
        written.sessions(&mut cluster, A, name, 1_800)?;
        written.check(
            &mut cluster,
            8,
            &format!("a started with a clock offset of {ahead}"),
        )?;
    }

    // Suspend node a for longer than the cart's idle timeout, while its peers keep writing the
    // cart. Node a must not expire the cart based on its stale state.
    let process = cluster.node(A)?.process.child.id();
    signal(process, "STOP")?;
    let paused = written.fill(&mut cluster, 18);
    signal(process, "CONT")?;
    paused?;
    written.check(&mut cluster, 5, "a was paused for 18 s")?;

    cluster.set_isolated(C, true);
    written.sessions(&mut cluster, C, "cut-off", 86_400)?;
    let is_down =
        |response: Result<&str, &str>| response.is_ok_and(|response| response.contains("c down"));
    cluster.node(A)?.request_until("members", is_down)?;
    cluster.node(A)?.ask("remove-member c")?;
    for at in [A, B] {
        cluster.node(at)?.ask("persist")?;
        cluster.kill(at)?;
        cluster.spawn(at)?;
    }
    cluster.set_isolated(C, false);
    written.check(
        &mut cluster,
        5,
        "c was removed while partitioned, and a and b restarted",
    )?;

    cluster.begin(D)?;
    sleep(Duration::from_millis(50));
    cluster.kill(D)?;
    written.check(&mut cluster, 5, "d was killed during startup")?;
    Ok(format!("none of {} keys was lost", written.keys))
}

/// The expected number of keys, and the number of increments to the cart.
#[derive(Default)]
struct Written {
    keys: u64,
    added: u64,
}

impl Written {
    /// Writes a batch of keys on node `at` with a TTL of `ttl` seconds.
    fn sessions(&mut self, cluster: &mut Cluster, at: usize, name: &str, ttl: u64) -> Result<()> {
        let node = cluster.node(at)?;
        node.ask(&format!("repeat {KEYS} set {name}-{{i}} x"))?;
        node.ask(&format!("repeat {KEYS} expire {name}-{{i}} {ttl}"))?;
        self.keys += KEYS;
        Ok(())
    }

    /// Increments the cart on node b once per second. The cart has an idle timeout of 15 s.
    fn fill(&mut self, cluster: &mut Cluster, seconds: u64) -> Result<()> {
        for _ in 0..seconds {
            cluster.node(B)?.ask("add cart-1 1")?;
            self.keys += u64::from(self.added == 0);
            self.added += 1;
            sleep(Duration::from_secs(1));
        }
        Ok(())
    }

    /// Keeps writing for `seconds`, which gives the nodes time to make a wrong decision, then
    /// checks that each node has every key.
    fn check(&mut self, cluster: &mut Cluster, seconds: u64, after: &str) -> Result<()> {
        self.fill(cluster, seconds)?;
        let timeout = PollTimeout::begin();
        for at in [A, B, C] {
            loop {
                let (keys, cart) = (
                    cluster.number(at, "keys")?,
                    cluster.node(at)?.ask("get cart-1")?,
                );
                let is_whole = keys == self.keys && cart.ends_with(&format!(" {}", self.added));
                if is_whole {
                    break;
                }
                timeout.wait(format_args!(
                    "{after}: {} has {keys} of {} keys, and reports {cart:?} after {} increments",
                    NAMES[at], self.keys, self.added
                ))?;
            }
        }
        ensure!(self.keys > 0, "nothing was written");
        Ok(())
    }
}

/// A wrapper script that runs `dd-node` with a shifted wall clock.
struct Clock {
    program: PathBuf,
    ahead: PathBuf,
}

impl Clock {
    fn new(folder: &Path, node: &Path) -> Result<Self> {
        let folders = fs::read_dir("/usr/lib").context("reading /usr/lib")?;
        let library = folders.flatten().map(|folder| folder.path());
        let mut library = library.map(|folder| folder.join("faketime/libfaketime.so.1"));
        let library = library.find(|library| library.exists());
        let library =
            library.context("this scenario requires libfaketime: `apt-get install faketime`")?;
        let (program, ahead) = (folder.join("dd-node"), folder.join("ahead"));
        let (library, node) = (library.display(), node.display());
        let script = format!(
            "#!/bin/sh\n\
             FAKETIME=$(cat '{}')\n\
             if [ -n \"$FAKETIME\" ]; then\n\
             export FAKETIME FAKETIME_DONT_FAKE_MONOTONIC=1 LD_PRELOAD='{library}'\n\
             fi\n\
             exec '{node}' \"$@\"\n",
            ahead.display()
        );
        fs::write(&program, script).context("writing a script")?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        let clock = Self { program, ahead };
        clock.set("")?;
        Ok(clock)
    }

    /// Sets the clock offset, such as `+2d`, for nodes that are started from now on.
    fn set(&self, ahead: &str) -> Result<()> {
        fs::write(&self.ahead, ahead).context("setting a clock")
    }
}
