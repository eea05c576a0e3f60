//! The lifecycle: started once per process, the same handle for everyone.

use std::sync::Arc;

use dd_gossip::{
    Config, ConfigError, DiskLog, DiskNotice, Files, NodeId, OpenError, Opened, Replica, Time,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::network::Wire;
use crate::cluster::{Cluster, ClusterRef};
use crate::driver::Driver;
use crate::driver::disk_writer::{DiskThread, DiskWriter};
use crate::error::{NotStarted, StartError, StopError};
use crate::folder::{DataFolder, stamp};
use crate::host;
use crate::store::Store;
use crate::store::config::{ACCEPTED, CHUNK, Durability, StoreConfig};
use crate::store::disk::Disk;
use crate::store::hands::tend;
use crate::store::shared::{Inner, Order};
use crate::wall_clock::{is_paused, wall};

/// The store of this process. Put it in a `static`; whoever needs the store asks it.
///
/// Dropping it stops the store, as a crash would: nobody waits for that as [`stop`](Self::stop) does, and what the process
/// [owned](crate::OwnedKeys) stays until the others have noticed. One that is dropped before the store was used, as the temporary
/// in `DistributedData::new().start(…)` is, leaves the store to its handles: it runs until the last [`Store`] is dropped.
///
/// ```no_run
/// use dd_extension::{Cluster, DistributedData, Key, StoreConfig, types::PnCounter};
///
/// static DD: DistributedData = DistributedData::new();
/// const HITS: Key<PnCounter> = Key::new("hits");
///
/// # async fn example(cluster: Cluster) -> Result<(), Box<dyn std::error::Error>> {
/// let store = DD.start(&cluster, StoreConfig::default()).await?;
/// store.update(&HITS, |hits| hits.add(1))?;
/// let again = DD.get()?; // anywhere else in the process
/// assert_eq!(again.read(&HITS, |hits| hits.value())?, 1);
/// DD.stop().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct DistributedData {
    state: Mutex<State>,
    starting: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
enum State {
    Idle,
    Running(Running),
    Stopping,
}

#[derive(Debug)]
struct Running {
    cluster: ClusterRef,
    store: Store,
    task: JoinHandle<Result<(), StopError>>,
}

impl DistributedData {
    /// A store that was not started.
    pub const fn new() -> Self {
        Self {
            state: Mutex::new(State::Idle),
            starting: tokio::sync::Mutex::const_new(()),
        }
    }

    /// Starts the store, inside of the tokio runtime that is to run it. Started already with this
    /// cluster, it answers the same handle, and the settings of the first start stand.
    ///
    /// Every start is a new incarnation. It begins with what is in the folder of the node, or without one with nothing,
    /// and catches up with its peers: see [`Store::ready`].
    ///
    /// # Errors
    ///
    /// [`StartError`] says why it was not started. The node is a member by then, for which the others wait: a service that gives
    /// up calls [`Cluster::leave`], unless the node [was a member before](Cluster::resumes).
    pub async fn start(&self, cluster: &Cluster, config: StoreConfig) -> Result<Store, StartError> {
        // Only one reads the files at a time.
        let _starting = self.starting.lock().await;
        if let Some(store) = self.running(cluster)? {
            return Ok(store);
        }
        let opened = match cluster.folder() {
            Some(folder) => {
                config.validate()?;
                Some(open(cluster, Arc::clone(folder), config).await?)
            }
            None => {
                let keeps = config.durability != Durability::Acknowledged;
                ConfigError::unless(keeps, "durability", "needs a folder: `ClusterConfig::data`")?;
                let keeps = config.history.is_none();
                ConfigError::unless(keeps, "history", "needs a folder: `ClusterConfig::data`")?;
                None
            }
        };
        let mut state = self.state.lock();
        let running = Running::start(cluster, config, opened)?;
        let store = running.store.clone();
        *state = State::Running(running);
        Ok(store)
    }

    /// The handle, if the store runs with this cluster.
    fn running(&self, cluster: &Cluster) -> Result<Option<Store>, StartError> {
        match &*self.state.lock() {
            State::Running(running) if running.is_over() => Ok(None),
            State::Running(running) if running.cluster.is(cluster) => {
                Ok(Some(running.store.clone()))
            }
            State::Running(running) => {
                let node = running.store.0.node.clone();
                Err(StartError::OtherCluster { node })
            }
            State::Stopping => Err(StartError::Stopping),
            State::Idle => Ok(None),
        }
    }

    /// The handle.
    ///
    /// # Errors
    ///
    /// [`NotStarted`] before `start` and after `stop`.
    pub fn get(&self) -> Result<Store, NotStarted> {
        match &*self.state.lock() {
            State::Running(running) if !running.is_over() => Ok(running.store.clone()),
            _ => Err(NotStarted),
        }
    }

    /// Whether the store runs.
    pub fn is_started(&self) -> bool {
        self.get().is_ok()
    }

    /// Stops the store: deletes what this process [owned](crate::OwnedKeys), gives back what it has in hand of
    /// [budgets](Store::budgets), pushes what was written last to the peers that are connected, closes the connections, ends
    /// subscriptions. Handles answer [`StoreError::Stopped`] from then on. Does
    /// nothing if the store does not run. It can be started again afterwards.
    ///
    /// The node stays a member, which counts in majorities while it is away. One whose name does not come back, as in a container
    /// that gets another at each start, calls [`Cluster::leave`] before this.
    ///
    /// [`StoreError::Stopped`]: crate::StoreError::Stopped
    ///
    /// # Errors
    ///
    /// [`StopError`] if peers were not handed everything; the store is stopped all the same.
    pub async fn stop(&self) -> Result<(), StopError> {
        let running = {
            let mut state = self.state.lock();
            match std::mem::replace(&mut *state, State::Stopping) {
                State::Running(running) => running,
                other => {
                    *state = other;
                    return Ok(());
                }
            }
        };
        // Also when this future is dropped halfway, the store can be started again.
        let _idle = Idle(&self.state);
        running.store.end(Order::Stop);
        running.task.await.unwrap_or_else(|ended| {
            Err(if ended.is_panic() {
                StopError::Panicked
            } else {
                StopError::Aborted
            })
        })
    }
}

impl Drop for DistributedData {
    fn drop(&mut self) {
        if let State::Running(running) = self.state.get_mut()
            && running.store.0.is_used()
        {
            running.store.end(Order::End);
        }
    }
}

struct Idle<'a>(&'a Mutex<State>);

