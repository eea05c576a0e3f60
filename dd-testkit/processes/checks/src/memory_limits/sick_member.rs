//! Scenarios in which one of three members is dead, paused or slow, or has a faulty disk.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::cache::{self, EVICT};
use super::faulty_disk::DiskFault;
use super::load::{Load, alongside, missing};
use super::nodes::{Nodes, Setup, holds_within, wait_until};
use super::probes::{check_none_lost, unaffected};
use super::sessions::extending;
use super::shaping::Shaper;
use super::{LIMIT, Run, SMALL_LIMIT};

/// The index of the sick member.
const SICK: usize = 2;
/// How long a fault lasts. Either kind of [`Churn`] writes more than the free memory meanwhile.
const FAULT_TIME: Duration = Duration::from_secs(40);
/// Maximum time until a node reports a fault of its disk.
const MAX_REPORT_TIME: Duration = Duration::from_secs(10);
/// Minimum time that a loading member must take, for the scenario to mean anything.
const MIN_LOADING_TIME: Duration = Duration::from_secs(10);
/// Link speeds in bytes per second. A slow link carries half of [`Churn::Expiring`].
const LOADING_RATE: u32 = 1_000_000;
const SLOW_LINK_RATE: u32 = 500_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Dead,
    Paused,
    /// The member is replaced by an empty node, which loads the data at [`LOADING_RATE`].
    Loading,
    /// The member receives at [`SLOW_LINK_RATE`].
    SlowLink,
    Disk(DiskFault),
}

impl Fault {
    /// Starts a cluster that this fault can be applied to.
    fn cluster(self, run: &Run) -> Result<Nodes<'_>> {
        let setup = Setup {
            limit: SMALL_LIMIT,
            has_relays: matches!(self, Self::Loading | Self::SlowLink),
            faulty_disk: matches!(self, Self::Disk(_)).then_some(SICK),
            ..Setup::default()
        };
        Nodes::start(run, setup)
    }

    fn begin(self, nodes: &mut Nodes<'_>) -> Result<()> {
        nodes.record("the fault begins");
        match self {
            Self::Dead => nodes.kill(SICK),
            Self::Paused => nodes.cluster.node(SICK)?.signal("STOP")?,
            Self::Loading => {
                nodes.kill(SICK);
                fs::remove_dir_all(nodes.cluster.data(SICK))?;
                nodes.cluster.set_rate(SICK, Some(LOADING_RATE));
                nodes.spawn(&[SICK])?;
            }
            Self::SlowLink => nodes.cluster.set_rate(SICK, Some(SLOW_LINK_RATE)),
            Self::Disk(fault) => nodes.faulty_disk()?.set(fault, true)?,
        }
        Ok(())
    }

    /// Checks what the sick member reports during the fault.
    fn check_status(self, run: &Run, nodes: &Nodes<'_>) -> Result<()> {
        match self {
            Self::Dead | Self::Paused | Self::SlowLink => {}
            Self::Loading => {
                let took = holds_within(FAULT_TIME, || Ok(nodes.status(SICK)?.is_caught_up()))?;
                let took = took.unwrap_or(FAULT_TIME);
                run.check(took >= MIN_LOADING_TIME, format!("loading for {took:.0?}"));
            }
            Self::Disk(fault) => {
                let kind = match fault {
                    DiskFault::Hung => "disk_stalled",
                    DiskFault::Full => "disk_fails",
                };
                let is_reported = || Ok(nodes.status(SICK)?.problems().contains(&kind));
                match holds_within(MAX_REPORT_TIME, is_reported)? {
                    Some(took) => run.note(format!("{kind} after {took:.1?}")),
                    None => run.check(false, format!("no {kind} within {MAX_REPORT_TIME:?}")),
                }
            }
        }
        Ok(())
    }

    fn end(self, nodes: &mut Nodes<'_>) -> Result<()> {
        nodes.record("the fault ends");
        match self {
            Self::Dead => nodes.spawn(&[SICK])?,
            Self::Paused => nodes.cluster.node(SICK)?.signal("CONT")?,
            Self::Loading | Self::SlowLink => nodes.cluster.set_rate(SICK, None),
            Self::Disk(fault) => nodes.faulty_disk()?.set(fault, false)?,
        }
        Ok(())
    }
}

/// A load that only fits if the nodes keep freeing memory.
#[derive(Clone, Copy)]
pub(super) enum Churn {
    /// 1 MB/s of values with a TTL of 2 s.
    Expiring,
    /// 5000 keys per second that are written and deleted.
    Deleting,
}

