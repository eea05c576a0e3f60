//! `cargo xtask documents`: sends costly requests to three real nodes, while another device keeps
//! syncing a document of its own. Prints what each kind of request costs.

mod imports;
mod node;
pub(crate) mod upgrade;

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dd_extension::types::{Causal, Crdt, ReplicaId};
use dd_processes::{peak_resident, resident};
use dd_testkit::free_address;
use dd_testkit::process::{Process, node_command};

pub(crate) use self::node::DocumentsNode;
use self::node::{Board, MAX_SIZE, Status};

/// The most resident memory that a node may take, in MiB. This is 512 MB.
const MAX_RESIDENT: f64 = 488.0;
/// More requests than a sync needs.
const MAX_REQUESTS: usize = 8;
const BYSTANDER_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn run() -> Result<()> {
    let program = std::env::current_exe()?;
    let mut nodes = Nodes::start([&*program; 3])?;
    let (addresses, is_over) = (nodes.addresses.clone(), AtomicBool::new(false));
    scope(|scope| {
        let bystander = scope.spawn(|| keep_syncing(&addresses, &is_over));
        println!("| Request | Size | Result | Response | Time | Memory | To each peer |");
        // The imports come first, because they are limited by all the memory of a node.
        let cases = [imports::run, repeated_name, implied_ids, many_ids, runaway];
        let result = cases.iter().try_for_each(|case| case(&mut nodes));
        is_over.store(true, Ordering::Relaxed);
        let joined = bystander
            .join()
            .map_err(|_| anyhow!("a device has panicked"))?;
        let (edits, slowest) = joined.context("syncing another document")?;
        println!("Another document took {edits} edits meanwhile, the slowest in {slowest:.1?}.");
        result
    })?;
    nodes.take_peaks()?;
    println!("No node took more than {:.0} MiB.", nodes.highest_peak);

    // The allocator keeps freed memory, so each size limit is measured on its own nodes.
    drop(nodes);
    let mut nodes = Nodes::start([&*program; 3])?;
    imports::run_with_default_limit(&mut nodes)?;
    println!("No node took more than {:.0} MiB.", nodes.highest_peak);
    Ok(())
}

/// Edits and syncs through all nodes in turn. Returns the number of edits, and the longest time.
fn keep_syncing(addresses: &[SocketAddr], is_over: &AtomicBool) -> Result<(u32, Duration)> {
    let (mut device, mut edits, mut slowest) = (Device::new("bystander", 0), 0, Duration::ZERO);
    while !is_over.load(Ordering::Relaxed) {
        edits += 1;
        device.tag(edits % 100..edits % 100 + 1, "done")?;
        let start = Instant::now();
        device.sync(addresses[edits as usize % addresses.len()])?;
        slowest = slowest.max(start.elapsed());
        sleep(BYSTANDER_INTERVAL);
    }
    Ok((edits, slowest))
}

fn repeated_name(nodes: &mut Nodes) -> Result<()> {
    let mut device = Device::new("repeated", 0);
    device.tag(0..1, "short")?;
    device.sync(nodes.addresses[0])?;
    device.tag(0..5000, &"x".repeat(60_000))?;
    let message = device.value.sync_message("server");
    sent_bytes(&mut nodes.processes[0])?;
    for address in &nodes.addresses[1..] {
        let (status, _) = node::request(*address, &device.head, &message)?;
        ensure!(status == Status::TooLarge, "{address} answered {status:?}");
    }
    nodes.measure(
        "A tag of 60 kB on 5000 cards",
        &device.head,
        &message,
        Status::TooLarge,
    )
}

/// Grows a document until the device's requests exceed the body limit.
fn runaway(nodes: &mut Nodes) -> Result<()> {
    let (mut device, mut is_measured) = (Device::new("runaway", 0), false);
    for step in 0.. {
        ensure!(step < 1000, "the document grows without limit");
        for card in step * 100..(step + 1) * 100 {
            device.tag(card..card + 1, &format!("{card:01000}"))?;
        }
        let address = nodes.addresses[step as usize % 3];
        match device.poll(address)? {
            Status::Stored => {}
            Status::Ignored if is_measured => {}
            Status::Ignored => {
                device.poll(nodes.addresses[0])?;
                let message = device.value.sync_response("server");
                nodes.measure(
                    "An edit at the size limit",
                    &device.head,
                    &message,
                    Status::Ignored,
                )?;
                is_measured = true;
            }
            Status::TooLarge => break,
            Status::OtherDocument => bail!("the device was refused"),
        }
    }
    let mut newcomer = Device::new("runaway", 1);
    let message = newcomer.value.sync_message("server");
    nodes.measure(
        "The first poll of a new device",
        &newcomer.head,
        &message,
        Status::Stored,
    )?;
    newcomer.sync(nodes.addresses[0])?;
    let saved = newcomer.value.save().len();
    ensure!(
        (MAX_SIZE / 4..MAX_SIZE).contains(&saved),
        "{saved} bytes are stored"
    );
    Ok(())
}

/// A message names the earlier writers of an entry with a few bits, and a record lists them all.
fn implied_ids(nodes: &mut Nodes) -> Result<()> {
    let mut device = Device::new("implied", 0);
    // This leaves room for a large record, which would otherwise become a compaction.
    for card in 1000..2000 {
        device.tag(card..card + 1, &format!("{card:01000}"))?;
    }
    for start in 1..=250 {
        device.value = device.value.fork(id(start))?;
        device.tag(0..250, "tag")?;
    }
    device.sync(nodes.addresses[0])?;
    device.tag(0..250, "tag")?;
    let message = device.value.sync_message("server");
    nodes.measure(
        "250 edits of tags that 250 IDs wrote",
        &device.head,
        &message,
        Status::Stored,
    )
}

