//! Scenarios in which one client asks for too much. Only that client may fail.

use std::io::ErrorKind;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use dd_processes::cluster::clipped;
use dd_testkit::redis::request;

use super::load::{Load, missing};
use super::nodes::{Nodes, Setup};
use super::probes::unaffected;
use super::{MB, Run};

const STORED: u64 = 60 * MB;
const VALUE_BYTES: usize = 10_000;
/// How long ordinary clients keep writing after the offending client is done, so that they notice
/// delayed effects on the other nodes.
const AFTERMATH: Duration = Duration::from_secs(2);

/// Fills a cluster, and checks that `offend` affects neither its data nor its other clients.
fn with_offender(run: &Run, offend: impl FnOnce(&mut Nodes<'_>) -> Result<()>) -> Result<()> {
    let mut nodes = Nodes::start(run, Setup::default())?;
    let mut load = Load::set(nodes.client(0)?, "k", VALUE_BYTES, "");
    load.fill_to(STORED)?;
    nodes.await_equal()?;
    unaffected(run, &mut nodes, &[0, 1, 2], |nodes| {
        offend(nodes)?;
        sleep(AFTERMATH);
        Ok(())
    })?;
    nodes.await_equal()?;
    let lost = missing(nodes.client(0)?, "k", load.next)?;
    ensure!(lost == 0, "{lost} keys are lost");
    Ok(())
}

/// Sends one command, which may succeed, be rejected for lack of memory, or end the connection.
fn with_command(run: &Run, words: &[&[u8]]) -> Result<()> {
    let command = request(words);
    with_offender(run, |nodes| {
        let mut client = nodes.client(0)?;
        match client.send(&command).and_then(|()| client.reply()) {
            Ok(reply) if reply.starts_with('-') => {
                let is_expected = reply.contains("OOM") || reply.contains("memory");
                run.check(
                    is_expected,
                    format!("the command failed: {}", clipped(&reply)),
                );
            }
            Ok(_) => run.note("the command succeeded".to_owned()),
            Err(error) => {
                let is_timeout =
                    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
                run.check(!is_timeout, format!("the connection failed: {error}"));
            }
        }
        Ok(())
    })
}

/// Reads 150 MB with one `MGET`.
pub(super) fn large_read(run: &Run) -> Result<()> {
    let keys: Vec<String> = (0..15_000).map(|n| format!("k{:08}", n % 5000)).collect();
    let mut words = vec![&b"MGET"[..]];
    words.extend(keys.iter().map(String::as_bytes));
    with_command(run, &words)
}

/// Runs a script that allocates 200 MB.
pub(super) fn large_script(run: &Run) -> Result<()> {
    let script =
        b"local t, s = {}, string.rep('x', 1e6) for i = 1, 200 do t[i] = s .. i end return #t";
    with_command(run, &[b"EVAL", script, b"0"])
}

/// Writes a value of 20 MB.
pub(super) fn large_write(run: &Run) -> Result<()> {
    with_command(run, &[b"SET", b"large", &vec![b'x'; 20_000_000]])
}

/// Restores a list of three million elements.
pub(super) fn large_restore(run: &Run) -> Result<()> {
    const ELEMENTS: u32 = 3_000_000;
    // The RDB type of a list, and the marker of a 32-bit length.
    let mut dump = vec![1, 0x80];
    dump.extend(ELEMENTS.to_be_bytes());
    dump.extend_from_slice(&b"\x01x".repeat(ELEMENTS as usize));
    // The RDB version.
    dump.extend(10_u16.to_le_bytes());
    dump.extend(crc64(&dump).to_le_bytes());
    with_command(run, &[b"RESTORE", b"large", b"0", &dump])
}

/// Computes the CRC-64/Jones checksum that ends a dump.
fn crc64(bytes: &[u8]) -> u64 {
    let shift = |sum: u64, _| (sum >> 1) ^ ((sum & 1) * 0x95ac_9329_ac4b_c9b5);
    let table: Vec<u64> = (0..256).map(|byte| (0..8).fold(byte, shift)).collect();
    let add = |sum: u64, byte: &u8| table[usize::from(sum as u8 ^ byte)] ^ (sum >> 8);
    bytes.iter().fold(0, add)
}

/// Publishes 140 MB without subscribers. The node may reject messages for lack of memory.
pub(super) fn many_messages(run: &Run) -> Result<()> {
    with_offender(run, |nodes| {
        let template = format!("PUBLISH news {}", "x".repeat(100_000));
        let replies = Load::new(nodes.client(0)?, &template).send(0..1400)?;
        let (errors, first) = (replies.errors, replies.first_error);
        let figure = format!("{errors} of 1400 messages were rejected {first}");
        run.check(errors == 0 || first.starts_with("-OOM"), figure);
        Ok(())
    })
}

/// Publishes to five subscribers that never read.
pub(super) fn stalled_subscribers(run: &Run) -> Result<()> {
    with_offender(run, |nodes| {
        let mut subscribers = Vec::new();
        for _ in 0..5 {
            let mut subscriber = nodes.client(0)?;
            subscriber.ask("SUBSCRIBE news")?;
            subscribers.push(subscriber);
        }
        // Stay within the cap on stored messages, so that the subscribers' queues keep growing.
        let template = format!("PUBLISH news {}", "x".repeat(10_000));
        let mut load = Load::new(nodes.client(0)?, &template);
        let mut rejected = 0;
        for _ in 0..80 {
            rejected += load.send(0..45)?.errors;
            sleep(Duration::from_secs(1));
        }
        let listed = nodes.client(0)?.ask("PUBSUB NUMSUB news")?;
        run.note(format!(
            "{rejected} of 3600 messages were rejected; subscribers left: {listed}"
        ));
        Ok(())
    })
}