impl Churn {
    /// Returns the load for the first node, and its rate in keys per second.
    fn load(self, nodes: &mut Nodes<'_>) -> Result<(Load, u64)> {
        let client = nodes.client(0)?;
        Ok(match self {
            Self::Expiring => (Load::set(client, "token:", 1000, "EX 2").scattered(), 1000),
            Self::Deleting => (Load::set_and_delete(client), 5000),
        })
    }
}

/// Checks that the healthy nodes of a half-full cluster reject no write during `fault`.
pub(super) fn others_write(run: &Run, fault: Fault, churn: Churn) -> Result<()> {
    let mut nodes = fault.cluster(run)?;
    let mut users = Load::set(nodes.client(0)?, "user:", 1000, "");
    users.fill_to(SMALL_LIMIT / 2)?;
    nodes.await_equal()?;
    let (mut load, rate) = churn.load(&mut nodes)?;
    let (written, ()) = unaffected(run, &mut nodes, &[0, 1], |nodes| {
        fault.begin(nodes)?;
        alongside(
            |_| load.write_paced(rate, FAULT_TIME),
            || fault.check_status(run, nodes),
        )
    })?;
    written.check(run);
    fault.end(&mut nodes)?;
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    check_none_lost(run, &mut nodes, "user:", users.next)
}

