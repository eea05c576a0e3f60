//! Checks that a single faulty node cannot cause data loss.
//!
//! While clients keep writing, one node has a wrong clock, stalls, is removed, or crashes during
//! startup. No decision that this node or its peers make as a result may lose data.

use std::io::{Write, stderr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use dd_processes::cluster::{Cluster, PollTimeout, Settings, shifted_clock};

use crate::{A, B, C, D, run};

/// Number of keys in each batch of sessions.
const SESSIONS: u64 = 100;
/// A TTL in seconds that outlasts a test, but not the error of a wrong clock.
const LONG_TTL: u64 = 1800;

#[test]
fn a_wrong_clock_loses_nothing() -> Result<()> {
    if let Err(error) = shifted_clock("+0")
        && std::env::var_os("CI").is_none()
    {
        // The test runner would capture `eprintln!`.
        return Ok(writeln!(stderr(), "SKIPPED: {error}")?);
    }
    run(|settings| {
        let mut shop = Shop::start(settings)?;
        for (offset, name) in [("+2d", "ahead"), ("-50m", "behind")] {
            shop.cluster.settings.variables = shifted_clock(offset)?;
            shop.restart(A)?;
            shop.log_in(A, name, 1_800)?;
            shop.keep_writing(8)?;
            shop.check()?;
        }
        Ok(())
    })
}

#[test]
fn a_paused_node_does_not_expire_a_key_that_others_keep_extending() -> Result<()> {
    run(|settings| {
        let mut shop = Shop::start(settings)?;
        shop.cart_ttl = 15;
        shop.keep_writing(2)?;
        shop.cluster.node(A)?.signal("STOP")?;
        shop.keep_writing(18)?;
        shop.cluster.node(A)?.signal("CONT")?;
        shop.keep_writing(5)?;
        // The writes end here, and the cart must last for as long as the check takes.
        shop.cart_ttl = LONG_TTL;
        shop.keep_writing(1)?;
        shop.check()
    })
}

#[test]
fn a_node_that_was_removed_while_cut_off_brings_its_writes_back() -> Result<()> {
    run(|settings| {
        let mut shop = Shop::start(settings)?;
        shop.cluster.set_isolated(C, true);
        shop.log_in(C, "cut-off", 86_400)?;
        shop.cluster.await_down(C)?;
        shop.cluster.node(A)?.ask("remove-member c")?;
        shop.restart(A)?;
        shop.restart(B)?;
        shop.cluster.set_isolated(C, false);
        shop.keep_writing(5)?;
        shop.check()
    })
}

#[test]
fn a_new_node_that_is_killed_during_startup_loses_nothing() -> Result<()> {
    run(|settings| {
        let mut shop = Shop::start(settings)?;
        shop.cluster.begin(D)?;
        let knows_d = |response: Result<&str, &str>| response.is_ok_and(|it| it.contains("; d "));
        shop.cluster.node(A)?.request_until("members", knows_d)?;
        shop.cluster.kill(D)?;
        shop.keep_writing(5)?;
        shop.check()
    })
}

/// Three persistent nodes that hold sessions, and a cart that each write extends.
struct Shop {
    cluster: Cluster,
    sessions: u64,
    /// Number of increments to the cart.
    added: u64,
    /// The TTL that a write gives the cart, in seconds.
    cart_ttl: u64,
}

impl Shop {
    fn start(settings: Settings) -> Result<Self> {
        let mut cluster = Cluster::prepare(Settings {
            nodes: 4,
            size: Some(3),
            disks: true,
            relays: true,
            ..settings
        })?;
        cluster.spawn_together(&[A, B, C])?;
        cluster.await_connected()?;
        let mut shop = Self {
            cluster,
            sessions: 0,
            added: 0,
            cart_ttl: LONG_TTL,
        };
        shop.log_in(B, "day", 86_400)?;
        shop.log_in(B, "half-hour", 1_800)?;
        shop.keep_writing(1)?;
        shop.check()?;
        Ok(shop)
    }

    fn restart(&mut self, at: usize) -> Result<()> {
        self.cluster.node(at)?.ask("persist")?;
        self.cluster.kill(at)?;
        self.cluster.spawn(at)
    }

    /// Writes a batch of sessions on node `at` with a TTL of `ttl` seconds.
    fn log_in(&mut self, at: usize, name: &str, ttl: u64) -> Result<()> {
        let node = self.cluster.node(at)?;
        node.ask(&format!("repeat {SESSIONS} set {name}-{{i}} x"))?;
        node.ask(&format!("repeat {SESSIONS} expire {name}-{{i}} {ttl}"))?;
        self.sessions += SESSIONS;
        Ok(())
    }

    /// Increments the cart on node b for `seconds`, which leaves time for a wrong decision.
    fn keep_writing(&mut self, seconds: u64) -> Result<()> {
        for _ in 0..seconds {
            let write = format!("together add cart-1 1 ; expire cart-1 {}", self.cart_ttl);
            self.cluster.node(B)?.ask(&write)?;
            self.added += 1;
            sleep(Duration::from_secs(1));
        }
        Ok(())
    }

    /// Waits until each node has every session and the whole cart.
    fn check(&mut self) -> Result<()> {
        let expected = format!("{} keys, pn_counter {}", self.sessions + 1, self.added);
        let timeout = PollTimeout::begin();
        for at in self.cluster.alive() {
            let node = self.cluster.node(at)?;
            loop {
                // Unlike the number in the status, this list leaves out expired keys.
                let keys = node.ask("keys")?;
                let (count, _) = keys.split_once(':').context("no list of keys")?;
                let found = format!("{count}, {}", node.ask("get cart-1")?);
                if found == expected {
                    break;
                }
                timeout.wait(format_args!(
                    "{} has {found:?}, not {expected:?}",
                    node.name
                ))?;
            }
        }
        Ok(())
    }
}
