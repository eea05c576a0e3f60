//! A node's data directory, which holds a lock file, the last known members and the store files.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crdt_core::{Name, ReplicaId};
use dd_gossip::{Member, MemberState, Storage};
use parking_lot::Mutex;

use crate::data_dir::error::FolderError;
use crate::data_dir::file_system::{
    create_private_dir, drop_cached, explain, explain_io, open_private, sync_dir,
};

pub(crate) mod aside;
pub(crate) mod error;
pub(crate) mod file_system;
pub(crate) mod history;
mod incomplete;
mod notes;
#[cfg(unix)]
mod ownership;
pub(crate) mod read_error;
pub(crate) mod stamp;
mod uptime;

use history::History;
use notes::SavedNotes;

pub(crate) const LOCK_FILE: &str = "lock";
pub(crate) const MEMBERS_FILE: &str = "members";
/// File extension of store files.
pub(crate) const STORE_EXTENSION: &str = "dd";
/// A directory that exists on a newly formatted Linux file system, so it does not count as content.
const LOST_AND_FOUND: &str = "lost+found";
/// First line of the members file, which identifies its format.
const MEMBERS_HEADER: &str = "members 1";
/// First line of the members file of a read replica, which lists no members. A member refuses such
/// a directory, because read replicas discard tombstones that members need.
const READ_REPLICA_HEADER: &str = "reader 1";

/// A data directory, locked for exclusive use by this process.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// The lock is held for as long as this file is open.
    lock: Mutex<File>,
    /// The contents that this process last wrote to the members file.
    written: Mutex<Option<String>>,
    notes: Mutex<SavedNotes>,
    /// The number in the [`incomplete`] file.
    incomplete_minutes: Mutex<u64>,
    /// Whether the [`stamp`] showed a copy when the store files were last opened.
    pub(crate) was_copied: AtomicBool,
    /// Cloned into `DataDirFiles` to detect whether a store is using the files.
    in_use: Arc<()>,
    history_start: Arc<HistoryStart>,
}

/// Earliest time covered by the history, in Unix milliseconds, or 0 if there is none. The writer
/// thread publishes it so that other threads needn't wait for the disk.
pub(crate) type HistoryStart = AtomicU64;

impl DataDir {
    /// Opens and locks the directory, creating it if necessary.
    pub(crate) fn open(path: &Path) -> Result<Self, FolderError> {
        create_private_dir(path, &mut sync_dir)?;
        store_files(path)?;
        Ok(Self {
            path: path.to_owned(),
            lock: Mutex::new(lock(path)?),
            written: Mutex::default(),
            notes: Mutex::default(),
            incomplete_minutes: Mutex::default(),
            was_copied: AtomicBool::new(false),
            in_use: Arc::default(),
            history_start: Arc::default(),
        })
    }

    /// Opens a directory that must be empty or not exist yet.
    pub(crate) fn open_empty(path: &Path) -> Result<Self, FolderError> {
        // Check before locking, to avoid leaving a lock file among unrelated files. Check again
        // afterwards, because another process may have got there first.
        check_empty(path)?;
        let folder = Self::open(path)?;
        check_empty(path)?;
        Ok(folder)
    }

    /// Releases the lock, as the end of the process would. Nothing may be written afterwards.
    pub(crate) fn unlock(&self) -> io::Result<()> {
        self.lock.lock().unlock()
    }

    /// Recreates the directory, lock file and members file if another program deleted them. Without
    /// the lock file, a second process could use the directory. Returns true if nothing was
    /// missing.
    pub(crate) fn recreate_if_deleted(&self) -> Result<bool, FolderError> {
        let has_lock = self.path.join(LOCK_FILE).exists();
        if has_lock && !self.owns_lock_file()? {
            let path = self.path.display().to_string();
            return Err(FolderError::Replaced { path });
        }
        if !has_lock {
            create_private_dir(&self.path, &mut sync_dir)?;
            *self.lock.lock() = lock(&self.path)?;
        }
        let (written, members) = (self.written.lock(), self.path.join(MEMBERS_FILE));
        let deleted = written.as_deref().filter(|_| !members.exists());
        if let Some(text) = deleted {
            let written = self.write_members(text);
            written.map_err(|source| explain(&members, source))?;
        }
        Ok(has_lock && deleted.is_none())
    }

