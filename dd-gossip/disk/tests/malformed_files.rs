//! Data files whose checksums and fingerprint are right, but whose content is impossible.

use std::io::Read;

use crdt_core::kernel::codec::{Reader, Writer};
use crdt_core::kernel::{DotStore, Unit, VersionVector};
use crdt_core::{Causal, Context, Limits, OrMap, PnCounter, ReplicaId};
use dd_gossip_disk::{DiskFile, SlicedFile};
use dd_gossip_keyspace::{Hashes, KeySpace};
use xxhash_rust::xxh3::xxh3_64_with_seed;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Returns a unit with one event, and the context that has it.
fn event() -> Result<(Unit, Context)> {
    last_event(false)
}

/// Like [`event`]. If `is_removal` is set, the event removes an earlier one.
fn last_event(is_removal: bool) -> Result<(Unit, Context)> {
    let mut keys = Causal::<OrMap<String, OrMap<String, PnCounter>>>::new(ReplicaId::new(1, 1));
    let done = keys.update(|keys| keys.entry("key").entry("shape").add(1))?;
    let delta = match is_removal {
        true => keys.update(|keys| keys.remove("key"))?.delta.encode(),
        false => done.delta.encode(),
    };
    // The unit follows the format, the shape, two contexts and a floor.
    let mut r = Reader::new(&delta);
    r.byte()?;
    r.bytes()?;
    Context::decode(&mut r)?;
    Context::decode(&mut r)?;
    VersionVector::decode(&mut r)?;
    let unit = Unit::decode(&mut r, &Limits::default())?;
    Ok((unit, keys.context().clone()))
}

/// Returns a file with an empty snapshot, and a commit of `unit` that claims `context`. With a
/// `sum` of the seals, a commit that omits them follows.
fn file(unit: &Unit, context: &Context, sum: Option<u64>) -> Result<Vec<u8>> {
    let floor = VersionVector::default();
    let mut store = DotStore::new();
    store.replay(unit, (context, &floor));
    let fingerprint = KeySpace::restore(store, Hashes::new(&"shop".parse()?)).fingerprint();

    let mut file = Vec::new();
    let mut record = |kind: u8, write: &dyn Fn(&mut Writer)| {
        let mut w = Writer::new();
        w.byte(kind);
        write(&mut w);
        let body = w.finish();
        let checksum = xxh3_64_with_seed(&body, file.len() as u64);
        file.extend([0; 4]);
        file.extend((body.len() as u32).to_le_bytes());
        file.extend(checksum.to_le_bytes());
        file.extend(body);
    };
    let commit = |w: &mut Writer, context: &Context, fingerprint: u128| {
        context.encode(w);
        floor.encode(w);
        w.raw(&fingerprint.to_be_bytes());
    };
    record(1, &|w| w.raw(b"\x01\x04shop\x01a"));
    record(2, &|w| {
        Context::new().encode(w);
        floor.encode(w);
    });
    record(5, &|w| commit(w, &Context::new(), 0));
    record(4, &|w| unit.encode(w));
    record(5, &|w| commit(w, context, fingerprint));
    if let Some(sum) = sum {
        record(7, &|w| {
            commit(w, &context.unsealed(), fingerprint);
            w.raw(&sum.to_be_bytes());
        });
    }
    Ok(file)
}

/// Reads `file` whole and in slices, and returns the two errors.
fn errors(file: &[u8]) -> [Option<String>; 2] {
    let read = |at: u64, into: &mut [u8]| (&file[at as usize..]).read(into);
    let length = file.len() as u64;
    let whole = DiskFile::read(read, length).err();
    let sliced = SlicedFile::open(read, length, 64).err();
    [whole, sliced].map(|error| error.map(|error| error.to_string()))
}

#[test]
fn commit_whose_context_lacks_a_live_event_or_a_tombstone_is_damage() -> Result<()> {
    for (unit, context) in [last_event(false)?, last_event(true)?] {
        assert_eq!(errors(&file(&unit, &context, None)?), [None, None]);
        let damage = Some("found an event that is not in the context".to_owned());
        let found = errors(&file(&unit, &Context::new(), None)?);
        assert_eq!(found, [damage.clone(), damage]);
    }
    Ok(())
}

#[test]
fn commit_without_seals_has_those_of_the_previous_one_or_is_damage() -> Result<()> {
    let (unit, mut context) = event()?;
    context.seal(ReplicaId::new(2, 1), 7);
    let sum = context.seals().sum();
    let short = file(&unit, &context, Some(sum))?;
    assert_eq!(errors(&short), [None, None]);
    let read = |at: u64, into: &mut [u8]| (&short[at as usize..]).read(into);
    let found = DiskFile::read(read, short.len() as u64)?;
    assert_eq!(found.end, short.len() as u64);
    assert_eq!(found.restored.keys().context(), &context);

    for error in errors(&file(&unit, &context, Some(sum ^ 1))?) {
        assert!(error.is_some_and(|error| error.contains("sum of the seals")));
    }
    Ok(())
}
