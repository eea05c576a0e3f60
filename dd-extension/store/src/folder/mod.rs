//! The folder of a node: a lock, the members that it knew, and the files of its store.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crdt_core::{Name, ReplicaId};
use dd_gossip::{Files, Member, MemberState};
use parking_lot::Mutex;

use crate::error::FolderError;
use crate::file_system::{drop_cached, explain, explained, make_folder, open_private, sync_folder};

pub(crate) mod aside;
pub(crate) mod history;
pub(crate) mod stamp;
mod uptime;

use history::History;

const LOCK: &str = "lock";
const MEMBERS: &str = "members";
/// The ending of a file with a store.
pub(crate) const STORE: &str = "dd";
/// A folder that file systems of Linux have from the start.
const LOST_AND_FOUND: &str = "lost+found";
/// The first line of the file of members: its format.
const FORMAT: &str = "members 1";
/// The same for a reader, which has no members. A node that would be one refuses the folder: readers forget tombstones that
/// members need.
const READER: &str = "reader 1";

/// The folder of a node, which no other process uses meanwhile.
#[derive(Debug)]
pub(crate) struct DataFolder {
    path: PathBuf,
    /// Locked as long as it is open.
    lock: Mutex<File>,
    /// The file of members as this process wrote it last.
    written: Mutex<Option<String>>,
    /// Shared with the files of the store while one uses them.
    in_use: Arc<()>,
    history_begins: Arc<HistoryBegins>,
}

/// Since when the history reaches back, in milliseconds since 1970; 0 where none is kept. The thread that writes tells it
/// here, so that nobody else waits for the disk.
pub(crate) type HistoryBegins = AtomicU64;

impl DataFolder {
    /// Opens the folder, and makes it if it is not there.
    pub(crate) fn open(path: &Path) -> Result<Self, FolderError> {
        make_folder(path, &mut sync_folder)?;
        store_files(path)?;
        Ok(Self {
            path: path.to_owned(),
            lock: Mutex::new(lock(path)?),
            written: Mutex::default(),
            in_use: Arc::default(),
            history_begins: Arc::default(),
        })
    }

    /// Opens a folder that has nothing, or is not there yet.
    pub(crate) fn open_empty(path: &Path) -> Result<Self, FolderError> {
        // Before a lock is left among files of others, and again since another process may have come first.
        check_empty(path)?;
        let folder = Self::open(path)?;
        check_empty(path)?;
        Ok(folder)
    }

    /// Makes the folder, its lock and the file of members again if another program deleted them: without the lock a second
    /// process could use the folder. Returns true if all were there.
    pub(crate) fn keep(&self) -> Result<bool, FolderError> {
        let has_lock = self.path.join(LOCK).exists();
        if has_lock && !self.owns_lock_file()? {
            let path = self.path.display().to_string();
            return Err(FolderError::Replaced { path });
        }
        if !has_lock {
            make_folder(&self.path, &mut sync_folder)?;
            *self.lock.lock() = lock(&self.path)?;
        }
        let (written, members) = (self.written.lock(), self.path.join(MEMBERS));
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
        let path = self.path.join(LOCK);
        let failed = |source| explain(&path, source);
        let held = self.lock.lock().metadata().map_err(failed)?;
        let found = fs::metadata(&path).map_err(failed)?;
        Ok((held.dev(), held.ino()) == (found.dev(), found.ino()))
    }

    /// Other platforms have no stable way to compare the identity of files.
    #[cfg(not(unix))]
    fn owns_lock_file(&self) -> Result<bool, FolderError> {
        Ok(true)
    }

    /// The members that the node knew last. None if it was no member yet.
    pub(crate) fn members(&self) -> Result<Vec<Member>, FolderError> {
        read_members(&self.path)
    }

    /// Writes the members down, if they changed.
    pub(crate) fn save_members(&self, members: &[Member]) -> io::Result<()> {
        self.save(members_text(members))
    }

    /// Writes the file of members, if it is another one than before.
    fn save(&self, text: String) -> io::Result<()> {
        let mut written = self.written.lock();
        if written.as_ref() != Some(&text) {
            self.write_members(&text)?;
            *written = Some(text);
        }
        Ok(())
    }

