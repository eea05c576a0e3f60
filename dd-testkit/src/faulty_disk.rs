//! An in-memory disk with fault and crash injection.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dd_gossip::Storage;

use crate::rng::Rng;

/// In-memory storage for a `DiskLog`. Clones share the same disk, so a test can keep a handle.
///
/// Unsynced data may be lost or corrupted by a [crash](Self::crash). A failed fsync behaves as on
/// Linux: the data stays readable, the next fsync succeeds without writing it, and a power failure
/// loses it.
#[derive(Clone, Debug, Default)]
pub struct FaultyDisk(Arc<Mutex<Disk>>);

/// Counts of the faults that have occurred on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the field names describe the counters")]
pub struct DiskFaults {
    pub torn_tails: u64,
    pub flipped_bits: u64,
    pub unwritten_pages: u64,
    pub failed_appends: u64,
    pub failed_syncs: u64,
    pub failed_truncations: u64,
    pub failed_renames: u64,
    pub failed_removals: u64,
    /// Appends and syncs that failed because the disk was full.
    pub full: u64,
    /// Files whose contents on disk differed from the page cache because of a failed sync.
    pub hollow_files: u64,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<String, File>,
    faults: DiskFaults,
    calls: u64,
    bytes_written: u64,
    /// Numbers of the calls that will fail.
    failing: BTreeSet<u64>,
    /// Capacity in bytes, if limited.
    capacity: Option<u64>,
    /// Whether a full disk is reported by syncs instead of appends.
    reports_full_on_sync: bool,
    /// Whether to simulate an OS that cannot drop its page cache.
    keeps_cache: bool,
    /// Whether every rename returns an error after taking effect.
    fails_after_renaming: bool,
}

/// A file's contents in the page cache (`bytes`) and on disk (`disk`).
#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    disk: Vec<u8>,
    /// Offset at which the next sync starts. Earlier bytes count as written, even if their sync
    /// failed.
    synced: usize,
    /// Disk contents before an unsynced truncation. A power failure may restore them.
    before_truncation: Option<Vec<u8>>,
    /// The file's old name, if a rename took effect but returned an error. A power failure may
    /// restore that name until the file is synced.
    previous_name: Option<String>,
}

impl File {
    /// Creates a fully synced file.
    fn durable(bytes: Vec<u8>) -> Self {
        Self {
            disk: bytes.clone(),
            synced: bytes.len(),
            bytes,
            ..Self::default()
        }
    }

    /// Copies the range `part` from the cache to the disk.
    fn write(&mut self, part: Range<usize>) {
        if self.disk.len() < part.end {
            self.disk.resize(part.end, 0);
        }
        self.disk[part.clone()].copy_from_slice(&self.bytes[part]);
    }

    fn sync(&mut self) {
        self.write(self.synced..self.bytes.len());
        self.synced = self.bytes.len();
        (self.before_truncation, self.previous_name) = (None, None);
    }

    /// Writes none, half or all of the pending data, but marks all of it as written.
    fn fail_to_sync(&mut self, choice: u64) {
        let (from, to) = (self.synced, self.bytes.len());
        let middle = from.midpoint(to);
        let parts = [from..from, from..middle, middle..to, from..to];
        self.write(parts[choice as usize % parts.len()].clone());
        self.synced = to;
    }

    fn cut(&mut self, length: usize) {
        self.before_truncation
            .get_or_insert_with(|| self.disk.clone());
        self.bytes.truncate(length);
        self.disk.truncate(length);
        self.synced = self.synced.min(length);
    }

    /// Reloads the synced part of the file from disk. Returns true if it differed from the cache.
    fn drop_cached(&mut self) -> bool {
        let mut disk = self.disk.clone();
        disk.resize(self.synced, 0);
        let differs = disk != self.bytes[..self.synced];
        self.bytes[..self.synced].copy_from_slice(&disk);
        differs
    }
}

