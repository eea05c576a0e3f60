//! A client that keeps writing to one node, also while that node restarts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{POLL_INTERVAL, clipped};
use dd_testkit::redis::Client;

use super::workload::{Kind, Workload, Write};

/// A ready node that takes longer than this for one write counts as not answering.
const MAX_REPLY_TIME: Duration = Duration::from_secs(10);

/// The Redis address of a node from the moment that it is ready until it is told to stop.
pub(super) struct Ready(Mutex<Option<String>>);

impl Ready {
    pub(super) fn new(address: String) -> Self {
        Self(Mutex::new(Some(address)))
    }

    pub(super) fn set(&self, address: Option<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = address;
    }

    fn get(&self) -> Option<String> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// What the clients of one step have in common.
pub(super) struct Load {
    /// Time from one write of a client to its next.
    pub(super) interval: Duration,
    /// Whether every second write adds a cache entry.
    pub(super) fills_cache: bool,
    pub(super) is_done: AtomicBool,
}

/// What one client saw.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) writes: u64,
    pub(super) slowest: Duration,
}

impl Load {
    /// Writes to `node` until the step is done. Fails if the node gives a wrong answer, or refuses
    /// a command while it is ready.
    pub(super) fn run(&self, workload: &mut Workload, node: &Ready) -> Result<Tally> {
        let (mut tally, mut unconfirmed) = (Tally::default(), None);
        loop {
            // Read this first: once the step is done, the node is ready unless the step failed.
            let is_done = self.is_done.load(Ordering::SeqCst);
            if let Some(address) = node.get() {
                let mut client =
                    Client::connect(&address).context("a ready node is unreachable")?;
                if let Some(write) = unconfirmed.take() {
                    workload.resolve(write, &mut client)?;
                }
                let is_ready = || node.get().as_ref() == Some(&address);
                unconfirmed = self.write(workload, &mut client, is_ready, &mut tally)?;
            }
            if is_done {
                return Ok(tally);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Writes until the step is done or the node stops. Returns a write whose outcome is unknown.
    fn write(
        &self,
        workload: &mut Workload,
        client: &mut Client,
        is_ready: impl Fn() -> bool,
        tally: &mut Tally,
    ) -> Result<Option<Write>> {
        while !self.is_done.load(Ordering::SeqCst) {
            let write = match self.fills_cache && tally.writes.is_multiple_of(2) {
                true => workload.new_cache_entry(),
                false => workload.next_write(),
            };
            // Reading the key first shows whether a node that has just become ready has it.
            let key = write.effect.as_ref().map(|(key, _)| *key);
            let key = key.filter(|key| key.kind != Kind::Token);
            let commands = key.map(|key| key.read()).into_iter();
            let commands: Vec<String> = commands.chain(write.commands.iter().cloned()).collect();
            let began = Instant::now();
            let replies = match send(client, &commands) {
                Ok(replies) => replies,
                Err(_) if !is_ready() => return Ok(Some(write)),
                Err(error) => return Err(error.context("a ready node refused a command")),
            };
            let took = began.elapsed();
            ensure!(
                took < MAX_REPLY_TIME || !is_ready(),
                "a ready node took {took:?} to answer"
            );
            if let Some(key) = key {
                workload.check(key, &replies[0])?;
            }
            workload.confirm(write);
            tally.writes += 1;
            tally.slowest = tally.slowest.max(took);
            sleep(self.interval.saturating_sub(took));
        }
        Ok(None)
    }
}

/// Sends `commands` in a pipeline and returns the replies. Fails if one is an error.
pub(super) fn send(client: &mut Client, commands: &[String]) -> Result<Vec<String>> {
    client.send((commands.join("\r\n") + "\r\n").as_bytes())?;
    let reply = |command: &String| {
        let reply = client.reply().with_context(|| clipped(command))?;
        // The reply to `EXEC` lists the errors of its commands.
        let is_error = ["-", "*[-"].iter().any(|start| reply.starts_with(start));
        ensure!(!is_error, "{reply}, in reply to {}", clipped(command));
        Ok(reply)
    };
    commands.iter().map(reply).collect()
}
