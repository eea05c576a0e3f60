//! Scenarios in which a node has much to catch up on: it was away, or has just joined.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use dd_processes::cluster::NAMES;
use dd_testkit::redis::Client;

use super::load::{Load, alongside, missing};
use super::nodes::{Nodes, Setup, wait_until};
use super::probes::{check_none_lost, unaffected};
use super::{LIMIT, MB, Run};

/// The index of the node that falls behind.
const BEHIND: usize = 2;
const MAJORITY: &[usize] = &[0, 1];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    CutOff,
    Stopped,
}

fn start(run: &Run, limit: u64) -> Result<Nodes<'_>> {
    let setup = Setup {
        limit,
        has_relays: true,
        ..Setup::default()
    };
    Nodes::start(run, setup)
}

/// Stores `bytes` of data, and replaces all of it on the nodes of one `side` while the third node is
/// away. Returns the cluster, with that node still away, and the number of keys under `order:`.
fn replace_all<'r>(
    run: &'r Run,
    bytes: u64,
    absence: Absence,
    side: &[usize],
) -> Result<(Nodes<'r>, u64)> {
    const SIZE: usize = 4000;
    let writer = side[0];
    let mut nodes = start(run, LIMIT)?;
    let mut old = Load::set(nodes.client(0)?, "cart:", SIZE, "");
    old.fill_to(bytes)?;
    nodes.await_equal()?;
    nodes.await_on_disk()?;
    match absence {
        Absence::CutOff => nodes.cut_off(BEHIND)?,
        Absence::Stopped => nodes.take_down(BEHIND)?,
    }
    Load::new(nodes.client(writer)?, "DEL cart:#").send_all(0..old.next)?;
    let mut new = Load::set(nodes.client(writer)?, "order:", SIZE, "");
    new.write_new(old.next)?;
    // Under memory pressure the tombstones are collected, which forces a reconciliation.
    let mut filler = Load::set(nodes.client(writer)?, "filler:", SIZE, "");
    filler.fill_to(LIMIT / 100 * 80)?;
    for at in side {
        wait_until("the tombstones are collected", || {
            Ok(nodes.cluster.node(*at)?.number("records")? == 0)
        })?;
    }
    Load::new(nodes.client(writer)?, "DEL filler:#").send_all(0..filler.next)?;
    nodes.await_equal_among(side)?;
    nodes.await_on_disk()?;
    Ok((nodes, new.next))
}

/// Checks that the nodes have converged on the `count` keys that [`replace_all`] wrote last.
fn check_replaced(run: &Run, nodes: &mut Nodes<'_>, count: u64) -> Result<()> {
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    let back = count - missing(nodes.client(BEHIND)?, "cart:", count)?;
    ensure!(back == 0, "{back} deleted keys are back");
    check_none_lost(run, nodes, "order:", count)
}

/// Checks that a node catches up by itself after all `bytes` of the data were replaced.
pub(super) fn replaced(run: &Run, bytes: u64, absence: Absence) -> Result<()> {
    let (mut nodes, count) = replace_all(run, bytes, absence, MAJORITY)?;
    match absence {
        Absence::CutOff => nodes.set_isolated(BEHIND, false),
        Absence::Stopped => nodes.spawn(&[BEHIND])?,
    }
    check_replaced(run, &mut nodes, count)
}

fn is_stuck(nodes: &Nodes<'_>, at: usize) -> Result<bool> {
    Ok(nodes.status(at)?.problems().contains(&"cannot_catch_up"))
}

/// Checks that a running node without room for the new data next to the old reports that, does not
/// affect the others, and catches up after a restart.
pub(super) fn needs_restart(run: &Run) -> Result<()> {
    /// How long the others must keep accepting writes after the report.
    const STUCK_TIME: Duration = Duration::from_secs(40);
    /// Enough to fill the free space with the tombstones of 100 B keys.
    const DELETES_PER_SECOND: u64 = 1500;
    let (mut nodes, count) = replace_all(run, 95 * MB, Absence::CutOff, MAJORITY)?;
    unaffected(run, &mut nodes, MAJORITY, |nodes| {
        nodes.set_isolated(BEHIND, false);
        let took = wait_until("cannot_catch_up is reported", || is_stuck(nodes, BEHIND))?;
        run.note(format!("cannot_catch_up after {took:.1?}"));
        let key = format!("{:k>100}:#", "job");
        let mut load = Load::new(nodes.client(0)?, &format!("SET {key} 1;DEL {key}"));
        load.write_paced(DELETES_PER_SECOND, STUCK_TIME)?.check(run);
        ensure!(
            is_stuck(nodes, BEHIND)?,
            "cannot_catch_up is no longer reported"
        );
        nodes.kill(BEHIND);
        nodes.spawn(&[BEHIND])?;
        nodes.client(BEHIND).map(drop)
    })?;
    check_replaced(run, &mut nodes, count)
}

