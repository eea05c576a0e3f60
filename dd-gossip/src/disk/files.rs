//! The trait [`Files`], by which a store writes to a file system.

use std::io;
use std::time::Duration;

use crdt_core::{Name, ReplicaId};

/// The files of one store, in one folder. Calls may block.
///
/// `dd-extension` has the implementation for folders; a test can have one that fails.
pub trait Files: Send + 'static {
    /// The names of all files, with their lengths in bytes.
    ///
    /// # Errors
    /// As the system says.
    fn list(&mut self) -> io::Result<Vec<(String, u64)>>;

    /// Fills a buffer from an offset on. Returns the number of bytes, less than asked for only at the end.
    ///
    /// # Errors
    /// As the system says.
    fn read(&mut self, file: &str, from: u64, into: &mut [u8]) -> io::Result<usize>;

    /// Makes an empty file. Does nothing by default, for files that [`append`](Self::append) makes.
    ///
    /// # Errors
    /// As the system says.
    fn create(&mut self, file: &str) -> io::Result<()> {
        let _ = file;
        Ok(())
    }

    /// The length of a file in bytes, or `None` if there is none of the name.
    ///
    /// # Errors
    /// As the system says.
    fn length(&mut self, file: &str) -> io::Result<Option<u64>> {
        let files = self.list()?.into_iter();
        let mut lengths = files.filter_map(|(name, length)| (name == file).then_some(length));
        Ok(lengths.next())
    }

    /// Appends bytes to a file that was [created](Self::create). One that another program deleted since should stay away: it
    /// would have no beginning.
    ///
    /// # Errors
    /// As the system says; [`io::ErrorKind::StorageFull`] if there is no room.
    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()>;

    /// Makes a file's content and existence survive a loss of power.
    ///
    /// # Errors
    /// As the system says. The content may be lost then, whatever later calls return.
    fn sync(&mut self, file: &str) -> io::Result<()>;

    /// Tells of writes that the next commit does not show, because others replaced them before: their keys, and who wrote. Does
    /// nothing by default; whoever keeps the past would not know of them otherwise. See
    /// [`Replica::note_replaced`](crate::Replica::note_replaced).
    fn note_replaced(&mut self, writes: &[(Name, ReplicaId)]) {
        let _ = writes;
    }

    /// Reports that the files are up to date with a replica that has caught up, and that the next
    /// report is due within `interval`. Storage that keeps a history learns from this which times
    /// it covers. Does nothing by default.
    fn note_current(&mut self, interval: Duration) {
        let _ = interval;
    }

    /// Reports that the replica is catching up, so that the files don't show the current state.
    /// Does nothing by default.
    fn note_stale(&mut self) {}

    /// Lets the next calls of [`read`](Self::read) return what the disk has of a file that was synced. A system may go on to
    /// show content that a sync failed to write. Does nothing by default, for files that are not kept in memory.
    ///
    /// # Errors
    /// As the system says.
    fn drop_cached(&mut self, file: &str) -> io::Result<()> {
        let _ = file;
        Ok(())
    }

    /// Cuts a file to a length.
    ///
    /// # Errors
    /// As the system says.
    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()>;

    /// Renames a file, replacing none. The new name survives a loss of power once it returns.
    ///
    /// # Errors
    /// As the system says.
    fn rename(&mut self, file: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// As the system says.
    fn remove(&mut self, file: &str) -> io::Result<()>;
}

// A provided method that is not forwarded would silently do nothing.
#[warn(clippy::missing_trait_methods)]
impl Files for Box<dyn Files> {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        (**self).list()
    }

    fn read(&mut self, file: &str, from: u64, into: &mut [u8]) -> io::Result<usize> {
        (**self).read(file, from, into)
    }

    fn create(&mut self, file: &str) -> io::Result<()> {
        (**self).create(file)
    }

    fn length(&mut self, file: &str) -> io::Result<Option<u64>> {
        (**self).length(file)
    }

    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        (**self).append(file, bytes)
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        (**self).sync(file)
    }

    fn note_replaced(&mut self, writes: &[(Name, ReplicaId)]) {
        (**self).note_replaced(writes);
    }

    fn note_current(&mut self, interval: Duration) {
        (**self).note_current(interval);
    }

    fn note_stale(&mut self) {
        (**self).note_stale();
    }

    fn drop_cached(&mut self, file: &str) -> io::Result<()> {
        (**self).drop_cached(file)
    }

    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()> {
        (**self).truncate(file, length)
    }

    fn rename(&mut self, file: &str, to: &str) -> io::Result<()> {
        (**self).rename(file, to)
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        (**self).remove(file)
    }
}