    /// Takes the folder for a reader. Returns the members that its node knew, if it was one.
    #[cfg(feature = "quic")]
    pub(crate) fn keep_for_reader(&self) -> Result<Vec<Member>, FolderError> {
        let members = match read_members(&self.path) {
            Err(FolderError::OfReader { .. }) => Vec::new(),
            members => members?,
        };
        if members.is_empty() {
            let path = self.path.join(MEMBERS);
            let written = self.save(format!("{READER}\n"));
            written.map_err(|source| explain(&path, source))?;
        }
        Ok(members)
    }

    /// Writes the file of members.
    pub(crate) fn write_members(&self, text: &str) -> io::Result<()> {
        let new = self.path.join(format!("{MEMBERS}.new"));
        let mut options = OpenOptions::new();
        let file = open_private(&new, options.write(true).truncate(true));
        let written = file.and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.sync_all()
        });
        written.map_err(explained(&new))?;
        fs::rename(new, self.path.join(MEMBERS))?;
        sync_folder(&self.path)
    }

    /// The files of the store, unless another store of this process uses them.
    pub(crate) fn files(&self) -> Option<FolderFiles> {
        let _one_asks = self.written.lock();
        let in_use = Arc::clone(&self.in_use);
        (Arc::strong_count(&in_use) == 2).then(|| FolderFiles {
            path: self.path.clone(),
            open: Vec::new(),
            has_durable_names: false,
            history: None,
            history_begins: Arc::clone(&self.history_begins),
            _in_use: in_use,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn history_begins(&self) -> &Arc<HistoryBegins> {
        &self.history_begins
    }
}

/// Locks a folder for this process.
fn lock(folder: &Path) -> Result<File, FolderError> {
    let path = folder.join(LOCK);
    let lock = open_private(&path, OpenOptions::new().write(true));
    let lock = lock.map_err(|source| explain(&path, source))?;
    check_lock(folder, lock.try_lock())?;
    Ok(lock)
}

/// Two processes in one folder would take each other's files away, so that it is not used where it can't be locked.
fn check_lock(folder: &Path, locked: Result<(), TryLockError>) -> Result<(), FolderError> {
    let path = folder.display().to_string();
    match locked {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(FolderError::InUse { path }),
        Err(TryLockError::Error(source)) => Err(FolderError::NoLocks { path, source }),
    }
}

/// Fails if there is anything beside the lock and what the file system has put there.
fn check_empty(folder: &Path) -> Result<(), FolderError> {
    let failed = |source| explain(folder, source);
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let name = entry.map_err(failed)?.file_name();
        if name != LOCK && name != LOST_AND_FOUND {
            let path = folder.display().to_string();
            return Err(FolderError::NotEmpty { path });
        }
    }
    Ok(())
}

/// The files of the store that a start reads, the newest first.
///
/// Links are refused: new files are made in the folder, so that the data would soon be back on the disk which it was to leave.
pub(crate) fn store_files(folder: &Path) -> Result<Vec<PathBuf>, FolderError> {
    let failed = |source| explain(folder, source);
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let path = entry.path();
        let stem = path.file_stem().and_then(|name| name.to_str());
        let number = stem.and_then(|name| name.parse::<u64>().ok());
        let number = number.filter(|_| path.extension().is_some_and(|end| end == STORE));
        let is_own = number.is_some() || entry.file_name() == MEMBERS;
        if is_own && !entry.file_type().map_err(failed)?.is_file() {
            let path = path.display().to_string();
            return Err(FolderError::NoFile { path });
        }
        found.extend(number.map(|number| (number, path)));
    }
    found.sort_unstable_by(|a, b| b.cmp(a));
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

/// The members that stand in a folder.
pub(crate) fn read_members(folder: &Path) -> Result<Vec<Member>, FolderError> {
    let path = folder.join(MEMBERS);
    let name = || path.display().to_string();
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => return Err(explain(&path, source)),
    };
    let mut lines = text.lines();
    let members = match lines.next() {
        Some(FORMAT) => lines.map(read_member).collect::<Option<Vec<_>>>(),
        Some(READER) => {
            let path = folder.display().to_string();
            return Err(FolderError::OfReader { path });
        }
        _ => None,
    };
    members.ok_or_else(|| FolderError::Members { path: name() })
}