impl Drop for Idle<'_> {
    fn drop(&mut self) {
        *self.0.lock() = State::Idle;
    }
}

impl Default for DistributedData {
    fn default() -> Self {
        Self::new()
    }
}

/// The other members by now.
fn others(wire: &Wire) -> Vec<NodeId> {
    let members = wire.members().into_iter();
    let members = members.filter(|member| member.state.is_member());
    members.map(|member| member.node).collect()
}

impl Running {
    fn start(
        cluster: &Cluster,
        config: StoreConfig,
        opened: Option<Opened<Box<dyn Files>>>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let runtime = Handle::try_current().map_err(|_| StartError::NoRuntime)?;
        // The wall clock of a test goes with tokio's from the first write on.
        is_paused();
        let random = || host::random().map_err(|error| StartError::Random(error.to_string()));
        let (nonce, tail) = (random()?, random()? as u16);
        let wire = cluster.take_wire()?;
        let has_state = opened
            .as_ref()
            .is_some_and(|opened| opened.restored.is_some());
        let settings = Config {
            // A reader has only its source, which it is told of with its members.
            peers: if cluster.is_reader() {
                Vec::new()
            } else {
                others(&wire)
            },
            // Nobody can have written before, unless there is something on disk.
            bootstrap: cluster.takes_founding() && !has_state,
            timing: config.timing,
            limits: config.limits,
            chunk: CHUNK,
            ..Config::new(
                cluster.id().clone(),
                cluster.node().clone(),
                cluster.node().incarnation(wall(), tail),
                nonce,
            )
        };
        let (log, restored) = match opened {
            Some(opened) => (Some(opened.log), opened.restored),
            None => (None, None),
        };
        let mut replica = match restored {
            restored if cluster.is_reader() => Replica::reader(settings, restored, Time::ZERO),
            Some(restored) => Replica::resume(settings, restored, Time::ZERO),
            None => Replica::new(settings, Time::ZERO),
        };
        let log = log.map(|mut log| {
            log.adopt(&replica.disk_snapshot());
            if config.durability == Durability::Acknowledged {
                replica.acknowledge_from_disk();
            }
            replica.handle_kept(Time::ZERO, &log.kept());
            log
        });
        let disk = cluster.folder().filter(|_| log.is_some());
        let disk = disk.map(|folder| {
            let history_begins = Arc::clone(folder.history_begins());
            Arc::new(Disk::new(folder.path(), history_begins))
        });
        replica.accept_values(ACCEPTED);
        if cluster.is_listed() {
            replica.assume_fixed_members();
        }
        if config.history.is_some() {
            replica.note_replaced();
        }
        let (orders, ordered) = watch::channel(Order::Run);
        let inner = Inner::new(
            replica,
            config.deadline,
            Instant::now(),
            cluster.certificate(),
            disk.clone(),
            config.max_memory,
            cluster.rejoin().and_then(|rejoin| rejoin.nodes()),
        );
        let store = Store(Arc::new(inner), orders);
        let driver = Driver::new(store.0.clone(), wire, ordered, config.stop_timeout);
        let writer = cluster.folder().cloned().zip(log).zip(disk);
        let writer = writer.map(|((folder, log), disk)| DiskWriter {
            store: Arc::clone(&store.0),
            disk,
            folder,
            log,
            durability: config.durability,
        });
        let disk = writer.map(DiskThread::start).transpose();
        let disk = disk.map_err(|error| StartError::Thread(error.to_string()))?;
        let task = runtime.spawn(host::inherit(run(driver, disk)));
        Ok(Self {
            cluster: cluster.reference(),
            store,
            task,
        })
    }

