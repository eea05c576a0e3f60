//! Reads the store's files from the data directory.

use std::sync::{Arc, mpsc};
use std::thread;

use dd_cluster::ClusterNode;
use dd_data_dir::{DataDir, withhold_vote_of_copy};
use dd_gossip::{DiskLog, DiskNotice, OpenError, Opened, Storage};
use tokio::runtime::Handle;

use crate::config::{Durability, StoreConfig};
use crate::lifecycle::error::StartError;

/// The store files of a data directory, after they have been read.
pub(super) struct LoadedFiles {
    pub(super) opened: Opened<Box<dyn Storage>>,
    /// Whether the directory's stamp showed that it is a copy.
    pub(super) was_copied: bool,
}

impl LoadedFiles {
    /// Returns whether there was no data file, or one has been set aside as damaged.
    pub(super) fn has_lost_data(&self) -> bool {
        let is_set_aside = |notice| matches!(notice, &DiskNotice::SetAside { .. });
        self.opened.restored.is_none() || self.opened.notices.iter().any(is_set_aside)
    }
}

/// Opens and loads the store files in the data directory.
pub(super) async fn open(
    cluster: &ClusterNode,
    folder: Arc<DataDir>,
    config: StoreConfig,
) -> Result<LoadedFiles, StartError> {
    let seed = dd_host::random().map_err(|error| StartError::Random(error.to_string()))?;
    let (id, node) = (cluster.id().clone(), cluster.node().clone());
    let mut files = folder.files().ok_or(StartError::InUse)?;
    if let Some(keep) = config.history {
        files.enable_history(keep).map_err(StartError::History)?;
    }
    let host = dd_host::current();
    let files: Box<dyn Storage> = match host.as_ref().and_then(|host| host.files()) {
        Some(simulated) => simulated,
        None => Box::new(files),
    };
    let read = move || {
        let mut opened = DiskLog::open(files, &id, &node, seed)?;
        if config.durability != Durability::Acknowledged {
            // This node will acknowledge writes before they are on disk, so clear the marker that
            // says the disk has every acknowledged write.
            opened.log.forget_vote()?;
        }
        let was_copied = withhold_vote_of_copy(folder.path(), &node, &mut opened)?;
        Ok::<_, OpenError>((opened, was_copied))
    };
    let (opened, was_copied) = if host.is_some() {
        read()?
    } else {
        let loading = on_own_thread(read)?;
        loading.await??
    };
    let damage = opened.notices.iter().find_map(|notice| match notice {
        DiskNotice::SetAside { file, reason } => Some((file.clone(), reason.clone())),
        _ => None,
    });
    let members = cluster.members().into_iter();
    let mut others =
        members.filter(|member| member.state.is_member() && member.node != *cluster.node());
    if let Some((file, reason)) = damage
        && others.next().is_none()
    {
        return Err(StartError::Damaged { file, reason });
    }
    for notice in &opened.notices {
        match notice {
            DiskNotice::TornTail { bytes } => {
                log!(info, node = %cluster.node(), bytes, "dropped an incomplete last commit, which never took effect");
            }
            DiskNotice::DamagedTail { bytes } => {
                log!(warn, node = %cluster.node(), bytes, "dropped a damaged last commit; this node votes again after catching up");
            }
            notice => {
                log!(error, node = %cluster.node(), ?notice, "a data file was set aside; its events will be recovered from peers")
            }
        }
    }
    Ok(LoadedFiles { opened, was_copied })
}

/// Runs `work` on a new thread, which is left to finish by itself if this is cancelled.
///
/// A runtime that shuts down would wait for work in its blocking pool, however large the file is.
/// Also, allocators such as mimalloc only let other threads reuse a thread's pages once it has
/// exited, and a pool thread lingers for 10 s.
fn on_own_thread<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> Result<impl Future<Output = Result<T, StartError>> + use<T, F>, StartError> {
    let runtime = Handle::try_current().map_err(|_| StartError::NoRuntime)?;
    let (sender, ended) = mpsc::channel();
    let (on_cancel, on_end) = (NotifyOnDrop(sender.clone()), NotifyOnDrop(sender));
    let thread = thread::Builder::new().name("load".to_owned()).spawn(|| {
        let _on_end = on_end;
        work()
    });
    let thread = thread.map_err(|error| StartError::Thread(error.to_string()))?;
    // Wait in the pool, which keeps a paused clock from advancing meanwhile.
    let wait = runtime.spawn_blocking(move || ended.recv().is_ok());
    Ok(async move {
        let _on_cancel = on_cancel;
        wait.await.map_err(|_| StartError::NoRuntime)?;
        let panicked = |_| StartError::Thread("it has panicked".to_owned());
        thread.join().map_err(panicked)
    })
}

struct NotifyOnDrop(mpsc::Sender<()>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        // The receiver only waits for the first message.
        let _ = self.0.send(());
    }
}
