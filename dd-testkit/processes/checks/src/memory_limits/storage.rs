//! Scenarios about the size of stored data: filling, deleting, backups and catching up.

use std::fs::{self, File};
use std::io::{self, Read};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_testkit::process::Process;

use super::load::{Load, missing};
use super::nodes::{Nodes, Setup, wait_until};
use super::probes::{await_writable, ensure_full, unaffected};
use super::{LIMIT, MB, Run};

/// The accepted growth of resident memory per byte of reported data. The reported size may differ
/// from the heap by 15%, and the allocator's size classes and partly used pages add up to 15%.
const RESIDENT_PER_DATA: std::ops::RangeInclusive<f64> = (1.0 / 1.15)..=(1.15 / 0.85);
/// Time for a node to finish its disk writes and return freed memory.
const SETTLE_TIME: Duration = Duration::from_millis(2500);

/// Compares the reported size of each Redis type with the growth of resident memory.
pub(super) fn data_size(run: &Run) -> Result<()> {
    let ten = |element: fn(u32) -> String| (0..10).map(element).collect::<Vec<_>>().join(" ");
    let types = [
        ("string", format!("SET k# {}", "x".repeat(100))),
        ("unpadded name", format!("SET user:# {}", "x".repeat(100))),
        ("counter", "INCR k#".to_owned()),
        (
            "hash",
            format!("HSET k# {}", ten(|n| format!("field{n} value-#"))),
        ),
        (
            "set",
            format!("SADD k# {}", ten(|n| format!("member{n}-#"))),
        ),
        (
            "sorted set",
            format!("ZADD k# {}", ten(|n| format!("{n} member{n}-#"))),
        ),
        (
            "list",
            format!("RPUSH k# {}", ten(|n| format!("item{n}-#"))),
        ),
        ("stream", ["XADD k# * field value-#"; 10].join(";")),
    ];
    for (name, template) in types {
        for (suffix, expire) in [("", ""), (" with TTL", ";EXPIRE k# 86400")] {
            // The size is estimated locally, so one node is enough. It has no disk, because
            // snapshots leave gaps in the heap that say nothing about the estimate.
            let mut nodes = Nodes::start(
                run,
                Setup {
                    nodes: 1,
                    has_disks: false,
                    ..Setup::default()
                },
            )?;
            let key = template
                .split(' ')
                .nth(1)
                .context("no key in the template")?;
            let commands = format!("{template}{}", expire.replace("k#", key));
            let mut load = Load::new(nodes.client(0)?, &commands);
            // Compare two fill levels, so that the buffers that any write needs cancel out.
            let mut measure = |bytes| -> Result<[f64; 3]> {
                load.fill_to(bytes)?;
                sleep(SETTLE_TIME);
                Ok([load.next, load.data()?, nodes.resident(0)?].map(|n| n as f64))
            };
            let (before, after) = (measure(5 * MB)?, measure(35 * MB)?);
            let [keys, data, resident] = [0, 1, 2].map(|at| after[at] - before[at]);
            let (per_key, ratio) = (data / keys, resident / data);
            let figure =
                format!("{name}{suffix}: {per_key:.0} B per key, {ratio:.2} times that resident");
            run.check(RESIDENT_PER_DATA.contains(&ratio), figure);
        }
    }
    Ok(())
}

/// Checks the resident size all along a fill whose keys make all blocks grow at the same rate.
pub(super) fn evenly_spread_keys(run: &Run) -> Result<()> {
    let setup = Setup {
        nodes: 1,
        has_disks: false,
        ..Setup::default()
    };
    let mut nodes = Nodes::start(run, setup)?;
    let mut load = Load::set(nodes.client(0)?, "k", 100, "EX 3600").scattered();
    let (empty, mut highest) = (nodes.resident(0)?, 0.0_f64);
    for percent in 40..=90 {
        load.fill_to(LIMIT / 100 * percent)?;
        highest =
            highest.max(nodes.resident(0)?.saturating_sub(empty) as f64 / load.data()? as f64);
    }
    let figure = format!("up to {highest:.2} times the data resident");
    run.check(RESIDENT_PER_DATA.contains(&highest), figure);
    Ok(())
}

/// Turns over one collection that takes most of the limit, through a compaction, and restarts.
pub(super) fn large_key(run: &Run, [add, remove, count]: [&str; 3]) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let add = format!("{add} jobs #{}", "x".repeat(1000));
    let mut fill = Load::new(nodes.client(0)?, &add);
    fill.fill_to(LIMIT / 100 * 70)?;
    nodes.await_equal()?;
    let mut load = Load::new(nodes.client(0)?, &format!("{add};{remove} jobs"));
    load.next = fill.next;
    let written = unaffected(run, &mut nodes, &[0, 1, 2], |_| {
        load.write_paced(2000, Duration::from_secs(30))
    })?;
    written.check(run);
    nodes.stop_all()?;
    nodes.spawn(&[0, 1, 2])?;
    nodes.await_equal()?;
    let length = nodes.client(2)?.ask(&format!("{count} jobs"))?;
    let is_whole = length == format!(":{}", fill.next);
    run.check(is_whole, format!("{count} {length} of {}", fill.next));
    Ok(())
}

/// Fills the store with small values, deletes every second key, and refills it with large values.
pub(super) fn delete_half(run: &Run, is_one_down: bool) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut small = Load::set(nodes.client(0)?, "k", 100, "");
    small.fill()?;
    nodes.await_equal()?;
    if is_one_down {
        nodes.take_down(2)?;
    }
    Load::new(nodes.client(0)?, "DEL k#").send_all((0..small.next).step_by(2))?;
    let took = await_writable(&mut nodes)?;
    let figure = format!(
        "writes resumed after {took:.1?}, at {} MB",
        small.data()? / MB
    );
    run.check(took <= Duration::from_secs(2), figure);

    let mut large = Load::set(nodes.client(0)?, "large", 10_000, "");
    large.fill_to(LIMIT / 100 * 95)?;
    run.note(format!("refilled to {} MB", large.data()? / MB));
    nodes.await_equal()?;
    Ok(())
}