/// Each ID leaves a tombstone at one path, and stays in the context.
fn many_ids(nodes: &mut Nodes) -> Result<()> {
    fn removals(ids: Range<u64>) -> Result<Causal<Board>> {
        if ids.end - ids.start > 1 {
            let middle = ids.start.midpoint(ids.end);
            let mut first = removals(ids.start..middle)?;
            first.merge(&removals(middle..ids.end)?)?;
            return Ok(first);
        }
        let mut value = Causal::<Board>::new(id(ids.start));
        value.update(|board| board.entry(&0).insert("tag"))?;
        value.update(|board| board.entry(&0).remove("tag"))?;
        Ok(value)
    }
    for count in [2500, 10_000] {
        let mut device = Device::new(&count.to_string(), 0);
        device.tag(1..2, "short")?;
        device.sync(nodes.addresses[0])?;
        device.value.merge(&removals(1..count + 1)?)?;
        let (what, message) = (
            format!("Removals of one tag by {count} IDs"),
            device.value.sync_message("server"),
        );
        nodes.measure(&what, &device.head, &message, Status::Stored)?;
        device.sync(nodes.addresses[0])?;
        device.sync(nodes.addresses[0])?;
        let message = device.value.sync_message("server");
        nodes.measure(
            "An idle poll after that",
            &device.head,
            &message,
            Status::Stored,
        )?;
    }
    Ok(())
}

fn id(number: u64) -> ReplicaId {
    ReplicaId::new((number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15), 1)
}

struct Device<T = Board> {
    /// The names of the document and of this device.
    head: String,
    value: Causal<T>,
}

impl Device {
    fn new(document: &str, number: u64) -> Self {
        Self::with_value(document, number, Causal::new(id(number)))
    }

    fn tag(&mut self, cards: Range<u32>, tag: &str) -> Result<()> {
        self.value
            .update(|board| cards.for_each(|card| _ = board.entry(&card).insert(tag)))?;
        Ok(())
    }
}

impl<T: Crdt> Device<T> {
    fn with_value(document: &str, number: u64, value: Causal<T>) -> Self {
        let head = format!("{document} {number}");
        Self { head, value }
    }

    /// Sends requests until the device is in sync, or its edits are refused.
    fn poll(&mut self, address: SocketAddr) -> Result<Status> {
        for _ in 0..MAX_REQUESTS {
            let message = self.value.sync_message("server");
            let (status, response) = node::request(address, &self.head, &message)?;
            if matches!(status, Status::Stored | Status::Ignored) {
                self.value.receive("server", &response)?;
            }
            if status != Status::Stored || !self.value.needs_sync("server") {
                return Ok(status);
            }
        }
        bail!("the poll of {} does not end", self.head)
    }

    fn sync(&mut self, address: SocketAddr) -> Result<()> {
        let status = self.poll(address)?;
        ensure!(status == Status::Stored, "{} got {status:?}", self.head);
        Ok(())
    }
}

struct Nodes {
    processes: Vec<Process>,
    /// Where each node listens for devices.
    addresses: Vec<SocketAddr>,
    /// The most resident memory that a node has had, in MiB.
    highest_peak: f64,
}

impl Nodes {
    /// Starts a node with each of `programs`.
    fn start(programs: [&Path; 3]) -> Result<Self> {
        let (mut processes, mut addresses, mut seed) = (Vec::new(), Vec::new(), None);
        for (name, program) in ["a", "b", "c"].into_iter().zip(programs) {
            let (listen, devices) = (free_address()?, free_address()?);
            let mut command = node_command(program);
            command.args(["documents-node", name]);
            command.args(
                [listen, devices]
                    .iter()
                    .chain(&seed)
                    .map(SocketAddr::to_string),
            );
            let mut process = Process::start(&mut command, Some)?;
            sent_bytes(&mut process).context("starting a node")?;
            processes.push(process);
            addresses.push(devices);
            seed.get_or_insert(listen);
        }
        Ok(Self {
            processes,
            addresses,
            highest_peak: 0.0,
        })
    }

    /// Checks and resets the peak memory of all nodes, and returns that of the first.
    fn take_peaks(&mut self) -> Result<f64> {
        let mut peaks = Vec::new();
        for pid in self.processes.iter().map(|it| it.child.id()) {
            let peak = peak_resident(pid)?;
            ensure!(peak < MAX_RESIDENT, "a node took {peak:.0} MiB");
            fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
            self.highest_peak = self.highest_peak.max(peak);
            peaks.push(peak);
        }
        Ok(peaks[0])
    }

    /// Sends `message` to the first node, checks its `expected` status, and prints its costs.
    fn measure(&mut self, what: &str, head: &str, message: &[u8], expected: Status) -> Result<()> {
        let sent = sent_bytes(&mut self.processes[0])?;
        self.take_peaks()?;
        let (before, start) = (resident(self.processes[0].child.id())?, Instant::now());
        let (status, response) = node::request(self.addresses[0], head, message)?;
        let time = start.elapsed();
        ensure!(status == expected, "{what}: {status:?}");
        let to_each = (sent_bytes(&mut self.processes[0])? - sent) / 2;
        let (memory, len, response) = (self.take_peaks()? - before, message.len(), response.len());
        println!(
            "| {what} | {len} B | {status:?} | {response} B | {time:.1?} | {memory:.0} MiB | {to_each} B |"
        );
        Ok(())
    }
}

/// Waits until all nodes have the writes of `node`, and returns the bytes that it has sent them.
fn sent_bytes(node: &mut Process) -> Result<u64> {
    node.say("")?;
    Ok(node.line()?.parse()?)
}
