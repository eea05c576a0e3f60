//! Scenarios with keys that expire or are evicted, while members are down, isolated or have a wrong
//! clock.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dd_processes::cluster::{info, shifted_clock};

use super::load::{Load, missing};
use super::nodes::{Nodes, Setup};
use super::probes::{await_writable, check_none_lost, ensure_full, unaffected};
use super::{MB, Run};

/// How long to wait for a node to wrongly delete keys that it considers expired, before checking
/// that it has not.
const TIME_TO_ERR: Duration = Duration::from_secs(20);

/// Writes 2.5 MB/s of `size`-byte values with a 10 s TTL while one of `count` nodes is down,
/// and then restarts that node with its old data.
pub(super) fn churn(run: &Run, size: usize, count: usize) -> Result<()> {
    let mut nodes = Nodes::start(
        run,
        Setup {
            nodes: count,
            ..Setup::default()
        },
    )?;
    let (last, rate) = (count - 1, 2_500_000 / size as u64);
    let mut load = Load::set(nodes.client(0)?, "k", size, "EX 10");
    load.write_paced(rate, Duration::from_secs(10))?.check(run);
    nodes.kill(last);
    let survivors = nodes.cluster.alive();
    let written = unaffected(run, &mut nodes, &survivors, |_| {
        load.write_paced(rate, Duration::from_secs(50))
    })?;
    written.check(run);
    run.note(format!("{} MB stored at the end", load.data()? / MB));
    let began = Instant::now();
    nodes.spawn(&[last])?;
    nodes.await_equal()?;
    let took = began.elapsed();
    run.check(
        took <= Duration::from_secs(30),
        format!("equal {took:.1?} after the restart"),
    );
    Ok(())
}

/// Like [`churn`], with all nodes up and key names in random order. Every disk commit then keeps a
/// copy of much of the store, so a node may reject some writes, but it must not be killed.
pub(super) fn random_keys(run: &Run) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut load = Load::set(nodes.client(0)?, "k", 100, "EX 10").scattered();
    let written = load.write_paced(25_000, Duration::from_secs(40))?;
    let is_ok = written.replies.errors < written.commands / 10;
    run.check(is_ok, written.to_string());
    nodes.await_equal().map(drop)
}

/// Fills the store with keys that expire, and kills a member.
pub(super) fn full_store(run: &Run) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    Load::set(nodes.client(0)?, "k", 1000, "EX 20").fill()?;
    let last_deadline = Instant::now() + Duration::from_secs(20);
    nodes.kill(2);
    ensure_full(&mut nodes)?;
    sleep(last_deadline.saturating_duration_since(Instant::now()));
    let took = await_writable(&mut nodes)?;
    let figure = format!("writes worked {took:.1?} after the last deadline");
    run.check(took <= Duration::from_secs(5), figure);
    Ok(())
}

/// Checks that a wrong clock loses no keys. Restarts one node of an almost full cluster on its own,
/// with its clock so far ahead that all keys appear expired.
pub(super) fn wrong_clock(run: &Run) -> Result<()> {
    const SESSIONS: u64 = 150_000;
    let clock = shifted_clock("+2d")?;
    let mut nodes = Nodes::start(
        run,
        Setup {
            limit: 1000 * MB,
            ..Setup::default()
        },
    )?;
    let mut load = Load::set(nodes.client(0)?, "session", 1000, "EX 86400");
    load.send_all(0..SESSIONS)?;
    nodes.setup.limit = load.data()? / 9 * 10;
    run.note(format!("limit: {} MB", nodes.setup.limit / MB));
    nodes.stop_all()?;

    nodes.cluster.settings.variables = clock;
    nodes.spawn(&[2])?;
    let hidden = missing(nodes.client(2)?, "session", 1)?;
    ensure!(hidden == 1, "the wrong clock had no effect");
    sleep(TIME_TO_ERR);
    nodes.cluster.settings.variables.clear();
    nodes.spawn(&[0, 1])?;
    nodes.cluster.await_connected()?;
    sleep(TIME_TO_ERR);
    nodes.kill(2);
    nodes.spawn(&[2])?;
    nodes.await_equal()?;
    check_none_lost(run, &mut nodes, "session", SESSIONS)
}

/// Isolates a node of an almost full cluster until its sessions expire, while the other nodes
/// extend them.
pub(super) fn isolated_node(run: &Run) -> Result<()> {
    const TTL: Duration = Duration::from_secs(40);
    let mut nodes = Nodes::start(
        run,
        Setup {
            has_relays: true,
            ..Setup::default()
        },
    )?;
    let options = format!("EX {}", TTL.as_secs());
    let mut load = Load::set(nodes.client(0)?, "session", 1000, &options);
    load.fill_to(90 * MB)?;
    let last_deadline = Instant::now() + TTL;
    nodes.await_equal()?;
    nodes.set_isolated(2, true);
    let mut extend = Load::new(nodes.client(0)?, "EXPIRE session# 86400");
    let late = extend.send_all(0..load.next)?;
    ensure!(
        late == 0,
        "this machine is too slow: {late} sessions expired before their extension"
    );
    sleep((last_deadline + TIME_TO_ERR).saturating_duration_since(Instant::now()));
    nodes.set_isolated(2, false);
    nodes.await_equal()?;
    check_none_lost(run, &mut nodes, "session", load.next)
}

/// Writes 300 MB at 10 MB/s under a prefix that may be evicted.
pub(super) fn eviction(run: &Run, is_one_down: bool) -> Result<()> {
    const OTHER_KEYS: u64 = 10_000;
    let mut nodes = Nodes::start(
        run,
        Setup {
            options: &["--evict", "c:"],
            ..Setup::default()
        },
    )?;
    // These keys are never used, but must survive because `--evict` does not cover their prefix.
    Load::set(nodes.client(0)?, "lock", 100, "EX 1800").send_all(0..OTHER_KEYS)?;
    nodes.await_equal()?;
    if is_one_down {
        nodes.kill(2);
    }
    let mut load = Load::set(nodes.client(0)?, "c:", 2000, "EX 3600");
    let alive = nodes.cluster.alive();
    let written = unaffected(run, &mut nodes, &alive, |_| {
        load.write_paced(5000, Duration::from_secs(30))
    })?;
    written.check(run);
    nodes.await_equal()?;
    let kept = load.next - missing(nodes.client(0)?, "c:", load.next)?;
    let evicted = info(&mut nodes.client(0)?, "stats", "evicted_keys")?;
    run.note(format!(
        "{kept} of {} keys stay; a evicted {evicted}",
        load.next
    ));
    let data = load.data()?;
    run.check(data >= 70 * MB, format!("{} MB stay", data / MB));
    check_none_lost(run, &mut nodes, "lock", OTHER_KEYS)
}
