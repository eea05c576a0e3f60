//! A node's data directory, which holds a lock file, the last known members and the store files.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use dd_gossip::{Member, MemberState};
use parking_lot::Mutex;

use self::notes::SavedNotes;
use crate::error::FolderError;
use crate::file_system::{
    create_private_dir, explain, explain_io, open_private, sync_dir, sync_renamed,
};
use crate::files::DataDirFiles;

mod copy_marker;
mod incomplete;
mod loading_marker;
mod notes;

/// The file that a process locks while it uses the directory.
pub const LOCK_FILE: &str = "lock";
/// The file that lists the last known members.
pub const MEMBERS_FILE: &str = "members";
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
pub struct DataDir {
    path: PathBuf,
    /// The locked file.
    lock: Mutex<File>,
    /// The contents that this process last wrote to the members file.
    written: Mutex<Option<String>>,
    notes: Mutex<SavedNotes>,
    /// The number in the [`incomplete`] file.
    incomplete_minutes: Mutex<u64>,
    /// Cloned into `DataDirFiles` to detect whether a store is using the files.
    in_use: Arc<()>,
    history_start: Arc<HistoryStart>,
}

/// Earliest time covered by the history, in Unix milliseconds, or 0 if there is none. The writer
/// thread publishes it so that other threads needn't wait for the disk.
pub type HistoryStart = AtomicU64;

impl DataDir {
    /// Opens and locks the directory, creating it if necessary.
    pub fn open(path: &Path) -> Result<Self, FolderError> {
        create_private_dir(path, &mut sync_dir)?;
        store_files(path)?;
        Ok(Self {
            path: path.to_owned(),
            lock: Mutex::new(lock(path)?),
            written: Mutex::default(),
            notes: Mutex::default(),
            incomplete_minutes: Mutex::default(),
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
    pub fn unlock(&self) -> io::Result<()> {
        self.lock.lock().unlock()
    }

    /// Recreates the directory, lock file and members file if another program deleted them. Without
    /// the lock file, a second process could use the directory. Returns true if nothing was
    /// missing.
    pub fn recreate_if_deleted(&self) -> Result<bool, FolderError> {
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
    pub fn members(&self) -> Result<Vec<Member>, FolderError> {
        read_members(&self.path)
    }

    /// Saves the member list if it has changed.
    pub fn save_members(&self, members: &[Member]) -> io::Result<()> {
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
    pub fn mark_as_read_replica(&self) -> Result<Vec<Member>, FolderError> {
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
        let path = self.path.join(name);
        fs::rename(new, &path)?;
        sync_renamed(&path)
    }

    /// Returns the store files, or `None` if another store in this process is using them.
    pub fn files(&self) -> Option<DataDirFiles> {
        let _one_asks = self.written.lock();
        let in_use = Arc::clone(&self.in_use);
        (Arc::strong_count(&in_use) == 2)
            .then(|| DataDirFiles::new(self.path.clone(), Arc::clone(&self.history_start), in_use))
    }

    /// Returns the path that the directory was opened with.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the earliest time that the history covers, which the writer keeps up to date.
    pub fn history_start(&self) -> &Arc<HistoryStart> {
        &self.history_start
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing the file is not enough while another thread starts a child process, which shares
        // our open files until it has loaded its program.
        if let Err(error) = self.unlock() {
            log!(debug, %error, "failed to unlock the data directory before closing it");
        }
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
pub fn store_files(folder: &Path) -> Result<Vec<PathBuf>, FolderError> {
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
pub fn read_members(folder: &Path) -> Result<Vec<Member>, FolderError> {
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
pub fn members_text(members: &[Member]) -> String {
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
pub fn read_at(file: &mut File, from: u64, into: &mut [u8]) -> io::Result<usize> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_process_that_is_starting_does_not_keep_the_lock() {
        let place = tempfile::tempdir().unwrap();
        let folder = DataDir::open(place.path()).unwrap();
        let _inherited = folder.lock.lock().try_clone().unwrap();
        drop(folder);
        assert_eq!(DataDir::open(place.path()).unwrap().members().unwrap(), []);
    }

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
    fn directory_that_cannot_be_locked_is_refused() {
        let error = TryLockError::Error(ErrorKind::Unsupported.into());
        let error = check_lock(Path::new("/data"), Err(error)).unwrap_err();
        assert!(matches!(error, FolderError::NoLocks { .. }), "{error}");
    }
}