    /// Returns whether the directory's lock file is the one that this process locked. The open
    /// handle keeps its inode from being reused.
    #[cfg(unix)]
    fn owns_lock_file(&self) -> Result<bool, FolderError> {
        use std::os::unix::fs::MetadataExt;
        let path = self.path.join(LOCK_FILE);
        let failed = |source| explain(&path, source);
        let held = self.lock.lock().metadata().map_err(failed)?;
        let found = fs::metadata(&path).map_err(failed)?;
        Ok((held.dev(), held.ino()) == (found.dev(), found.ino()))
    }

    /// Always returns true, because non-Unix platforms have no stable way to compare file identity.
    #[cfg(not(unix))]
    fn owns_lock_file(&self) -> Result<bool, FolderError> {
        Ok(true)
    }

    /// Returns the last known members, or an empty list if the node has never been a member.
    pub(crate) fn members(&self) -> Result<Vec<Member>, FolderError> {
        read_members(&self.path)
    }

    /// Saves the member list if it has changed.
    pub(crate) fn save_members(&self, members: &[Member]) -> io::Result<()> {
        self.save(members_text(members))
    }

    /// Writes `text` to the members file unless it is unchanged.
    fn save(&self, text: String) -> io::Result<()> {
        let mut written = self.written.lock();
        if written.as_ref() != Some(&text) {
            self.write_members(&text)?;
            *written = Some(text);
        }
        Ok(())
    }

    /// Marks the directory as belonging to a read replica. If it belongs to a member, leaves it
    /// unchanged and returns the saved members.
    #[cfg(feature = "quic")]
    pub(crate) fn mark_as_read_replica(&self) -> Result<Vec<Member>, FolderError> {
        let members = match read_members(&self.path) {
            Err(FolderError::OfReader { .. }) => Vec::new(),
            members => members?,
        };
        if members.is_empty() {
            let path = self.path.join(MEMBERS_FILE);
            let written = self.save(format!("{READ_REPLICA_HEADER}\n"));
            written.map_err(|source| explain(&path, source))?;
        }
        Ok(members)
    }

    /// Atomically replaces the members file.
    pub(crate) fn write_members(&self, text: &str) -> io::Result<()> {
        self.replace(MEMBERS_FILE, text.as_bytes())
    }

