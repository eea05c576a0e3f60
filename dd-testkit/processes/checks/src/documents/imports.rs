//! Bulk imports that are refused, alone and many at once.

use std::net::SocketAddr;
use std::ops::Range;
use std::thread::scope;

use anyhow::{Context, Result, anyhow, ensure};
use dd_extension::types::{Causal, Crdt, OrMap, OrSet, PnCounterMap};

use super::node::{self, COUNTERS, DEEP, DEFAULT_LIMIT, Deep, DeepCounters, Status};
use super::{Device, Nodes, id};

/// The most resident memory that a node may have during a single refusal, in MiB. This is 150 MB.
const MAX_RESIDENT: f64 = 143.0;
const CONCURRENT_REQUESTS: usize = 20;
/// The most numbers that a node decodes before it refuses them: each counts with 95 bytes, and they
/// stay below twice the size limit.
const MAX_DECODED: u32 = 84_000;

pub(super) fn run(nodes: &mut Nodes) -> Result<()> {
    let cases = [
        ("A million numbers below 24 maps", true, 1_000_000, 0),
        (
            "300 000 and as many removals, whole",
            false,
            300_000,
            300_000,
        ),
        ("As many as are decoded", true, MAX_DECODED, 0),
        (
            "With as many removals, whole",
            false,
            MAX_DECODED,
            MAX_DECODED,
        ),
        ("The same as changes", true, MAX_DECODED, MAX_DECODED),
    ];
    let mut imports = Vec::new();
    for (number, (what, is_stored, live, removed)) in cases.into_iter().enumerate() {
        let import = Import::new(nodes, &format!("{DEEP}{number}"), is_stored, live, removed)?;
        nodes.measure(what, &import.heads[0], &import.message, Status::Ignored)?;
        let peak = nodes.highest_peak;
        ensure!(peak < MAX_RESIDENT, "{what}: a node took {peak:.0} MiB");
        imports.push((what, import));
    }
    removed_counters(nodes)?;
    let peak = nodes.highest_peak;
    ensure!(
        peak < MAX_RESIDENT,
        "removed counters: a node took {peak:.0} MiB"
    );
    println!("No node has taken more than {peak:.0} MiB so far.");

    for (what, import) in imports.iter().step_by(2).take(2) {
        import.send_to_all(nodes.addresses[0]).context(*what)?;
        let peak = nodes.take_peaks()?;
        println!("{what}, {CONCURRENT_REQUESTS} at once: the node took {peak:.0} MiB.");
    }
    Ok(())
}

/// Like [`run`], with the default size limit, which is 4.2 times as high.
pub(super) fn run_with_default_limit(nodes: &mut Nodes) -> Result<()> {
    for (number, live) in [1_000_000, MAX_DECODED / 10 * 42].into_iter().enumerate() {
        let import = Import::new(nodes, &format!("{DEFAULT_LIMIT}{number}"), true, live, 0)?;
        let what = format!("{live} numbers, with the default limit");
        nodes.measure(&what, &import.heads[0], &import.message, Status::Ignored)?;
    }
    Ok(())
}

/// A device restarts, and then removes the counters of a refused import. It keeps their tombstones.
fn removed_counters(nodes: &mut Nodes) -> Result<()> {
    const COUNT: u32 = 200_000;
    let mut device = Device::with_value(COUNTERS, 0, Causal::<DeepCounters>::new(id(0)));
    device
        .value
        .update(|it| DeepCounters::change(it, COUNT..COUNT + 1, true))?;
    device.sync(nodes.addresses[0])?;
    device
        .value
        .update(|it| DeepCounters::change(it, 0..COUNT, true))?;
    device.value = Causal::load(&device.value.save(), id(1))?;
    device
        .value
        .update(|it| DeepCounters::change(it, 0..COUNT, false))?;
    let message = device.value.sync_message("server");
    nodes.measure(
        "200 000 removed counters",
        &device.head,
        &message,
        Status::Ignored,
    )
}

/// A message that suits several documents, and the heads of the requests to them.
struct Import {
    heads: Vec<String>,
    message: Vec<u8>,
}

impl Import {
    fn send_to_all(&self, address: SocketAddr) -> Result<()> {
        scope(|scope| {
            let send = |head| scope.spawn(move || node::request(address, head, &self.message));
            for request in Vec::from_iter(self.heads.iter().map(String::as_str).map(send)) {
                let joined = request.join().map_err(|_| anyhow!("a device has panicked"));
                let (status, _) = joined??;
                ensure!(status == Status::Ignored, "{status:?}");
            }
            Ok(())
        })
    }

    /// Creates several documents from a device, and lets it import `live` numbers and remove `removed`
    /// others.
    fn new(nodes: &Nodes, name: &str, is_stored: bool, live: u32, removed: u32) -> Result<Self> {
        let mut device = Device::with_value("", 0, Causal::<Deep>::new(id(0)));
        // A node without the document gets the whole value.
        let stored = u32::MAX - u32::from(is_stored)..u32::MAX;
        device.value.update(|it| Deep::change(it, stored, true))?;
        let mut heads = Vec::new();
        for document in 0..CONCURRENT_REQUESTS {
            let value = device.value.fork(id(1 + document as u64))?;
            let mut creator = Device::with_value(&format!("{name}-{document}"), 0, value);
            creator.sync(nodes.addresses[0])?;
            heads.push(creator.head);
        }
        // A response of a node would tie the device to one of the documents.
        let mut stand_in = device.value.fork(id(0xffff))?;
        stand_in.receive("device", &device.value.sync_message("server"))?;
        let response = stand_in.sync_response("device");
        device.value.receive("server", &response)?;
        device
            .value
            .update(|it| Deep::change(it, 0..live + removed, true))?;
        device
            .value
            .update(|it| Deep::change(it, 0..removed, false))?;
        let message = device.value.sync_message("server");
        Ok(Self { heads, message })
    }
}

/// A set of numbers or a map of counters, below any number of maps.
trait Nested: Crdt {
    /// Inserts or removes `numbers`.
    fn change(edit: &mut Self::Edit<'_>, numbers: Range<u32>, inserts: bool);
}

impl Nested for OrSet<u32> {
    fn change(set: &mut Self::Edit<'_>, numbers: Range<u32>, inserts: bool) {
        for number in numbers {
            match inserts {
                true => _ = set.insert(&number),
                false => _ = set.remove(&number),
            }
        }
    }
}

impl Nested for PnCounterMap<u32> {
    fn change(map: &mut Self::Edit<'_>, numbers: Range<u32>, inserts: bool) {
        for number in numbers {
            match inserts {
                true => map.entry(&number).add(1),
                false => _ = map.remove(&number),
            }
        }
    }
}

impl<T: Nested> Nested for OrMap<u8, T> {
    fn change(map: &mut Self::Edit<'_>, numbers: Range<u32>, inserts: bool) {
        T::change(&mut map.entry(&0), numbers, inserts);
    }
}
