//! Data files, and the baseline that is saved beside a file that was set aside.
//!
//! Each piece is the kind and body of a record, to which the target adds the head and checksum.

use std::collections::BTreeSet;
use std::io;

use crdt_core::kernel::codec::Reader;
use crdt_core::kernel::{DotStore, StoreParts, VersionVector};
use crdt_core::{Context, Limits};
use dd_gossip::{Baseline, DiskFile, DiskLog, Replica, SlicedFile, Time};
use dd_testkit::FaultyDisk;
use dd_testkit::net::{cluster, config, node};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::history::{self, WRITES};
use crate::pieces;

/// Size in bytes of the head of a record: mark, length and checksum.
const HEAD_LEN: usize = 16;
const MARK: [u8; 4] = *b"mark";
/// The kinds of the records that hold a snapshot.
const BEGIN: u8 = 2;
const PART: u8 = 3;
/// Starts a piece that is copied without a head, like a torn write.
const TORN: u8 = 0xfe;
/// Starts an input that holds a baseline.
const BASELINE: u8 = 0xff;
/// The size of a slice in bytes, small enough that a seed has several.
const SLICE: usize = 64;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    // The first commit writes the snapshot, and the others append to it.
    for in_snapshot in 0..WRITES.len() {
        let disk = FaultyDisk::new();
        let opened = DiskLog::open(disk.clone(), &cluster(), &node("a"), 1);
        let mut log = opened.expect("an empty disk opens").log;
        let mut replica = Replica::new(config("a", &["a", "b"]), Time::ZERO);
        for (at, write) in WRITES.iter().enumerate() {
            history::apply(&mut replica, Time::ZERO, *write);
            if at >= in_snapshot {
                let snapshot = replica.disk_snapshot().with_vote();
                log.commit(&snapshot).expect("the disk works");
            }
        }
        for file in disk.files().values() {
            let seed = pieces::join(&records(file));
            let file = assemble(&pieces::split(&seed));
            let read = DiskFile::read(reader(&file), file.len() as u64);
            assert_eq!(read.expect("a seed is valid").end, file.len() as u64);
            seeds.push([&seed[..], &pieces::join(&[vec![], vec![TORN, 1]])].concat());
            seeds.push(seed);
        }
        let baseline = Baseline::new(&replica.state(), &node("a"));
        seeds.push([vec![BASELINE], baseline.to_bytes()].concat());
    }
    seeds
}

/// Returns the records of a valid `file`, without their heads.
fn records(mut file: &[u8]) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    while let Some((head, rest)) = file.split_first_chunk::<HEAD_LEN>() {
        let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
        let (record, rest) = rest.split_at(length as usize);
        records.push(record.to_vec());
        file = rest;
    }
    records
}

fn assemble(records: &[&[u8]]) -> Vec<u8> {
    let mut file = Vec::new();
    for record in records {
        if let [TORN, bytes @ ..] = record {
            file.extend_from_slice(bytes);
            continue;
        }
        let seed = (u64::from(u32::from_le_bytes(MARK)) << 32) ^ file.len() as u64;
        file.extend(MARK);
        file.extend((record.len() as u32).to_le_bytes());
        file.extend(xxh3_64_with_seed(record, seed).to_le_bytes());
        file.extend_from_slice(record);
    }
    file
}

fn reader(file: &[u8]) -> impl FnMut(u64, &mut [u8]) -> io::Result<usize> {
    |at, into| io::Read::read(&mut file.get(at as usize..).unwrap_or_default(), into)
}

/// Decodes the snapshot alone. A mutated one fails the file's fingerprint, so this is the only way
/// for it to reach a replica.
fn snapshot(records: &[&[u8]]) -> Option<DotStore> {
    let begin = records.iter().find_map(|it| it.strip_prefix(&[BEGIN]))?;
    let mut begin = Reader::new(begin);
    let context = Context::decode(&mut begin).ok()?;
    let mut parts = StoreParts::new(context, VersionVector::decode(&mut begin).ok()?);
    for part in records.iter().filter_map(|it| it.strip_prefix(&[PART])) {
        parts.take(part, &Limits::default()).ok()?;
    }
    let store = parts.finish().ok()?;
    // Only the fingerprint rejects a file that has one event at two leaves.
    let (mut dots, mut is_unique) = (BTreeSet::new(), true);
    store.root().visit(&mut Vec::new(), &mut |_, entry| {
        is_unique &= dots.insert(entry.dot);
    });
    is_unique.then_some(store)
}

pub(crate) fn run(input: &[u8]) {
    if let [BASELINE, baseline @ ..] = input {
        if let Ok(baseline) = Baseline::from_bytes(baseline) {
            Baseline::from_bytes(&baseline.to_bytes()).expect("a saved baseline loads");
        }
        return;
    }
    let records = pieces::split(input);
    let file = assemble(&records);
    let length = file.len() as u64;
    let whole = DiskFile::read(reader(&file), length);
    // Either result is fine.
    drop(DiskFile::each_event(reader(&file), length, &mut |_, _| {}));
    match SlicedFile::open(reader(&file), length, SLICE) {
        Ok(sliced) => {
            for range in sliced.ranges() {
                let slice = sliced.load(reader(&file), range);
                slice.expect("a slice of a verified file loads");
            }
        }
        Err(error) => assert!(whole.is_err(), "only the slices fail: {error}"),
    }
    let state = whole.ok().map(|file| file.restored.state());
    if let Some(state) = state.or_else(|| snapshot(&records)) {
        let config = config("z", &["z"]);
        let mut replica = Replica::restore(config, state, Time::ZERO);
        replica.handle_timeout(replica.poll_timeout());
        history::check(&mut replica);
    }
}