    /// Atomically replaces the file `name`, which is one of the `members` files. One thread
    /// writes them all, so they share a temporary file.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let new = self.path.join(format!("{MEMBERS_FILE}.new"));
        let mut options = OpenOptions::new();
        let file = open_private(&new, options.write(true).truncate(true));
        let written = file.and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()
        });
        written.map_err(explain_io(&new))?;
        fs::rename(new, self.path.join(name))?;
        sync_dir(&self.path)
    }

    /// Returns the store files, or `None` if another store in this process is using them.
    pub(crate) fn files(&self) -> Option<DataDirFiles> {
        let _one_asks = self.written.lock();
        let in_use = Arc::clone(&self.in_use);
        (Arc::strong_count(&in_use) == 2).then(|| DataDirFiles {
            path: self.path.clone(),
            open: Vec::new(),
            has_durable_names: false,
            history: None,
            history_start: Arc::clone(&self.history_start),
            _in_use: in_use,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn history_start(&self) -> &Arc<HistoryStart> {
        &self.history_start
    }
}

/// Locks `folder` for this process.
fn lock(folder: &Path) -> Result<File, FolderError> {
    let path = folder.join(LOCK_FILE);
    let lock = open_private(&path, OpenOptions::new().write(true));
    let lock = lock.map_err(|source| explain(&path, source))?;
    check_lock(folder, lock.try_lock())?;
    Ok(lock)
}

/// Refuses a directory that can't be locked, because two processes sharing it would delete each
/// other's files.
fn check_lock(folder: &Path, locked: Result<(), TryLockError>) -> Result<(), FolderError> {
    let path = folder.display().to_string();
    match locked {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(FolderError::InUse { path }),
        Err(TryLockError::Error(source)) => Err(FolderError::NoLocks { path, source }),
    }
}

/// Fails if `folder` contains anything other than the lock file and `lost+found`.
fn check_empty(folder: &Path) -> Result<(), FolderError> {
    let failed = |source| explain(folder, source);
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let name = entry.map_err(failed)?.file_name();
        if name != LOCK_FILE && name != LOST_AND_FOUND {
            let path = folder.display().to_string();
            return Err(FolderError::NotEmpty { path });
        }
    }
    Ok(())
}

/// Lists the store files that are read at startup, newest first.
///
/// Symbolic links are rejected. New files are created in the directory itself, so the data would
/// soon be back on the disk that the link was meant to move it from.
pub(crate) fn store_files(folder: &Path) -> Result<Vec<PathBuf>, FolderError> {
    let failed = |source| explain(folder, source);
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let path = entry.path();
        let stem = path.file_stem().and_then(|name| name.to_str());
        let number = stem.and_then(|name| name.parse::<u64>().ok());
        let number = number.filter(|_| path.extension().is_some_and(|end| end == STORE_EXTENSION));
        let is_own = number.is_some() || entry.file_name() == MEMBERS_FILE;
        if is_own && !entry.file_type().map_err(failed)?.is_file() {
            let path = path.display().to_string();
            return Err(FolderError::NoFile { path });
        }
        found.extend(number.map(|number| (number, path)));
    }
    found.sort_unstable_by(|a, b| b.cmp(a));
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

/// Reads the members saved in `folder`.
pub(crate) fn read_members(folder: &Path) -> Result<Vec<Member>, FolderError> {
    let path = folder.join(MEMBERS_FILE);
    let name = || path.display().to_string();
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => return Err(explain(&path, source)),
    };
    let mut lines = text.lines();
    let members = match lines.next() {
        Some(MEMBERS_HEADER) => lines.map(read_member).collect::<Option<Vec<_>>>(),
        Some(READ_REPLICA_HEADER) => {
            let path = folder.display().to_string();
            return Err(FolderError::OfReader { path });
        }
        _ => None,
    };
    members.ok_or_else(|| FolderError::Members { path: name() })
}

/// Formats the contents of the members file.
pub(crate) fn members_text(members: &[Member]) -> String {
    let lines = members.iter().map(write_member);
    let text = [MEMBERS_HEADER.to_owned()].into_iter().chain(lines);
    text.map(|line| line + "\n").collect()
}

/// Formats a member as one line: name, generation, state and address.
fn write_member(member: &Member) -> String {
    let Member {
        node,
        generation,
        state,
        address,
        ..
    } = member.kept();
    format!("{node} {generation} {state} {address}")
}

fn read_member(line: &str) -> Option<Member> {
    let mut words = line.splitn(4, ' ');
    let node = words.next()?.parse().ok()?;
    let generation = words.next()?.parse().ok()?;
    let word = words.next()?;
    let states = [
        MemberState::Up,
        MemberState::Suspect,
        MemberState::Down,
        MemberState::Left,
        MemberState::Removed,
    ];
    let state = states.into_iter().find(|state| state.to_string() == word)?;
    let address = words.next()?.to_owned();
    let mut member = Member::new(node, address, generation, state);
    // A member is only saved as `Removed` while it may still return. After that it is saved as
    // `Left`.
    member.may_return = state == MemberState::Removed;
    Some(member)
}

