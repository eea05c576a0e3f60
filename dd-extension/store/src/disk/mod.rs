//! Persistence: the writer thread, waiting for commits, backups, restores and verification.
//!
//! The files themselves are managed by `data_dir`, and their format by `dd_gossip::DiskLog`.

pub(crate) mod backup;
pub(crate) mod merge_aside;
pub(crate) mod restore;
pub(crate) mod restore_keys;
pub(crate) mod verify;
pub(crate) mod writer;

use std::error::Error;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dd_gossip::{DiskLog, Storage};
use tokio::sync::oneshot;

use crate::api::Store;
use crate::data_dir::{DataDir, members_text};
use crate::disk::backup::Stream;
use crate::error::{PersistError, StoreError};
use crate::state::Inner;

impl Store {
    /// Waits until everything that this node wrote or received before the call is on its disk, and
    /// so survives a power failure. One call covers any number of writes.
    ///
    /// ```no_run
    /// # use dd_extension::{Key, Store, types::PnCounter};
    /// # const HITS: Key<PnCounter> = Key::new("hits");
    /// # async fn example(store: Store) -> Result<(), Box<dyn std::error::Error>> {
    /// store.update(&HITS, |hits| hits.add(1))?;
    /// store.persisted().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`PersistError`] if the store is stopped, the node has no data directory, or the
    /// disk failed. After a disk failure, the store keeps running and persists everything as soon
    /// as it can.
    #[doc(alias("fsync"))]
    pub async fn persisted(&self) -> Result<(), PersistError> {
        let disk = self.inner.disk.as_ref().ok_or(PersistError::NoFolder)?;
        if self.inner.is_stopped() {
            return Err(StoreError::Stopped.into());
        }
        disk.commit().await
    }

    /// Backs up the whole store to `folder`, which must be empty and is created if necessary.
    ///
    /// A node with the same name can use the backup as its [data directory](crate::Cluster::data).
    /// This node keeps running during the backup, and needs no data directory of its own.
    ///
    /// # Errors
    ///
    /// Returns a [`PersistError`] if the backup could not be completed.
    pub async fn backup(&self, folder: impl Into<PathBuf>) -> Result<(), PersistError> {
        let folder = folder.into();
        self.copy(move |store| write_folder(store, &folder)).await
    }

    /// Streams a backup to `out` as a single file, for example to another machine or a storage
    /// service.
    ///
    /// [`restore`](crate::restore) and [`verify`](crate::verify) read this format and reject
    /// truncated files. `out` is written from a dedicated thread, so it may block.
    ///
    /// ```no_run
    /// # async fn example(store: dd_extension::Store) -> Result<(), Box<dyn std::error::Error>> {
    /// store.backup_to(std::fs::File::create("/backup/monday.dd")?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`PersistError`] if the backup could not be completed.
    pub async fn backup_to(&self, out: impl Write + Send + 'static) -> Result<(), PersistError> {
        self.copy(|store| write_files(store, Stream(out))).await
    }

    /// Returns the known members in the format that [`BackupFolder`](crate::BackupFolder) expects.
    #[doc(hidden)]
    pub fn members_file(&self) -> String {
        members_text(&self.inner.membership.members.lock())
    }

    async fn copy(
        &self,
        write: impl FnOnce(&Inner) -> Result<(), Box<dyn Error>> + Send + 'static,
    ) -> Result<(), PersistError> {
        if self.inner.is_stopped() {
            return Err(StoreError::Stopped.into());
        }
        let store = Arc::clone(&self.inner);
        let (done, outcome) = oneshot::channel();
        let copy = move || {
            let result = write(&store);
            // The caller may have stopped waiting.
            let _ = done.send(result.map_err(|error| error.to_string()));
        };
        let thread = std::thread::Builder::new().name("backup".to_owned());
        let failed = |reason| PersistError::Disk { reason };
        let started = thread.spawn(copy);
        started.map_err(|error| failed(error.to_string()))?;
        let ended = outcome.await;
        let result =
            ended.unwrap_or_else(|_| Err("the backup thread exited unexpectedly".to_owned()));
        result.map_err(failed)
    }
}

fn write_folder(store: &Inner, folder: &Path) -> Result<(), Box<dyn Error>> {
    let data = DataDir::open_empty(folder)?;
    write_files(
        store,
        data.files()
            .ok_or("another backup is being written to that directory")?,
    )?;
    data.save_members(&store.membership.members.lock().clone())?;
    Ok(())
}

fn write_files(store: &Inner, files: impl Storage) -> Result<(), Box<dyn Error>> {
    let (snapshot, cluster) = {
        let replica = store.replica.read();
        (replica.disk_snapshot(), replica.cluster().clone())
    };
    let mut log = DiskLog::open(files, &cluster, &store.node, getrandom::u64()?)?.log;
    log.commit(&snapshot)?;
    Ok(())
}
