//! Writes a new data file up to the end of its base snapshot.

use crdt_core::kernel::{DotStore, EncodedPart, LargePart, NextPart};
use xxhash_rust::xxh3::Xxh3;

use crate::error::DiskError;
use crate::record::{FileMarker, PART, Record, checksum_seed, encode_head};
use crate::snapshot::DiskSnapshot;
use crate::storage::Storage;

/// Approximate size in bytes of one part of a snapshot. A key is never split, so a part can be as
/// large as the store.
const PART_SIZE: usize = 1024 * 1024;
/// Size in bytes above which a part is encoded three times instead of being held in memory.
const MAX_BUFFERED_PART: usize = 2 * PART_SIZE;
/// Bytes written between fsyncs of a new file, to keep the final fsync short.
pub(super) const SYNC_INTERVAL_BYTES: u64 = 8 * 1024 * 1024;

/// Writes and fsyncs a new file with a base snapshot, calling `step` at least after each part.
/// Returns the file's length and the offset of its vote record (the marker that the file has
/// everything the node acknowledged), if any. The snapshot loses its values.
pub(super) fn write_file(
    files: &mut dyn Storage,
    name: &str,
    (mark, header, max_record): (FileMarker, &Record<'_>, usize),
    snapshot: &mut DiskSnapshot,
    step: &mut dyn FnMut(&mut dyn Storage),
) -> Result<(u64, Option<u64>), DiskError> {
    files
        .create(name)
        .map_err(DiskError::of("creating a file"))?;
    let mut file = NewFile {
        files,
        name,
        mark,
        max_record,
        step,
        length: 0,
        synced: 0,
        vote: None,
    };
    let store = &mut snapshot.snapshot.store;
    file.write(header)?;
    file.write(&Record::Begin {
        context: store.context().clone(),
        floor: store.floor().clone(),
    })?;
    let mut next = Some(NextPart::default());
    while let Some(part) = next {
        store.release_parts_before(&part);
        next = file.write_part(store, &part)?;
        file.step();
    }
    snapshot.end(None, &mut |record| file.write(record))?;
    file.sync()?;
    Ok((file.length, file.vote))
}

struct NewFile<'a> {
    files: &'a mut dyn Storage,
    name: &'a str,
    mark: FileMarker,
    max_record: usize,
    step: &'a mut dyn FnMut(&mut dyn Storage),
    length: u64,
    /// The length at the last fsync.
    synced: u64,
    vote: Option<u64>,
}

impl NewFile<'_> {
    fn write(&mut self, record: &Record<'_>) -> Result<(), DiskError> {
        self.vote = matches!(record, Record::Vote).then_some(self.length);
        self.append(&record.to_bytes(self.mark, self.length, self.max_record)?)
    }

    /// Writes `part` of `store`, and returns the next one.
    fn write_part(
        &mut self,
        store: &DotStore,
        part: &NextPart,
    ) -> Result<Option<NextPart>, DiskError> {
        let part = store.part(part, PART_SIZE);
        match part.encode_within(MAX_BUFFERED_PART, &mut || self.step()) {
            EncodedPart::Small(bytes) => self.write(&Record::Part(&bytes))?,
            EncodedPart::Large(part) => self.write_large_part(&part)?,
        }
        Ok(part.following())
    }

    /// Encodes `part` once for the length and checksum, which precede it, and once to write it.
    fn write_large_part(&mut self, part: &LargePart<'_>) -> Result<(), DiskError> {
        let start = [PART];
        let mut checksum = Xxh3::with_seed(checksum_seed(self.mark, self.length));
        checksum.update(&start);
        let mut bytes = start.len();
        part.stream(&mut |chunk| {
            checksum.update(chunk);
            bytes += chunk.len();
            self.step();
        });
        self.append(&encode_head(
            self.mark,
            bytes,
            checksum.digest(),
            self.max_record,
        )?)?;
        let mut result = self.append(&start);
        part.stream(&mut |chunk| {
            if result.is_ok() {
                result = self.append(chunk);
                self.step();
            }
        });
        result
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.length += bytes.len() as u64;
        self.files
            .append(self.name, bytes)
            .map_err(DiskError::of("writing a file"))?;
        if self.length - self.synced > SYNC_INTERVAL_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        self.synced = self.length;
        self.files
            .sync(self.name)
            .map_err(DiskError::of("syncing a file"))
    }

    fn step(&mut self) {
        (self.step)(self.files);
    }
}