/// Fills `into` from offset `from`. Returns the number of bytes read, which is short only at the
/// end of the file.
pub(crate) fn read_at(file: &mut File, from: u64, into: &mut [u8]) -> io::Result<usize> {
    file.seek(SeekFrom::Start(from))?;
    let mut read = 0;
    while read < into.len() {
        match file.read(&mut into[read..]) {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

/// Appends all bytes or none.
fn append(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    let length = file.metadata()?.len();
    let written = file.write_all(bytes);
    if written.is_err() {
        file.set_len(length)?;
    }
    written
}

/// The store files in a data directory. Errors include the file's path.
#[derive(Debug)]
pub(crate) struct DataDirFiles {
    path: PathBuf,
    /// The two most recently used files. Two are needed because commits go to the previous file
    /// while a new snapshot file is being written.
    open: Vec<(String, File)>,
    /// Whether the directory was fsynced since its entries last changed. Initially false, because a
    /// previous process may have failed to sync it.
    has_durable_names: bool,
    history: Option<History>,
    history_start: Arc<HistoryStart>,
    _in_use: Arc<()>,
}

impl DataDirFiles {
    /// Enables the history, retaining superseded files for `keep`.
    pub(crate) fn enable_history(&mut self, keep: Duration) -> Result<(), FolderError> {
        self.history = Some(History::open(&self.path, keep)?);
        self.publish_history_start();
        Ok(())
    }

    /// Publishes the earliest time covered by the history. Call this whenever it may have changed.
    fn publish_history_start(&self) {
        if let Some(history) = &self.history {
            let begins = history.earliest_time(&self.path).unwrap_or_default();
            self.history_start.store(begins, Ordering::Relaxed);
        }
    }

    /// Runs `call` on the file `name`. Never creates it, because a file deleted by another program
    /// would reappear without its earlier contents.
    fn with<T>(
        &mut self,
        name: &str,
        call: impl FnOnce(&mut File) -> io::Result<T>,
    ) -> io::Result<T> {
        let path = self.path.join(name);
        let result = match self.open.iter().position(|(open, _)| open == name) {
            Some(at) => call(&mut self.open[at].1),
            None => {
                let opened = OpenOptions::new().read(true).append(true).open(&path);
                opened.and_then(|file| call(self.keep_open(name, file)))
            }
        };
        result.map_err(explain_io(&path))
    }

    fn keep_open(&mut self, name: &str, file: File) -> &mut File {
        if self.open.len() == 2 {
            self.open.remove(0);
        }
        self.open.push((name.to_owned(), file));
        let last = self.open.len() - 1;
        &mut self.open[last].1
    }

    fn sync_names(&mut self) -> io::Result<()> {
        let synced = sync_dir(&self.path);
        self.has_durable_names = synced.is_ok();
        synced.map_err(explain_io(&self.path))
    }
}

impl Storage for DataDirFiles {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if let Ok(name) = entry.file_name().into_string()
                && metadata.is_file()
            {
                files.push((name, metadata.len()));
            }
        }
        Ok(files)
    }

    fn read(&mut self, file: &str, from: u64, into: &mut [u8]) -> io::Result<usize> {
        self.with(file, |file| read_at(file, from, into))
    }

    fn create(&mut self, file: &str) -> io::Result<()> {
        let path = self.path.join(file);
        let made = open_private(&path, OpenOptions::new().read(true).append(true));
        self.keep_open(file, made.map_err(explain_io(&path))?);
        self.has_durable_names = false;
        Ok(())
    }

    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        loop {
            let appended = self.with(file, |file| append(file, bytes));
            let is_full = |error: &io::Error| {
                matches!(
                    error.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                )
            };
            match (&appended, &self.history) {
                (Err(error), Some(history)) if is_full(error) && history.remove_oldest() => {
                    self.publish_history_start();
                }
                _ => return appended,
            }
        }
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        self.with(file, |file| file.sync_all())?;
        if !self.has_durable_names {
            self.sync_names()?;
        }
        if let Some(history) = &mut self.history {
            let is_whole = history.record(&self.path, file);
            if !is_whole || self.history_start.load(Ordering::Relaxed) == 0 {
                self.publish_history_start();
            }
        }
        Ok(())
    }

    fn note_replaced(&mut self, writes: &[(Name, ReplicaId)]) {
        if let Some(history) = &mut self.history {
            history.note_replaced(writes);
        }
    }

    fn note_current(&mut self, interval: Duration) {
        if let Some(history) = &mut self.history {
            history.heartbeat(&self.path, interval);
        }
    }

    fn note_stale(&mut self) {
        if let Some(history) = &mut self.history {
            history.end_coverage();
        }
    }

    fn drop_cached(&mut self, file: &str) -> io::Result<()> {
        self.with(file, |file| drop_cached(file))
    }

    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()> {
        self.with(file, |file| file.set_len(length))
    }

    fn rename(&mut self, file: &str, to: &str) -> io::Result<()> {
        let (from, path) = (self.path.join(file), self.path.join(to));
        if path.exists() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.open.clear();
        fs::rename(&from, &path).map_err(explain_io(&from))?;
        self.sync_names()?;
        if let Some(history) = &mut self.history {
            history.begin(&self.path, to);
            self.publish_history_start();
        }
        Ok(())
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        self.open.clear();
        let history = self.history.as_mut();
        if !history.is_some_and(|history| history.take(&self.path, file)) {
            let path = self.path.join(file);
            fs::remove_file(&path).map_err(explain_io(&path))?;
        }
        self.publish_history_start();
        self.sync_names()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_round_trip_and_the_directory_is_locked() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("data");
        let folder = DataDir::open(&path).unwrap();
        assert!(matches!(
            DataDir::open(&path),
            Err(FolderError::InUse { .. })
        ));
        assert_eq!(folder.members().unwrap(), []);
        let states = [MemberState::Up, MemberState::Down, MemberState::Removed];
        let member = |(n, state): (usize, MemberState)| {
            let node = format!("n{n}").parse().unwrap();
            let generation = u64::MAX - n as u64;
            let mut member = Member::new(node, format!("host{n}:7400"), generation, state);
            member.may_return = state == MemberState::Removed;
            member
        };
        let mut members: Vec<Member> = states.into_iter().enumerate().map(member).collect();
        folder.save_members(&members).unwrap();
        drop(folder);
        let folder = DataDir::open(&path).unwrap();
        assert_eq!(folder.members().unwrap(), members);
        // Once a removed member can no longer return, it is saved as `Left`, so that the node does
        // not wait for it after a restart.
        members[2].may_return = false;
        folder.save_members(&members).unwrap();
        assert_eq!(folder.members().unwrap()[2].state, MemberState::Left);
        fs::write(path.join(MEMBERS_FILE), "members 1\nn1 x up host:1\n").unwrap();
        let error = folder.members().unwrap_err();
        assert!(error.to_string().contains("remove that file"), "{error}");
    }

    #[test]
    fn files_are_appended_truncated_and_renamed() {
        let place = tempfile::tempdir().unwrap();
        let folder = DataDir::open(place.path()).unwrap();
        let mut files = folder.files().unwrap();
        assert!(folder.files().is_none(), "only one store may use the files");
        let error = files.append("a", b"hello").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        files.create("a").unwrap();
        files.append("a", b"hello").unwrap();
        files.append("a", b" world").unwrap();
        files.truncate("a", 7).unwrap();
        files.append("a", b"!").unwrap();
        files.sync("a").unwrap();
        let mut bytes = [0; 9];
        assert_eq!(files.read("a", 4, &mut bytes).unwrap(), 4);
        assert_eq!(&bytes[..4], b"o w!");
        files.create("b").unwrap();
        files.append("b", b"x").unwrap();
        assert_eq!(
            files.rename("a", "b").unwrap_err().kind(),
            ErrorKind::AlreadyExists
        );
        files.remove("b").unwrap();
        files.rename("a", "b").unwrap();
        let names = files.list().unwrap().into_iter().map(|(name, _)| name);
        assert!(names.eq(["b", "lock"]) || files.list().unwrap().len() == 2);
        files.drop_cached("b").unwrap();
        assert_eq!(files.read("b", 0, &mut bytes).unwrap(), 8);
        fs::create_dir(place.path().join("c")).unwrap();
        let error = files.append("c", b"x").unwrap_err().to_string();
        let path = place.path().join("c").display().to_string();
        assert!(error.contains(&path), "{error}");
    }

    #[test]
    fn directory_that_cannot_be_locked_is_refused() {
        let error = TryLockError::Error(ErrorKind::Unsupported.into());
        let error = check_lock(Path::new("/data"), Err(error)).unwrap_err();
        assert!(matches!(error, FolderError::NoLocks { .. }), "{error}");
    }
}