impl FaultyDisk {
    /// Creates an empty disk with no faults scheduled.
    pub fn new() -> Self {
        Self::default()
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of mutating calls so far.
    pub fn calls(&self) -> u64 {
        self.lock().calls
    }

    /// Returns the number of bytes appended so far.
    #[doc(hidden)]
    pub fn bytes_written(&self) -> u64 {
        self.lock().bytes_written
    }

    /// Returns the heap memory that the contents of the files take.
    #[doc(hidden)]
    pub fn heap_bytes(&self) -> usize {
        let size = |file: &File| {
            let truncated = file.before_truncation.as_ref().map_or(0, Vec::capacity);
            file.bytes.capacity() + file.disk.capacity() + truncated
        };
        self.lock().files.values().map(size).sum()
    }

    /// Makes mutating call number `call` fail, as counted by [`calls`](Self::calls).
    pub fn fail_at(&self, call: u64) {
        self.lock().failing.insert(call);
    }

    /// Cancels all failures scheduled with [`fail_at`](Self::fail_at).
    pub fn repair(&self) {
        self.lock().failing.clear();
    }

    /// Limits the total size of all files to `bytes`, or removes the limit if `None`.
    pub fn set_room(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Sets whether a full disk is only reported on sync, as on some file systems.
    pub fn find_room_late(&self, late: bool) {
        self.lock().reports_full_on_sync = late;
    }

    /// Ignores requests to drop cached data, like an OS that has no such system call.
    pub fn keep_cache(&self) {
        self.lock().keeps_cache = true;
    }

    /// Sets whether renames return an error after taking effect, as when the directory cannot be
    /// synced.
    pub fn fail_after_renaming(&self, fail: bool) {
        self.lock().fails_after_renaming = fail;
    }

    /// Returns the counts of faults so far.
    pub fn faults(&self) -> DiskFaults {
        self.lock().faults
    }

    /// Simulates a power failure. Only part of the unsynced data survives, possibly corrupted.
    pub fn crash(&self, rng: &mut Rng) {
        let disk = &mut *self.lock();
        for (name, mut file) in std::mem::take(&mut disk.files) {
            let previous = file.previous_name.take().filter(|_| rng.chance(50));
            disk.files.insert(previous.unwrap_or(name), file);
        }
        for file in disk.files.values_mut() {
            if let Some(before_truncation) = file.before_truncation.take()
                && before_truncation != file.disk
                && rng.chance(50)
            {
                *file = File::durable(before_truncation);
                continue;
            }
            let unsynced = file.bytes.len() - file.synced;
            file.bytes.truncate(file.synced + rng.below(unsynced + 1));
            let left = file.bytes.len() - file.synced;
            disk.faults.torn_tails += u64::from(left < unsynced);
            if left > 0 && rng.chance(50) {
                file.bytes[file.synced + rng.below(left)] ^= 1 << rng.below(8);
                disk.faults.flipped_bits += 1;
            }
            if left > 0 && rng.chance(30) {
                // Simulate an unwritten page followed by a written one.
                let hole = file.synced + rng.below(left);
                let end = file.bytes.len().min(hole + 1 + rng.below(left));
                file.bytes[hole..end].fill(0);
                disk.faults.unwritten_pages += 1;
            }
            disk.faults.hollow_files += u64::from(file.drop_cached());
            if left > 0 {
                file.sync();
            }
            *file = File::durable(std::mem::take(&mut file.disk));
        }
    }

    /// Returns the contents of all files, by name.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let disk = self.lock();
        let files = disk.files.iter();
        files
            .map(|(name, file)| (name.clone(), file.bytes.clone()))
            .collect()
    }

    /// Flips a random bit of synced data. Returns false if there is no file, or the chosen file has
    /// no synced data.
    pub fn damage(&self, rng: &mut Rng) -> bool {
        let disk = &mut *self.lock();
        let files = disk.files.len();
        let file = disk.files.values_mut().nth(rng.below(files.max(1)));
        let Some(file) = file.filter(|file| !file.disk.is_empty()) else {
            return false;
        };
        let (at, bit) = (rng.below(file.disk.len()), 1 << rng.below(8));
        file.disk[at] ^= bit;
        if let Some(byte) = file.bytes[..file.synced].get_mut(at) {
            *byte ^= bit;
        }
        disk.faults.flipped_bits += 1;
        true
    }

    /// Replaces all files with `files`, as when restoring a backup.
    pub fn put_back(&self, files: BTreeMap<String, Vec<u8>>) {
        self.lock().files.clear();
        for (name, bytes) in files {
            self.put(&name, bytes);
        }
    }

    /// Creates or replaces the file `name`, already synced.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        let file = File::durable(bytes);
        self.lock().files.insert(name.to_owned(), file);
    }
}