/// Overwrites all data three times while a backup of the first node is stalled.
pub(super) fn stalled_backup(run: &Run) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut load = Load::set(nodes.client(1)?, "k", 1000, "");
    load.fill_to(90 * MB)?;
    nodes.await_equal()?;
    let mut command = nodes.admin(0, &["backup", "-"]);
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    let (output, errors) = (child.stdout.take(), child.stderr.take());
    // `Process` kills the command on an early return.
    let mut backup = Process {
        child,
        lines: std::sync::mpsc::channel().1,
    };
    let (mut output, errors) = output.zip(errors).context("the backup has no pipes")?;
    output.read_exact(&mut [0]).context("starting the backup")?;
    unaffected(run, &mut nodes, &[1, 2], |_| {
        let keys = load.next;
        (0..3).try_for_each(|_| load.send_all(0..keys).map(drop))
    })?;
    nodes.await_equal()?;
    io::copy(&mut output, &mut io::sink())?;
    let (status, errors) = (backup.end()?, io::read_to_string(errors)?);
    let figure = format!("the backup ended with {status}: {}", errors.trim());
    run.check(!status.success(), figure);
    Ok(())
}

/// Overwrites all data three times on two nodes, whose transfers to the third node are stalled.
pub(super) fn stalled_peer(run: &Run) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut loads = [
        Load::set(nodes.client(0)?, "k", 1000, ""),
        Load::set(nodes.client(1)?, "k", 1000, ""),
    ];
    loads[0].fill_to(90 * MB)?;
    nodes.await_equal()?;
    let keys = loads[0].next;
    nodes.cluster.node(2)?.signal("STOP")?;
    // A node may reject its own clients, but it must survive the writes of the other one.
    let mut rejected = 0;
    for turn in [0, 1, 0] {
        rejected += loads[turn].send(0..keys)?.errors;
    }
    run.note(format!("{rejected} of {} writes were rejected", 3 * keys));
    nodes.cluster.node(2)?.signal("CONT")?;
    // The new values don't fit next to the old ones, so the third node needs a restart.
    wait_until("cannot_catch_up is reported", || {
        Ok(nodes.status(2)?.problems().contains(&"cannot_catch_up"))
    })?;
    nodes.kill(2);
    nodes.spawn(&[2])?;
    run.note(format!("equal after {:.1?}", nodes.await_equal()?));
    await_writable(&mut nodes).map(drop)
}

/// Overwrites an almost full store through another node than the one that filled it. Each block of
/// the tree then grows by a tombstone, and is copied for a disk snapshot.
pub(super) fn overwrite_from_peer(run: &Run) -> Result<()> {
    const SIZE: usize = 280;
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut users = Load::set(nodes.client(0)?, "user:", SIZE, "");
    users.fill_to(LIMIT / 100 * 90)?;
    nodes.await_equal()?;
    let mut load = Load::set(nodes.client(1)?, "user:", SIZE, "").scattered_below(users.next);
    load.write_paced(5000, Duration::from_secs(20))?.check(run);
    nodes.await_equal()?;
    sleep(SETTLE_TIME);
    let resident = nodes.resident(0)?;
    run.check(
        resident < LIMIT / 100 * 160,
        format!("{} MB resident afterwards", resident / MB),
    );
    Ok(())
}

/// Replaces a node of an almost full cluster by an empty one.
pub(super) fn replace_node(run: &Run) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut load = Load::set(nodes.client(0)?, "k", 100, "");
    load.fill_to(95 * MB)?;
    Load::new(nodes.client(0)?, "DEL k#").send_all(0..1)?;
    nodes.await_equal()?;
    // Wait until the tombstone is collected, which forces the new node to use a reconciliation
    // instead of a plain sync.
    for at in nodes.cluster.alive() {
        wait_until("the tombstone is collected", || {
            Ok(nodes.cluster.node(at)?.number("records")? == 0)
        })?;
    }
    nodes.kill(2);
    fs::remove_dir_all(nodes.cluster.data(2))?;
    let began = Instant::now();
    nodes.spawn(&[2])?;
    nodes.await_equal()?;
    run.note(format!("caught up in {:.1?}", began.elapsed()));
    let absent = missing(nodes.client(2)?, "k", load.next)?;
    run.check(
        absent == 1,
        format!("{absent} of {} keys are absent; one was deleted", load.next),
    );
    Ok(())
}

/// Backs up a full store, and restores all its keys into an empty cluster of the same size.
pub(super) fn restore_keys(run: &Run) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("backup.dd");
    let mut nodes = Nodes::start(run, Setup::default())?;
    Load::set(nodes.client(0)?, "k", 100, "").fill()?;
    ensure_full(&mut nodes)?;
    let stored = nodes.client(0)?.ask("DBSIZE")?;
    let mut backup = nodes.admin(0, &["backup", "-"]);
    ensure!(
        backup.stdout(File::create(&file)?).status()?.success(),
        "the backup failed"
    );
    drop(nodes);

    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut client = nodes.client(0)?;
    let mut restore = nodes.admin(0, &["restore-keys", ""]);
    let output = restore
        .arg("--from")
        .arg(&file)
        .stdout(Stdio::null())
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "the restore failed: {}",
        errors.trim()
    );
    nodes.await_equal()?;
    let restored = client.ask("DBSIZE")?;
    let figure = format!("{restored} of {stored} keys returned").replace(':', "");
    run.check(restored == stored, figure);
    Ok(())
}