    /// Whether the task ended by itself, because its runtime did.
    fn is_over(&self) -> bool {
        self.task.is_finished()
    }
}

/// Runs a store, and writes it to disk until it has stopped.
async fn run(driver: Driver, disk: Option<DiskThread>) -> Result<(), StopError> {
    let tending = tokio::spawn(host::inherit(tend(Arc::clone(&driver.store))));
    let stopped = driver.run().await;
    tending.abort();
    let written = match disk {
        Some(disk) => disk.stop().await,
        None => return stopped,
    };
    match written {
        true if matches!(stopped, Err(StopError::TimedOut)) => {
            log!(
                warn,
                "peers did not take everything within the stop timeout; it is on disk, and is sent when this node rejoins"
            );
            Ok(())
        }
        true => stopped,
        false => stopped.and(Err(StopError::NotPersisted)),
    }
}

/// Reads the files of a store.
async fn open(
    cluster: &Cluster,
    folder: Arc<DataFolder>,
    config: StoreConfig,
) -> Result<Opened<Box<dyn Files>>, StartError> {
    let runtime = Handle::try_current().map_err(|_| StartError::NoRuntime)?;
    let seed = host::random().map_err(|error| StartError::Random(error.to_string()))?;
    let (id, node) = (cluster.id().clone(), cluster.node().clone());
    let mut files = folder.files().ok_or(StartError::InUse)?;
    if let Some(keep) = config.history {
        files.keep_history(keep).map_err(StartError::History)?;
    }
    let host = host::current();
    let files: Box<dyn Files> = match &host {
        Some(host) => host.files(),
        None => Box::new(files),
    };
    let is_real_disk = host.is_none();
    let read = move || {
        let mut opened = DiskLog::open(files, &id, &node, seed)?;
        if config.durability != Durability::Acknowledged {
            // From now on it acknowledges what is not on disk yet.
            opened.log.forget_vote()?;
        }
        if is_real_disk {
            stamp::withhold_vote_of_copy(folder.path(), &node, &mut opened)?;
        }
        Ok::<_, OpenError>(opened)
    };
    let opened = if host.is_some() {
        read()?
    } else {
        // The blocking task is only cancelled when the runtime shuts down.
        let opened = runtime.spawn_blocking(read).await;
        opened.map_err(|_| StartError::NoRuntime)??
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
                log!(info, node = %cluster.node(), bytes, "the last commit was cut off, and never counted");
            }
            DiskNotice::DamagedTail { bytes } => {
                log!(warn, node = %cluster.node(), bytes, "dropped a damaged last commit; this node votes again after catching up");
            }
            notice => {
                log!(error, node = %cluster.node(), ?notice, "a file was set aside; peers bring its events back")
            }
        }
    }
    Ok(opened)
}