impl Disk {
    /// Counts a mutating call, and returns an error if it is scheduled to fail.
    fn call(&mut self, failures: fn(&mut DiskFaults) -> &mut u64) -> io::Result<()> {
        self.calls += 1;
        if self.failing.remove(&self.calls) {
            *failures(&mut self.faults) += 1;
            return Err(io::Error::other("injected I/O error"));
        }
        Ok(())
    }

    fn file(&mut self, name: &str) -> io::Result<&mut File> {
        self.files
            .get_mut(name)
            .ok_or_else(|| ErrorKind::NotFound.into())
    }
}

impl Storage for FaultyDisk {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let disk = self.lock();
        let files = disk.files.iter();
        Ok(files
            .map(|(name, file)| (name.clone(), file.bytes.len() as u64))
            .collect())
    }

    fn read(&mut self, file: &str, from: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut disk = self.lock();
        let bytes = &disk.file(file)?.bytes;
        let rest = bytes.get(from as usize..).unwrap_or_default();
        let read = rest.len().min(into.len());
        into[..read].copy_from_slice(&rest[..read]);
        Ok(read)
    }

    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let mut disk = self.lock();
        let used: usize = disk.files.values().map(|file| file.bytes.len()).sum();
        let capacity = disk.capacity.filter(|_| !disk.reports_full_on_sync);
        let left = capacity.map(|capacity| capacity.saturating_sub(used as u64) as usize);
        // Like a real disk, write as much as fits before failing.
        let fits = left.map_or(bytes.len(), |left| left.min(bytes.len()));
        let result = disk.call(|faults| &mut faults.failed_appends);
        let taken = if result.is_ok() { fits } else { fits / 2 };
        let to = disk.files.entry(file.to_owned()).or_default();
        to.bytes.extend_from_slice(&bytes[..taken]);
        disk.bytes_written += taken as u64;
        result?;
        if fits < bytes.len() {
            disk.faults.full += 1;
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        let mut disk = self.lock();
        let failed = disk.call(|faults| &mut faults.failed_syncs).err();
        let used: usize = disk.files.values().map(|file| file.bytes.len()).sum();
        let is_new = disk.file(file)?.synced < disk.file(file)?.bytes.len();
        let capacity = disk
            .capacity
            .filter(|_| disk.reports_full_on_sync && is_new);
        let is_full = capacity.is_some_and(|capacity| capacity < used as u64);
        disk.faults.full += u64::from(is_full);
        let full = is_full.then(|| ErrorKind::StorageFull.into());
        let calls = disk.calls;
        let file = disk.file(file)?;
        match failed.or(full) {
            Some(error) => {
                file.fail_to_sync(calls);
                Err(error)
            }
            None => {
                file.sync();
                Ok(())
            }
        }
    }

    fn drop_cached(&mut self, file: &str) -> io::Result<()> {
        let mut disk = self.lock();
        if !disk.keeps_cache {
            let was_hollow = disk.file(file)?.drop_cached();
            disk.faults.hollow_files += u64::from(was_hollow);
        }
        Ok(())
    }

    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()> {
        let mut disk = self.lock();
        disk.call(|faults| &mut faults.failed_truncations)?;
        disk.file(file)?.cut(length as usize);
        Ok(())
    }

    fn rename(&mut self, file: &str, to: &str) -> io::Result<()> {
        let mut disk = self.lock();
        // A failed rename may still take effect, if only the directory sync failed.
        let mut result = disk.call(|faults| &mut faults.failed_renames);
        if result.is_err() && disk.calls.is_multiple_of(2) {
            return result;
        }
        if disk.fails_after_renaming {
            result = Err(io::Error::other("failed to sync the directory"));
        }
        if disk.files.contains_key(to) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let mut renamed = disk.files.remove(file).ok_or(ErrorKind::NotFound)?;
        renamed.previous_name = result.is_err().then(|| file.to_owned());
        disk.files.insert(to.to_owned(), renamed);
        result
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        let mut disk = self.lock();
        disk.call(|faults| &mut faults.failed_removals)?;
        disk.files
            .remove(file)
            .map(drop)
            .ok_or_else(|| ErrorKind::NotFound.into())
    }
}
