//! Copies data directories, and puts the copies to use as an operator would.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use dd_gossip::{ClusterId, Config, DiskLog, NodeId, Replica, Time};
use dd_store::Store;
use dd_store::types::Context;
use dd_store::types::kernel::DotStore;
use dd_testkit::FaultyDisk;

use crate::process::CLUSTER_NAME;
use crate::world::{Machine, World};

type Files = BTreeMap<String, Vec<u8>>;

/// A node's data directory as it was at one moment.
#[derive(Debug)]
pub struct DirectoryCopy {
    /// The store files, which are on the simulated disk.
    store: Files,
    /// The member list and the other small files, which are in a real directory.
    others: Files,
    /// Whether a store that runs on the copy may expire or evict keys.
    pub(crate) may_delete_keys: bool,
}

impl World {
    /// Copies the data directory of `node`, which may be running.
    pub(crate) fn copy_directory(&self, node: usize) -> DirectoryCopy {
        let machine = &self.machines[node];
        let has_deadlines = |store: &Store| store.by_bytes().view().values(1).has_deadlines();
        DirectoryCopy {
            may_delete_keys: !self.config.cache.is_empty()
                || self
                    .process(node)
                    .is_some_and(|it| it.store().is_some_and(has_deadlines)),
            store: machine.disk.files(),
            others: read_files(&machine.directory).expect("failed to read the data directory"),
        }
    }

    /// Makes `copy` the data directory of `node`, which has none.
    pub(crate) fn put_back(&self, node: usize, copy: &DirectoryCopy) {
        let machine = &self.machines[node];
        machine.disk.put_back(copy.store.clone());
        machine.to_load.take();
        write_files(&machine.directory, &copy.others).expect("failed to write the data directory");
    }

    /// Passes `backup` through `dd-node restore` for `node`, which has no data directory.
    pub(crate) fn restore(&self, node: usize, backup: &DirectoryCopy) {
        let machine = &self.machines[node];
        let scratch = machine.directory.with_extension("restore");
        let (from, to) = (scratch.join("from"), scratch.join("to"));
        write_files(&from, &backup.store).expect("failed to write the backup");
        dd_store::restore(&from, &to, &machine.name).expect("failed to restore the backup");
        let (store, others) = read_files(&to)
            .expect("failed to read the restored directory")
            .into_iter()
            .partition(|(name, _)| Path::new(name).extension().is_some_and(|it| it == "dd"));
        self.put_back(
            node,
            &DirectoryCopy {
                store,
                others,
                ..*backup
            },
        );
        fs::remove_dir_all(scratch).expect("failed to remove the backup");
    }

    /// Gives each regular member a disk whose context has the seals of `count` departed names, as
    /// if the cluster was restored after years of deployments.
    pub(crate) fn add_old_names(&self, count: u64) {
        self.log(format!("{count} old names"));
        self.count("runs with old names", 1);
        let cluster: ClusterId = CLUSTER_NAME.parse().expect("the name is valid");
        let mut state = DotStore::new();
        for number in 0..count {
            let name: NodeId = format!("old-{number}").parse().expect("the name is valid");
            state.seal(name.incarnation(1, 0), number);
        }
        for Machine { name, disk, .. } in &self.machines[..self.size] {
            let config = Config::new(cluster.clone(), name.clone(), name.incarnation(1, 0), 0);
            let snapshot = Replica::restore(config, state.clone(), Time::ZERO).disk_snapshot();
            let opened = DiskLog::open(disk.clone(), &cluster, name, 0);
            let committed = opened.expect("the disk is empty").log.commit(&snapshot);
            committed.expect("the disk works");
        }
    }

    /// Returns the events that are on the disk of `node`, which is not running.
    pub(crate) fn events_on_disk(&self, node: usize) -> Context {
        let disk = FaultyDisk::new();
        disk.put_back(self.machines[node].disk.files());
        let cluster = CLUSTER_NAME.parse().expect("the name is valid");
        let opened = DiskLog::open(disk, &cluster, self.name(node), 0);
        let restored = opened.expect("failed to read the disk").restored;
        restored.map_or_else(Context::new, |it| it.keys().context().clone())
    }
}

fn read_files(directory: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Windows can't read a file that is locked.
        if name != "lock" {
            files.insert(name, fs::read(entry.path())?);
        }
    }
    Ok(files)
}

fn write_files(directory: &Path, files: &Files) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    files
        .iter()
        .try_for_each(|(name, bytes)| fs::write(directory.join(name), bytes))
}

/// Creates a directory for the member list, which is a real file. On tmpfs its fsync is free.
pub(crate) fn temporary_directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("failed to create a temporary directory")
}
