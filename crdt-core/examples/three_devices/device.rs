//! The recipe for a replica that keeps its value in a file and syncs it. Clients and servers run
//! the same code, and the application carries the bytes.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Display;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crdt_core::{Causal, FileWrite, LoadError, LwwMap, ReplicaId, SyncError, Timestamp};

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Maps each note's title to its text.
pub(crate) type Notes = LwwMap<String, String>;

/// Maximum number of requests in a row. A sync usually takes one or two.
const MAX_REQUESTS: usize = 8;

/// Decides who starts again if two replicas have diverged.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Client,
    Server,
}

pub(crate) struct Device {
    pub(crate) notes: Causal<Notes>,
    role: Role,
    path: PathBuf,
    /// The peer names of the open connections.
    connected: BTreeSet<String>,
    _lock: File,
}

impl Device {
    /// Loads the file at `path`, unless another window or process has it open.
    pub(crate) fn start(path: &Path, role: Role) -> Result<Self> {
        // Two replicas would overwrite each other's edits. The lock has a file of its own, because
        // it would not survive a replacement.
        let lock = File::create(path.with_added_extension("lock"))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => Err(format!("{} is already open", path.display()))?,
            locked => locked?,
        }
        let mut device = Self {
            notes: Causal::new(random_id()?),
            role,
            path: path.to_owned(),
            connected: BTreeSet::new(),
            _lock: lock,
        };
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(device),
            bytes => bytes?,
        };
        // The last process may have ended between a write and its flush.
        OpenOptions::new().append(true).open(path)?.sync_all()?;
        sync_directory(path)?;
        // With a new id, a file that was restored from a backup is only behind.
        match Causal::load(&bytes, random_id()?) {
            Ok(notes) => device.notes = notes,
            // Another version of the application can read it, so leave it in place.
            Err(error @ (LoadError::Format(_) | LoadError::Shape)) => Err(error)?,
            Err(error) => {
                device.keep_for_the_user(&bytes, &error)?;
                if let LoadError::DamagedRecord { offset } | LoadError::ForeignRecord { offset } =
                    error
                    && offset > 0
                {
                    let intact = &bytes[..usize::try_from(offset)?];
                    device.notes.merge_encoded(intact)?;
                }
                device.store()?;
            }
        }
        Ok(device)
    }

    /// Copies the `old` contents of the file, which we are about to replace.
    fn keep_for_the_user(&self, old: &[u8], why: &dyn Display) -> Result {
        let suffix = format!("{}.old", random_id()?);
        let copy = self.path.with_added_extension(suffix);
        replace(&copy, old)?;
        println!("{why}\nThe old notes are in {}", copy.display());
        Ok(())
    }

    /// Brings the file up to date. After an error, the next call makes up for it.
    fn store(&mut self) -> Result {
        while let Some(write) = self.notes.save_changes() {
            match &write {
                FileWrite::Append { offset, .. } if fs::metadata(&self.path)?.len() != *offset => {
                    let why = "another program has changed the file";
                    self.keep_for_the_user(&fs::read(&self.path)?, &why)?;
                    continue;
                }
                FileWrite::Append { bytes, .. } => append(&self.path, bytes)?,
                FileWrite::Replace(bytes) => replace(&self.path, bytes)?,
            }
            self.notes.mark_saved(&write);
        }
        Ok(())
    }

    /// Edits a note. Call [`poll`](Self::poll) afterwards.
    pub(crate) fn write(&mut self, title: &str, text: &str) -> Result {
        let millis = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        let now = Timestamp::from_millis(millis.try_into()?);
        self.notes
            .update_at(now, |notes| notes.insert(title, text))?;
        self.store()
    }

    /// Registers a new connection to the authenticated device `name`. Returns the peer name for
    /// the other calls, and the first message to send.
    pub(crate) fn connect(&mut self, name: &str) -> Result<(String, Vec<u8>)> {
        // Each running replica needs its own name, or one of them would confirm edits for the
        // other.
        let mut peer = name.to_owned();
        while self.connected.contains(&peer) {
            peer.push('+');
        }
        // The peer may have been restored meanwhile, which `needs_sync` can't know.
        let message = self.message(&peer)?;
        self.connected.insert(peer.clone());
        Ok((peer, message))
    }

    pub(crate) fn disconnect(&mut self, peer: &str) {
        self.connected.remove(peer);
    }

    /// Returns the message to send to `peer`, if there is one.
    ///
    /// Call this after each edit, and on a timer of about a second. A server also calls it after
    /// each message. If clients did that too, each message would cause another while both edit.
    pub(crate) fn poll(&mut self, peer: &str) -> Result<Option<Vec<u8>>> {
        let needs_sync = self.notes.needs_sync(peer);
        needs_sync.then(|| self.message(peer)).transpose()
    }

    /// Returns a message for `peer`, even if there is nothing new.
    pub(crate) fn message(&mut self, peer: &str) -> Result<Vec<u8>> {
        // A message tells the peer that we have its edits, so they must be on the disk first.
        self.store()?;
        Ok(self.notes.sync_message(peer))
    }

    /// Merges a `message` of `peer`. Returns `false` if it is unreadable, as the page of a captive
    /// portal is.
    pub(crate) fn receive(&mut self, peer: &str, message: &[u8]) -> Result<bool> {
        let before = self.notes.snapshot();
        match self.notes.receive(peer, message) {
            Ok(()) => {}
            Err(error @ SyncError::Unreadable(_)) => {
                println!("From {peer}: {error}");
                return Ok(false);
            }
            Err(error @ SyncError::Diverged) if self.role == Role::Client => {
                self.keep_for_the_user(&self.notes.save(), &error)?;
                self.notes = Causal::new(random_id()?);
            }
            // Keep syncing, which fetches the whole value or tells the peer.
            Err(error) => println!("From {peer}: {error}"),
        }
        for (title, _old, _new) in before.view().differences(&self.notes.view()) {
            println!("Redrawing {title:?}");
        }
        self.store()?;
        Ok(true)
    }

    /// Polls a server that can only respond, as over HTTP. Call this after each edit, and every few
    /// seconds. Returns whether the server has all edits.
    pub(crate) fn request(
        &mut self,
        peer: &str,
        mut send: impl FnMut(Vec<u8>) -> Result<Vec<u8>>,
    ) -> Result<bool> {
        for _ in 0..MAX_REQUESTS {
            let response = send(self.message(peer)?)?;
            if !self.receive(peer, &response)? {
                break;
            }
            if !self.notes.needs_sync(peer) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Answers a client that has one request in flight at a time, as over HTTP. There is no
    /// connection, so `peer` has to name the client's file, and not only its user or device.
    pub(crate) fn respond(&mut self, peer: &str, request: &[u8]) -> Result<Vec<u8>> {
        self.receive(peer, request)?;
        Ok(self.notes.sync_response(peer))
    }
}

fn random_id() -> Result<ReplicaId> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(ReplicaId::from_bytes(bytes))
}

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Replaces `path`, so that a crash leaves either the old or the new contents.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    sync_directory(path)
}

fn sync_directory(file: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(file.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}
