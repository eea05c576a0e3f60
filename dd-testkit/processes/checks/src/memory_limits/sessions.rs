//! Scenarios in which one node keeps extending sessions that another node considers expired.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cache::{self, EVICT};
use super::load::{Load, alongside};
use super::nodes::{Nodes, Setup};
use super::probes::check_none_lost;
use super::{Run, SMALL_LIMIT};

/// How often a session is extended within its TTL.
const EXTENSIONS_PER_TTL: u32 = 5;
/// The TTL of the sessions of a pair.
const PAIR_TTL: Duration = Duration::from_secs(15);

/// Runs `work` while a client of node `at` keeps extending the first `count` keys under `session:`
/// by `ttl`. Then waits until the nodes are equal, and checks that all of them have every session.
pub(super) fn extending(
    run: &Run,
    nodes: &mut Nodes<'_>,
    at: usize,
    count: u64,
    ttl: Duration,
    work: impl FnOnce(&mut Nodes<'_>) -> Result<()>,
) -> Result<()> {
    nodes.await_equal()?;
    let template = format!("EXPIRE session:# {}", ttl.as_secs());
    let mut extend = Load::new(nodes.client(at)?, &template);
    let mut keep = Load::new(nodes.client(at)?, "EXPIRE session:# 3600");
    let absent = extend.send_all(0..count)?;
    ensure!(absent == 0, "{absent} sessions are absent from the start");
    nodes.await_equal()?;
    let (rejected, ()) = alongside(
        |is_done| {
            let mut rejected = 0;
            while !is_done() {
                sleep(ttl / EXTENSIONS_PER_TTL);
                rejected += extend.send(0..count)?.errors;
            }
            Ok(rejected + keep.send(0..count)?.errors)
        },
        || work(nodes),
    )?;
    run.note(format!("{rejected} extensions were rejected"));
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    check_none_lost(run, nodes, "session:", count)
}

fn start_pair<'r>(run: &'r Run, options: &'static [&'static str]) -> Result<Nodes<'r>> {
    let setup = Setup {
        nodes: 2,
        limit: SMALL_LIMIT,
        options,
        has_relays: true,
        ..Setup::default()
    };
    Nodes::start(run, setup)
}

/// Cuts off the standby of a pair for two TTLs. It holds a full cache, and takes a few writes.
pub(super) fn standby_with_cache(run: &Run) -> Result<()> {
    const SESSIONS: u64 = 2000;
    const WRITES: u32 = 15;
    let mut nodes = start_pair(run, EVICT)?;
    Load::set(nodes.client(0)?, "session:", 500, "EX 3600").send_all(0..SESSIONS)?;
    cache::fill(&mut nodes, 1000)?;
    let mut standby = cache::writer(&mut nodes, 1, 1000)?;
    extending(run, &mut nodes, 0, SESSIONS, PAIR_TTL, |nodes| {
        nodes.set_isolated(1, true);
        for number in 0..u64::from(WRITES) {
            sleep(2 * PAIR_TTL / WRITES);
            standby.send_all(number..number + 1)?;
        }
        nodes.set_isolated(1, false);
        Ok(())
    })
}

/// Cuts off the idle standby of a pair for two TTLs. Sessions take 80% of its limit.
pub(super) fn idle_standby(run: &Run) -> Result<()> {
    let mut nodes = start_pair(run, &[])?;
    let mut sessions = Load::set(nodes.client(0)?, "session:", 4000, "EX 3600");
    sessions.fill_to(SMALL_LIMIT / 100 * 80)?;
    extending(run, &mut nodes, 0, sessions.next, PAIR_TTL, |nodes| {
        nodes.set_isolated(1, true);
        sleep(2 * PAIR_TTL);
        nodes.set_isolated(1, false);
        Ok(())
    })
}