/// Checks that the healthy nodes reject no write while a full cache turns over and a member loads
/// it. The snapshot that the source sends keeps every value that is evicted meanwhile.
pub(super) fn full_cache_loads(run: &Run) -> Result<()> {
    /// Twice what the member's link carries.
    const KEYS_PER_SECOND: u64 = 2000;
    const TIME: Duration = Duration::from_secs(60);
    let setup = Setup {
        options: EVICT,
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut load = cache::fill(&mut nodes, 1000)?;
    let written = unaffected(run, &mut nodes, &[0, 1], |nodes| {
        Fault::Loading.begin(nodes)?;
        load.write_paced(KEYS_PER_SECOND, TIME)
    })?;
    written.check(run);
    Fault::Loading.end(&mut nodes)?;
    cache::check_writable(run, &mut nodes, &mut load)
}

/// Checks that the healthy nodes reject no write while an almost full store is overwritten and a
/// member loads it. The source has no room for the snapshot that it sends.
pub(super) fn full_store_loads(run: &Run) -> Result<()> {
    const KEYS_PER_SECOND: u64 = 8000;
    const TIME: Duration = Duration::from_secs(20);
    let setup = Setup {
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut users = Load::set(nodes.client(0)?, "user:", 1000, "");
    users.fill_to(LIMIT / 100 * 90)?;
    nodes.await_equal()?;
    let mut load = Load::set(nodes.client(0)?, "user:", 1000, "").scattered_below(users.next);
    let written = unaffected(run, &mut nodes, &[0, 1], |nodes| {
        Fault::Loading.begin(nodes)?;
        load.write_paced(KEYS_PER_SECOND, TIME)
    })?;
    written.check(run);
    Fault::Loading.end(&mut nodes)?;
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    check_none_lost(run, &mut nodes, "user:", users.next)
}

/// Checks that no session is lost which only the sick member extends, while the other nodes are
/// under memory pressure.
pub(super) fn sessions_survive(run: &Run, fault: Fault) -> Result<()> {
    const SESSIONS: u64 = 200;
    const TTL: Duration = Duration::from_secs(10);
    let mut nodes = fault.cluster(run)?;
    Load::set(nodes.client(0)?, "session:", 200, "EX 3600").send_all(0..SESSIONS)?;
    Load::set(nodes.client(0)?, "user:", 1000, "").fill_to(SMALL_LIMIT / 100 * 76)?;
    let (mut load, rate) = Churn::Expiring.load(&mut nodes)?;
    extending(run, &mut nodes, SICK, SESSIONS, TTL, |nodes| {
        fault.begin(nodes)?;
        // A member whose link is slower than the writes may fill up, and then stops them.
        run.note(load.write_paced(rate, FAULT_TIME)?.to_string());
        fault.end(nodes)
    })
}

/// Restarts a member while the disk of another hangs, so that the first `fsync` to hang is that of
/// the member list. Then overwrites all keys, which a snapshot would keep.
pub(super) fn member_list_hangs(run: &Run) -> Result<()> {
    let fault = Fault::Disk(DiskFault::Hung);
    let mut nodes = fault.cluster(run)?;
    let mut users = Load::set(nodes.client(0)?, "user:", 1000, "EX 3600");
    users.fill_to(SMALL_LIMIT / 100 * 76)?;
    nodes.await_equal()?;
    nodes.await_on_disk()?;
    fault.begin(&mut nodes)?;
    nodes.kill(1);
    nodes.spawn(&[1])?;
    wait_until("the disk has stalled", || {
        Ok(nodes.status(SICK)?.problems().contains(&"disk_stalled"))
    })?;
    let keys = std::mem::take(&mut users.next);
    users
        .write_paced(keys / 10, Duration::from_secs(10))?
        .check(run);
    let resident = nodes.resident(SICK)?;
    let has_room = !nodes.status(SICK)?.problems().contains(&"memory_ceiling");
    run.check(
        has_room,
        format!("the sick member took {} MB", resident / super::MB),
    );
    fault.end(&mut nodes)?;
    nodes.await_equal().map(drop)
}

/// What happens besides the writes of [`returns_to_overwrites`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Besides {
    Nothing,
    /// Clients subscribe to keyspace notifications, which keep a snapshot.
    Notifications,
    /// A key is deleted. Its tombstone is freed under pressure, so the member has to reconcile.
    Delete,
}

/// Checks that a member catches up after a pause while small values are overwritten at random, and
/// that the others reject no write. Such writes soon copy most of a snapshot.
pub(super) fn returns_to_overwrites(run: &Run, besides: Besides) -> Result<()> {
    const KEYS_PER_SECOND: u64 = 2000;
    const PAUSE: Duration = Duration::from_secs(15);
    const MAX_CATCH_UP_TIME: Duration = Duration::from_secs(20);
    // The buffers of a sync take a tenth of the small ceiling, so `docs/memory.md` asks for more.
    // The reconciliation keeps the small limit, at which a fragmented heap would be fatal.
    let limit = match besides {
        Besides::Delete => SMALL_LIMIT,
        _ => 2 * SMALL_LIMIT,
    };
    let setup = Setup {
        limit,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut subscribers = Vec::new();
    for at in nodes
        .cluster
        .alive()
        .into_iter()
        .filter(|_| besides == Besides::Notifications)
    {
        let mut client = nodes.client(at)?;
        let reply = client.ask("CONFIG SET notify-keyspace-events Ex")?;
        ensure!(reply == "+OK", "enabling notifications: {reply}");
        let reply = client.ask("SUBSCRIBE __keyevent@0__:expired")?;
        ensure!(reply.starts_with('*'), "subscribing: {reply}");
        subscribers.push(client);
    }
    let mut load = Load::set(nodes.client(0)?, "user:", 100, "EX 3600").scattered();
    load.fill_to(limit / 100 * 80)?;
    nodes.await_equal()?;
    let keys = std::mem::take(&mut load.next);
    let (written, took) = unaffected(run, &mut nodes, &[0, 1], |nodes| {
        Fault::Paused.begin(nodes)?;
        alongside(
            |is_done| load.write_paced_until(KEYS_PER_SECOND, |count| count >= keys || is_done()),
            || {
                if besides == Besides::Delete {
                    Load::set_and_delete(nodes.client(0)?).send_all(0..1)?;
                }
                sleep(PAUSE);
                Load::set(nodes.client(0)?, "missed:", 100, "").send_all(0..1)?;
                Fault::Paused.end(nodes)?;
                holds_within(MAX_CATCH_UP_TIME, || {
                    Ok(missing(nodes.client(SICK)?, "missed:", 1)? == 0)
                })
            },
        )
    })?;
    written.check(run);
    match took {
        Some(took) => run.note(format!("caught up after {took:.1?}")),
        None => run.check(false, format!("behind after {MAX_CATCH_UP_TIME:?}")),
    }
    nodes.await_equal().map(drop)
}

/// Sends `sessions`, each with a `WAIT`, for `time`. Checks that all are confirmed, and returns their
/// number.
fn confirm_sessions(run: &Run, sessions: &mut Load, time: Duration) -> Result<u64> {
    let (began, mut count, mut unconfirmed) = (Instant::now(), 0, 0);
    while began.elapsed() < time {
        unconfirmed += sessions.send_all(count..=count)?;
        count += 1;
        sleep(Duration::from_millis(100));
    }
    run.check(
        unconfirmed == 0,
        format!("{unconfirmed} of {count} sessions unconfirmed"),
    );
    Ok(count)
}

/// Checks that two nodes keep confirming each other's writes while their own hosts queue the packets
/// for the third.
pub(super) fn shaped_link(run: &Run) -> Result<()> {
    /// In bytes per second. The link needs about a second to drain a full send buffer.
    const LINK_RATE: u32 = 125_000;
    const KEYS_PER_SECOND: u64 = 2000;
    const KEYS: u64 = 20_000;
    const TIME: Duration = Duration::from_secs(35);
    let shaper = Shaper::new()?;
    let mut nodes = Nodes::start(run, Setup::default())?;
    Load::set(nodes.client(0)?, "user:", 1000, "").send_all(0..KEYS)?;
    nodes.await_equal()?;
    let mut load = Load::set(nodes.client(0)?, "user:", 1000, "").scattered_below(KEYS);
    let mut sessions = Load::new(nodes.client(0)?, "SET session:# 1;WAIT 1 2000");
    shaper.limit(nodes.cluster.listen[SICK].port(), LINK_RATE)?;
    let (written, count) = alongside(
        |is_done| load.write_paced_until(KEYS_PER_SECOND, |_| is_done()),
        || confirm_sessions(run, &mut sessions, TIME),
    )?;
    run.check(written.replies.errors == 0, written.to_string());
    shaper.remove_limit()?;
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    check_none_lost(run, &mut nodes, "session:", count)
}

/// Checks that a member that was paused in the middle of a commit does not tell the others that its
/// disk fails. The pause spans the time at which it first publishes its profile.
pub(super) fn paused_during_commit(run: &Run) -> Result<()> {
    const COMMIT_TIME: Duration = Duration::from_millis(1500);
    const PAUSE: Duration = Duration::from_secs(7);
    const REPORT_TIME: Duration = Duration::from_secs(5);
    let hung = Fault::Disk(DiskFault::Hung);
    let mut nodes = hung.cluster(run)?;
    hung.begin(&mut nodes)?;
    Load::set(nodes.client(0)?, "user:", 100, "").send_all(0..1)?;
    sleep(COMMIT_TIME);
    Fault::Paused.begin(&mut nodes)?;
    hung.end(&mut nodes)?;
    sleep(PAUSE);
    Fault::Paused.end(&mut nodes)?;
    let is_reported = || Ok(nodes.status(0)?.problems().contains(&"disk_fails"));
    let reports = u8::from(holds_within(REPORT_TIME, is_reported)?.is_some());
    run.check(reports == 0, format!("{reports} false reports"));
    nodes.await_equal().map(drop)
}

/// Checks that two nodes keep confirming each other's writes while a member returns to their busy
/// cache of small values, which makes all three shrink it.
pub(super) fn returns_to_full_cache(run: &Run) -> Result<()> {
    const KEYS_PER_SECOND: u64 = 5000;
    const PAUSE: Duration = Duration::from_secs(15);
    const TIME: Duration = Duration::from_secs(25);
    let setup = Setup {
        options: EVICT,
        container_percent: 250,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut load = cache::fill(&mut nodes, 100)?;
    let mut sessions = Load::new(nodes.client(1)?, "SET session:# 1;WAIT 1 5000");
    Fault::Paused.begin(&mut nodes)?;
    let (written, count) = alongside(
        |is_done| load.write_paced_until(KEYS_PER_SECOND, |_| is_done()),
        || {
            sleep(PAUSE);
            Fault::Paused.end(&mut nodes)?;
            confirm_sessions(run, &mut sessions, TIME)
        },
    )?;
    run.check(written.replies.errors == 0, written.to_string());
    cache::check_writable(run, &mut nodes, &mut load)?;
    check_none_lost(run, &mut nodes, "session:", count)
}

/// Checks that two nodes with a full cache reject no write while they take several times what the
/// third member's link carries. Each transfer to that member is abandoned until the cache shrinks.
pub(super) fn full_cache_outruns_link(run: &Run) -> Result<()> {
    const KEYS_PER_SECOND: u64 = 3000;
    const TIME: Duration = Duration::from_secs(60);
    let setup = Setup {
        options: EVICT,
        container_percent: 250,
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut first = cache::fill(&mut nodes, 1000)?;
    let mut second = cache::writer(&mut nodes, 1, 1000)?;
    Fault::SlowLink.begin(&mut nodes)?;
    let (one, other) = alongside(
        |_| first.write_paced(KEYS_PER_SECOND, TIME),
        || second.write_paced(KEYS_PER_SECOND, TIME),
    )?;
    for written in [one, other] {
        run.check(written.replies.errors == 0, written.to_string());
    }
    Fault::SlowLink.end(&mut nodes)?;
    cache::check_writable(run, &mut nodes, &mut first)
}