/// Checks that a majority without room for the data of a returning member keeps freeing its expired
/// keys, and merges once there is room.
pub(super) fn majority_lacks_room(run: &Run) -> Result<()> {
    const KEYS_PER_SECOND: u64 = 500;
    /// Long enough to write twice the free space.
    const TIME: Duration = Duration::from_secs(30);
    let (mut nodes, count) = replace_all(run, 93 * MB, Absence::CutOff, &[BEHIND])?;
    // A connection that survives would continue its sync, which has the tombstones.
    wait_until("the connections time out", || {
        Ok(nodes.status(BEHIND)?.connected_peers() == 0)
    })?;
    nodes.set_isolated(BEHIND, false);
    for at in MAJORITY {
        wait_until("cannot_catch_up is reported", || is_stuck(&nodes, *at))?;
    }
    let mut tokens = Load::set(nodes.client(0)?, "token:", 1000, "EX 2");
    tokens.write_paced(KEYS_PER_SECOND, TIME)?.check(run);
    Load::new(nodes.client(0)?, "DEL cart:#").send_all(0..count)?;
    check_replaced(run, &mut nodes, count)
}

/// Checks that an empty member survives if its sender stalls near the end of a reconciliation, and
/// another peer sends the same data again.
pub(super) fn stalled_sender(run: &Run) -> Result<()> {
    /// In bytes per second. This leaves time to stop the sender before the end.
    const RATE: u32 = 8_000_000;
    let setup = Setup {
        limit: 90 * MB,
        // One copy of the data fits, but not two.
        container_percent: 145,
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    nodes.cut_off(BEHIND)?;
    wait_until("the connections time out", || {
        Ok(nodes.status(BEHIND)?.connected_peers() == 0)
    })?;
    Load::set_and_delete(nodes.client(0)?).send_all(0..1)?;
    let mut orders = Load::set(nodes.client(0)?, "order:", 4000, "");
    orders.fill_to(85 * MB)?;
    nodes.await_equal_among(MAJORITY)?;
    // Under memory pressure the tombstone is collected, which forces a reconciliation.
    for at in MAJORITY {
        wait_until("the tombstone is collected", || {
            Ok(nodes.cluster.node(*at)?.number("records")? == 0)
        })?;
    }
    let before = nodes.received(BEHIND)?;
    for (peer, rate, bytes) in [(0, RATE, 5 * MB), (1, RATE / 100, 71 * MB)] {
        nodes.cluster.set_link_rate(peer, BEHIND, Some(rate));
        nodes.cluster.set_cut(peer, BEHIND, false);
        wait_until("the transfer has advanced", || {
            Ok(nodes.received(BEHIND)? - before >= bytes)
        })?;
    }
    nodes.cluster.node(0)?.signal("STOP")?;
    nodes.cluster.set_link_rate(1, BEHIND, None);
    let done = nodes.status(BEHIND)?.reconciliations()?;
    ensure!(done == 0, "the transfer ended before its sender stopped");
    let took = nodes.await_equal_among(&[1, BEHIND])?;
    run.note(format!("equal after {took:.1?}"));
    nodes.cluster.node(0)?.signal("CONT")?;
    nodes.await_equal()?;
    check_none_lost(run, &mut nodes, "order:", orders.next)
}

/// Cuts off a member of a half-full 1 GB cluster, which takes 20 000 deletes per second throughout.
pub(super) fn missed_deletes(run: &Run) -> Result<()> {
    const DELETES_PER_SECOND: u64 = 20_000;
    /// Three times as many tombstones as a node keeps. A longer absence makes no difference.
    const MISSED_DELETES: u64 = 2_000_000;
    /// How long the member has to keep up afterwards, without further reconciliations.
    const FOLLOW_TIME: Duration = Duration::from_secs(60);
    let mut nodes = start(run, 1000 * MB)?;
    let mut users = Load::set(nodes.client(0)?, "user:", 200, "");
    users.fill_to(500 * MB)?;
    nodes.await_equal()?;
    let before = nodes.status(BEHIND)?.reconciliations()?;
    nodes.cut_off(BEHIND)?;
    let mut load = Load::set_and_delete(nodes.client(0)?);
    let absence = Duration::from_secs(MISSED_DELETES / DELETES_PER_SECOND);
    load.write_paced(DELETES_PER_SECOND, absence)?.check(run);
    let (written, ()) = alongside(
        |is_done| load.write_paced_until(DELETES_PER_SECOND, |_| is_done()),
        || {
            nodes.set_isolated(BEHIND, false);
            let took = await_marker(&mut nodes, "healed")?;
            sleep(FOLLOW_TIME);
            let lag = await_marker(&mut nodes, "following")?;
            run.note(format!("caught up in {took:.1?}, then {lag:.1?} behind"));
            Ok(())
        },
    )?;
    written.check(run);
    nodes.await_equal()?;
    let needed = nodes.status(BEHIND)?.reconciliations()? - before;
    let figure = format!("{needed} reconciliations");
    run.check((1..=2).contains(&needed), figure);
    check_none_lost(run, &mut nodes, "user:", users.next)
}

/// Writes `key` to the first node, and returns how long it takes to reach the one that is behind.
fn await_marker(nodes: &mut Nodes<'_>, key: &str) -> Result<Duration> {
    let reply = nodes.client(0)?.ask(&format!("SET {key} 1"))?;
    ensure!(reply == "+OK", "writing a marker: {reply}");
    let mut client = nodes.client(BEHIND)?;
    wait_until("a new write arrives", || {
        Ok(client.ask(&format!("EXISTS {key}"))? == ":1")
    })
}

/// Interrupts a sync of keys that were each written twice, so that every key that has arrived
/// leaves a gap in the receiver's context. With [`Absence::Stopped`], the receiver also crashes.
pub(super) fn interrupted_sync(run: &Run, interruption: Absence) -> Result<()> {
    const KEYS: u64 = 250_000;
    const SIZE: usize = 100;
    const RATE: u32 = 4_000_000;
    let mut nodes = start(run, 1000 * MB)?;
    Load::set(nodes.client(0)?, "first:", SIZE, "").send_all(0..1)?;
    nodes.await_equal()?;
    nodes.await_on_disk()?;
    nodes.take_down(BEHIND)?;
    let twice = (0..2 * KEYS).map(|write| write / 2);
    Load::set(nodes.client(0)?, "user:", SIZE, "").send_all(twice)?;
    nodes.await_equal()?;

    nodes.cluster.set_rate(BEHIND, Some(RATE));
    nodes.spawn(&[BEHIND])?;
    wait_until("most of the keys are transferred", || {
        Ok(nodes.received(BEHIND)? >= KEYS * SIZE as u64 / 4 * 3)
    })?;
    nodes.cut_off(BEHIND)?;
    let keys = nodes.cluster.node(BEHIND)?.number("keys")?;
    ensure!(keys < KEYS, "the sync ended before the interruption");
    run.note(format!("interrupted with {keys} keys applied"));
    if interruption == Absence::Stopped {
        nodes.await_on_disk()?;
        nodes.kill(BEHIND);
        nodes.spawn(&[BEHIND])?;
        let loaded = nodes.cluster.node(BEHIND)?.number("keys")?;
        let figure = format!("{loaded} keys loaded from the data file");
        run.check(loaded >= keys, figure);
    }
    nodes.cluster.set_rate(BEHIND, None);
    nodes.set_isolated(BEHIND, false);
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    check_none_lost(run, &mut nodes, "user:", KEYS)
}

/// Adds two nodes to three, over links so slow that the new nodes hear from each other long before
/// they have the data.
pub(super) fn growth(run: &Run) -> Result<()> {
    const NEW: [usize; 2] = [3, 4];
    const RATE: u32 = 700_000;
    let setup = Setup {
        spare_nodes: NEW.len(),
        has_relays: true,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut users = Load::set(nodes.client(0)?, "user:", 500, "");
    users.fill_to(15 * MB)?;
    // A collected tombstone forces a reconciliation, during which a new node stays empty.
    Load::set_and_delete(nodes.client(0)?).send_all(0..1)?;
    nodes.await_equal()?;
    for at in nodes.cluster.alive() {
        wait_until("the tombstone is collected", || {
            Ok(nodes.cluster.node(at)?.number("records")? == 0)
        })?;
        NEW.into_iter()
            .for_each(|new| nodes.cluster.set_link_rate(at, new, Some(RATE)));
    }
    nodes.spawn(&NEW)?;
    let mut loading = NEW.to_vec();
    let took = wait_until("the new nodes are ready", || {
        for at in std::mem::take(&mut loading) {
            let mut client = Client::connect(nodes.cluster.node(at)?.redis()?)?;
            let is_caught_up = nodes.status(at)?.is_caught_up();
            if !is_caught_up && client.ask("EXISTS k")?.starts_with("-LOADING") {
                loading.push(at);
                continue;
            }
            let lacking = missing(client, "user:", users.next)?;
            let figure = format!("{} lacked {lacking} keys when it became ready", NAMES[at]);
            run.check(lacking == 0, figure);
        }
        Ok(loading.is_empty())
    })?;
    run.note(format!("ready after {took:.1?}"));
    nodes.await_equal().map(drop)
}
