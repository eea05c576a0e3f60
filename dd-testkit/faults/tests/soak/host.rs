//! A simulated host that counts the bytes that it writes. Its files are real, so that they take no
//! heap.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_gossip::Storage;
use dd_store::host::Host;
use dd_testkit::Rng;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The wall clock at the start of every run, since 1970.
const START: Duration = Duration::from_secs(1_800_000_000);

pub(crate) struct CountingHost {
    epoch: Instant,
    rng: Mutex<Rng>,
    files: Files,
    is_dead: AtomicBool,
}

impl CountingHost {
    /// Creates a host that keeps its files in `directory`, which must exist.
    pub(crate) fn new(seed: u64, directory: PathBuf) -> Arc<Self> {
        let written = Arc::default();
        Arc::new(Self {
            epoch: Instant::now(),
            rng: Mutex::new(Rng::new(seed)),
            files: Files { directory, written },
            is_dead: AtomicBool::new(false),
        })
    }

    pub(crate) fn bytes_written(&self) -> u64 {
        self.files.written.load(Relaxed)
    }

    /// Stops all tasks of this host for good.
    pub(crate) fn kill(&self) {
        self.is_dead.store(true, Relaxed);
    }
}

impl Host for CountingHost {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + START + self.epoch.elapsed()
    }

    fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    fn files(&self) -> Box<dyn Storage> {
        Box::new(self.files.clone())
    }

    fn poll_running(&self, _: &mut Context<'_>) -> Poll<()> {
        match self.is_dead.load(Relaxed) {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }
}

#[derive(Clone)]
struct Files {
    directory: PathBuf,
    written: Arc<AtomicU64>,
}

impl Files {
    fn open(&self, file: &str) -> io::Result<File> {
        let path = self.directory.join(file);
        OpenOptions::new().create(true).append(true).open(path)
    }
}

impl Storage for Files {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            Ok((name, entry.metadata()?.len()))
        };
        fs::read_dir(&self.directory)?.map(describe).collect()
    }

    fn read(&mut self, file: &str, from: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut file = File::open(self.directory.join(file))?;
        file.seek(SeekFrom::Start(from))?;
        file.read(into)
    }

    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.written.fetch_add(bytes.len() as u64, Relaxed);
        self.open(file)?.write_all(bytes)
    }

    /// Does nothing, because no host restarts.
    fn sync(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()> {
        self.open(file)?.set_len(length)
    }

    fn rename(&mut self, file: &str, to: &str) -> io::Result<()> {
        fs::rename(self.directory.join(file), self.directory.join(to))
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        fs::remove_file(self.directory.join(file))
    }
}