/// The file of members.
pub(crate) fn members_text(members: &[Member]) -> String {
    let lines = members.iter().map(write_member);
    let text = [FORMAT.to_owned()].into_iter().chain(lines);
    text.map(|line| line + "\n").collect()
}

/// A member as a line: its name, incarnation, state and address.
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
    // Others are written as members that left.
    member.may_return = state == MemberState::Removed;
    Some(member)
}

/// Fills a buffer from an offset on. Returns the number of bytes, less than asked for only at the end.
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

/// The files of a store in a folder. Their errors name the file.
#[derive(Debug)]
pub(crate) struct FolderFiles {
    path: PathBuf,
    /// The two files that were used last: while a new base is written, commits go to the former file.
    open: Vec<(String, File)>,
    /// The folder was synced since it got its last name. A former process may have failed to.
    has_durable_names: bool,
    history: Option<History>,
    history_begins: Arc<HistoryBegins>,
    _in_use: Arc<()>,
}

impl FolderFiles {
    /// Keeps what the store does not need any more for so long.
    pub(crate) fn keep_history(&mut self, keep: Duration) -> Result<(), FolderError> {
        self.history = Some(History::open(&self.path, keep)?);
        self.tell_history();
        Ok(())
    }

    /// Tells since when the history reaches back, where that may have changed.
    fn tell_history(&self) {
        if let Some(history) = &self.history {
            let begins = history.begins(&self.path).unwrap_or_default();
            self.history_begins.store(begins, Ordering::Relaxed);
        }
    }

    /// Calls `call` with a file. It is never made here: one that another program deleted would come back without its beginning.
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
        result.map_err(explained(&path))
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
        let synced = sync_folder(&self.path);
        self.has_durable_names = synced.is_ok();
        synced.map_err(explained(&self.path))
    }
}

impl Files for FolderFiles {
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
        self.keep_open(file, made.map_err(explained(&path))?);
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
                (Err(error), Some(history)) if is_full(error) && history.give_way() => {
                    self.tell_history();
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
            let is_whole = history.note(&self.path, file);
            if !is_whole || self.history_begins.load(Ordering::Relaxed) == 0 {
                self.tell_history();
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
        fs::rename(&from, &path).map_err(explained(&from))?;
        self.sync_names()?;
        if let Some(history) = &mut self.history {
            history.begin(&self.path, to);
            self.tell_history();
        }
        Ok(())
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        self.open.clear();
        let history = self.history.as_mut();
        if !history.is_some_and(|history| history.take(&self.path, file)) {
            let path = self.path.join(file);
            fs::remove_file(&path).map_err(explained(&path))?;
        }
        self.tell_history();
        self.sync_names()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_back_and_one_process_has_the_folder() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("data");
        let folder = DataFolder::open(&path).unwrap();
        assert!(matches!(
            DataFolder::open(&path),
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
        let folder = DataFolder::open(&path).unwrap();
        assert_eq!(folder.members().unwrap(), members);
        // Nobody waits for one that may not return any more, after a restart either.
        members[2].may_return = false;
        folder.save_members(&members).unwrap();
        assert_eq!(folder.members().unwrap()[2].state, MemberState::Left);
        fs::write(path.join(MEMBERS), "members 1\nn1 x up host:1\n").unwrap();
        let error = folder.members().unwrap_err();
        assert!(error.to_string().contains("remove that file"), "{error}");
    }

    #[test]
    fn files_are_appended_to_cut_and_renamed() {
        let place = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(place.path()).unwrap();
        let mut files = folder.files().unwrap();
        assert!(folder.files().is_none(), "one store uses them");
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
    fn a_folder_that_cannot_be_locked_is_not_used() {
        let error = TryLockError::Error(ErrorKind::Unsupported.into());
        let error = check_lock(Path::new("/data"), Err(error)).unwrap_err();
        assert!(matches!(error, FolderError::NoLocks { .. }), "{error}");
    }
}
