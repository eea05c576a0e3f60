//! Error types of the store, grouped by the operation that returns them.

use std::time::SystemTime;

use crdt_core::PayloadError;
use dd_gossip::{AddressError, ConfigError, MemberState, NodeId, UpdateError};

/// An error returned by a store operation. The operation changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store has been stopped, or its [`DistributedData`](crate::DistributedData) was dropped.
    #[error(
        "the store was stopped by `stop`, or because its `DistributedData` was dropped (keep that \
         in a `static`): start it again and use the new handle"
    )]
    Stopped,
    /// The call was made from inside the closure of an update or transaction, which holds a lock.
    #[error(
        "a store was called from inside an update or transaction closure: fetch what the closure \
         needs beforehand, or return a value and act on it afterwards"
    )]
    InsideClosure,
    /// A member has reached its [memory limit](crate::StoreConfig::max_memory). Every node stores
    /// all data, so all nodes reject updates. Deletes are still accepted.
    #[error(
        "node {node} has no memory left, and every node stores all data: delete data, or raise \
         that node's limit with `StoreConfig::max_memory`"
    )]
    OutOfMemory {
        /// The member that is out of memory.
        node: NodeId,
    },
    /// This process is close to its [memory ceiling](crate::MaxMemory), because of memory other
    /// than the stored data. Other nodes are not affected.
    #[error(
        "this node is close to its memory ceiling because of buffers or fragmentation, not stored \
         data: retry later or use another node"
    )]
    MemoryCeiling,
    /// An idle timeout applies to a whole key prefix, but only part of one was given, such as the
    /// [owned keys of one room](crate::OwnedKeys::of_all).
    #[error(
        "an idle timeout can only be set for a whole key prefix: pass all keys of the prefix, for \
         example `OwnedKeys::all`"
    )]
    PartOfFamily,
    /// The value was written as a different type.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// The key is invalid, or the value exceeds a limit.
    #[error(transparent)]
    Update(#[from] UpdateError),
}

/// The reason why a [`try_update`](crate::Store::try_update) or a
/// [`transaction`](crate::Store::transaction) wrote nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TryUpdateError<E> {
    /// The closure returned this error.
    #[error("the update was aborted: {0}")]
    Closure(E),
    /// The store rejected the update.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl<E> From<UpdateError> for TryUpdateError<E> {
    fn from(error: UpdateError) -> Self {
        Self::Store(error.into())
    }
}

/// Formats node names as a comma-separated list.
pub(crate) fn listed(nodes: &[NodeId]) -> String {
    let names: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
    names.join(", ")
}

/// Formats the outcome of each connection attempt, for appending to an error message.
fn format_attempts(reasons: &[(String, String)]) -> String {
    let one = |(whom, reason): &(String, String)| format!("; {whom}: {reason}");
    reasons.iter().map(one).collect()
}

/// Describes the nodes that are also waiting to join, for appending to an error message.
fn waiting(newcomers: &[NodeId]) -> String {
    match newcomers {
        [] => String::new(),
        some => format!(
            "; {} answered but had not joined a cluster either",
            listed(some)
        ),
    }
}

/// An error renewing a node's identity. The node keeps its current identity.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// The cluster was joined over a custom transport.
    #[error(
        "cannot renew the identity because the cluster uses a custom transport: renew that \
         transport's credentials instead"
    )]
    OwnTransport,
    /// The identity is invalid or belongs to another node.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Identity(#[from] dd_transport_quic::RenewError),
    /// No identity could be derived from the secret.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Secret(#[from] dd_transport_quic::IdentityError),
}

/// An error removing a member from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RemoveError {
    /// No member has this name.
    #[error("{node} is not a member: use `members` to list the members")]
    Unknown {
        /// The name that was given.
        node: NodeId,
    },
    /// The node is no longer a member.
    #[error("{node} is no longer a member (state: {state})")]
    Gone {
        /// The former member.
        node: NodeId,
        /// Whether it left or was removed.
        state: MemberState,
    },
    /// A node cannot remove itself.
    #[error("a node cannot remove itself: use `leave` instead")]
    Own,
    /// The cluster has a fixed list of peers, which cannot change at runtime.
    #[error("cannot remove a member from a fixed list of peers: restart the nodes with a new list")]
    Listed,
}

/// An error joining or bootstrapping a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The configuration has no identity.
    #[error(
        "the node has no identity: provide certificates with `identity(...)`, or use \
         `Identity::dev(...)` for development on one machine"
    )]
    NoIdentity,
    /// Neither seeds nor peers are configured.
    #[error(
        "no seeds are configured: set the address of another node with `seed(...)`, or, if there \
         is no cluster yet, create one with `Cluster::bootstrap`"
    )]
    NoSeeds,
    /// The cluster size is not configured. Nodes that bootstrap a cluster together need to know it.
    #[error(
        "the cluster size is not configured: set it with `nodes(...)`, using the same number on \
         every node"
    )]
    Nodes,
    /// The address to advertise to other nodes is invalid.
    #[error("invalid address to advertise: {0}")]
    Advertised(AddressError),
    /// Both seeds and a list of peers are configured, but they are mutually exclusive.
    #[error(
        "both seeds and peers are configured: use seeds for dynamic membership, or peers for a \
         fixed list"
    )]
    SeedsAndPeers,
    /// A read replica was given a list of peers. It needs seeds, and finds its source by itself.
    #[error(
        "a read replica cannot use a fixed list of peers: set the addresses of some nodes with \
         `seed(...)` instead"
    )]
    ReaderWithPeers,
    /// A read replica was given the data directory of a member, which the cluster would then report
    /// as missing.
    #[error(
        "the data directory belongs to cluster member {node}, which would be reported as missing: \
         make that member leave first, and give the read replica an empty directory"
    )]
    WasMember {
        /// The member that the directory belongs to.
        node: NodeId,
    },
    /// A seed address is invalid.
    #[error("invalid seed: {0}")]
    Seed(AddressError),
    /// No member answered before the join timeout.
    #[error("no member answered within {waited:?} at {}{}{}; if there is no cluster yet, or all of \
         its nodes were stopped, start it with `Cluster::bootstrap`",
        .seeds.join(", "), waiting(.newcomers), format_attempts(.reasons))]
    NoAnswer {
        /// The seeds that were tried.
        seeds: Vec<String>,
        /// How long this node waited.
        waited: std::time::Duration,
        /// Nodes that answered but have not joined a cluster either.
        newcomers: Vec<NodeId>,
        /// The outcome of each attempt, as the address or node and the reason. Includes any seed
        /// that is this node's own address.
        reasons: Vec<(String, String)>,
    },
    /// No node agreed to serve this read replica.
    #[error("no node agreed to serve this read replica within {waited:?} at {}{}. A cluster with a \
         fixed list of peers does not serve read replicas",
        .seeds.join(", "), format_attempts(.reasons))]
    NoSource {
        /// The seeds that were tried.
        seeds: Vec<String>,
        /// How long this node waited.
        waited: std::time::Duration,
        /// The outcome of each attempt, as the address or node and the reason.
        reasons: Vec<(String, String)>,
    },
    /// A new cluster was to be bootstrapped, but one is already running at the seeds.
    #[error("a cluster is already running ({}): join it instead", listed(.nodes))]
    Exists {
        /// The nodes that answered.
        nodes: Vec<NodeId>,
    },
    /// The address at which other nodes can reach this node could not be determined.
    #[error(
        "the node listens on {listen}, which other nodes cannot dial, and no reachable address \
         could be derived from the seeds: set one with `advertise(...)`"
    )]
    Advertise {
        /// The address that this node listens on.
        listen: std::net::SocketAddr,
    },
    /// The operating system's random number generator failed.
    #[error("failed to get random numbers from the operating system: {0}")]
    Random(String),
    /// The node or cluster name is invalid.
    #[error(transparent)]
    Name(#[from] dd_gossip::NameError),
    /// The identity is invalid.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Identity(#[from] dd_transport_quic::IdentityError),
    /// A membership setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The transport could not be bound.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Bind(#[from] dd_transport_quic::BindError),
    /// The node's data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// A peer's address is invalid.
    #[error("peer {node}: {source}")]
    Peer {
        /// The peer.
        node: NodeId,
        /// What is wrong with the address.
        source: AddressError,
    },
}

/// The reason why a node's data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[doc(alias("data directory"))]
pub enum FolderError {
    /// The directory is in use by another process, or by another `Cluster` in this process.
    #[error(
        "{path} is in use by another process, or by a `Cluster` in this process: stop that \
         process, or stop the store and drop the `Cluster`, or give this node its own data \
         directory"
    )]
    InUse {
        /// The data directory.
        path: String,
    },
    /// The directory was replaced while the node ran, for example by a restore.
    #[error(
        "{path} was replaced while this node was running, so it no longer writes there: restart the node"
    )]
    Replaced {
        /// The directory.
        path: String,
    },
    /// The node already has a data directory.
    #[error("this node already has a data directory: call `data` only once")]
    HasOne,
    /// The destination of a copy is not empty.
    #[error("{path} is not empty: specify an empty directory, or a path that does not exist yet")]
    NotEmpty {
        /// The destination directory.
        path: String,
    },
    /// The membership file cannot be read.
    #[error(
        "{path} is damaged: remove that file, and the node will rejoin the cluster and keep its \
         data"
    )]
    Members {
        /// The path of the file.
        path: String,
    },
    /// The directory was used by a read replica, which persists less than a member needs.
    #[error(
        "{path} is the data directory of a read replica: give this member an empty directory, and \
         it will fetch its data from the other members"
    )]
    OfReader {
        /// The data directory.
        path: String,
    },
    /// The directory or one of its ancestors is a dangling symbolic link.
    #[error(
        "{path} is a link to {target}, which does not exist: mount that disk, or create the \
         directory"
    )]
    Dangling {
        /// The path of the link.
        path: String,
        /// The missing target of the link.
        target: String,
    },
    /// One of the node's files is a symbolic link or a directory. Links are rejected because new
    /// files would be created next to the link instead of next to its target.
    #[error(
        "{path} is a link or is not a regular file: put the file itself there. To keep the data \
         on another disk, move the whole data directory and specify its new path, or a link to it"
    )]
    NoFile {
        /// The path that should be a regular file.
        path: String,
    },
    /// The history directory is on a different disk than the store, which needs to move its old
    /// files there.
    #[error(
        "{path} is on a different disk than its parent directory, so old files cannot be moved \
         there: remove that link or mount. To keep the history on a larger disk, move the whole \
         data directory"
    )]
    OtherDisk {
        /// The history directory.
        path: String,
    },
    /// The file system does not support locks, so two processes could use the directory at once.
    #[error(
        "{path} is on a file system that does not support locks ({source}): put the data \
         directory on a local disk"
    )]
    NoLocks {
        /// The data directory.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A directory or file belongs to another user, and this process has no access to it.
    #[error(
        "{path} belongs to user {owner}, and this process runs as user {user}, which has no \
         access to it: run `chown -R {user} {path}`, or set `fsGroup` in Kubernetes"
    )]
    OtherUser {
        /// The directory or file.
        path: String,
        /// The user ID of the owner.
        owner: u32,
        /// The user ID of this process.
        user: u32,
    },
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The directory or file.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

/// Damage found in one of a node's files. The error message says how to recover.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileDamage {
    /// No part of the file can be read.
    #[error(
        "{file} is damaged ({reason}) and cannot be read at all: replace its data directory with \
         a backup, or, if other nodes of the cluster have the data, start the node with an empty \
         directory"
    )]
    Unreadable {
        /// The damaged file.
        file: String,
        /// A description of the damage.
        reason: String,
    },
    /// The file is only readable up to a certain offset.
    #[error(
        "{file} is damaged after byte {byte}: if other nodes of the cluster are running, start \
         this node and it will recover the missing data from them; otherwise replace its data \
         directory with a backup, or run `truncate --size {byte}` on the file to continue with \
         the data before the damage"
    )]
    Behind {
        /// The damaged file.
        file: String,
        /// The offset at which the last commit before the damage ends.
        byte: u64,
    },
    /// The membership file cannot be read.
    #[error(
        "{path} is damaged: remove that file, and the node will rejoin the cluster and keep its \
         data"
    )]
    Members {
        /// The path of the file.
        path: String,
    },
}

/// An error that prevented a node's files from being verified.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The path does not contain a store.
    #[error(
        "{path} contains no store: specify a node's data directory (its --data), a backup, or a \
         single .dd file"
    )]
    NoStore {
        /// The path that was given.
        path: String,
    },
    /// The files are too damaged to read anything.
    #[error(transparent)]
    Damaged(FileDamage),
    /// The data directory cannot be used. A node would also refuse to start with it.
    #[error(transparent)]
    Folder(FolderError),
    /// The file has another well-known format, such as gzip or a Redis snapshot.
    #[error("{file} is {kind}: {remedy}")]
    OtherFileType {
        /// The file that was given.
        file: String,
        /// A description of the file's format.
        kind: &'static str,
        /// How to get at the data in the file.
        remedy: &'static str,
    },
    /// The files were written by a newer version.
    #[error("{file}: {reason}: use the newer version")]
    Format {
        /// The file with the unsupported format.
        file: String,
        /// A description of the format mismatch.
        reason: String,
    },
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The directory or file.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

impl From<FolderError> for VerifyError {
    fn from(error: FolderError) -> Self {
        match error {
            FolderError::Io { path, source } => Self::Io { path, source },
            error => Self::Folder(error),
        }
    }
}

/// An error restoring a backup into a node's data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The destination directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The files could not be written.
    #[error(transparent)]
    Disk(#[from] dd_gossip::OpenError),
    /// The operating system's random number generator failed.
    #[error("failed to get random numbers from the operating system: {0}")]
    Random(String),
}

/// The reason why some or all keys could not be restored from a backup or the node's history.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreKeysError {
    /// The node is still catching up, and would mistake the keys that it has not received yet for
    /// deleted ones. Nothing was changed.
    #[error(
        "this node has not caught up with the others yet, so it cannot tell which keys \
         differ: try again in a moment, or use another node"
    )]
    NotCaughtUp,
    /// The backup can't be used. Nothing was changed.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The node is not configured to keep a history.
    #[error(
        "this node keeps no history: use a node that has a `history` directory in its data \
         directory. To keep a history from now on, start this node with `StoreConfig::history`"
    )]
    NoHistory,
    /// The requested time is before the start of the node's history.
    #[error("the history of this node begins after that time")]
    BeforeHistory {
        /// The earliest time that the history covers.
        begins: std::time::SystemTime,
    },
    /// The node's history has no record of the requested time. Nothing was changed.
    #[error(
        "the history of this node does not cover that time, because the node was down, catching \
         up or unable to write, or the time is in the future: choose another time or another node"
    )]
    NotCovered {
        /// The closest earlier time that is covered.
        earlier: Option<std::time::SystemTime>,
        /// The closest later time that is covered.
        later: Option<std::time::SystemTime>,
    },
    /// The store rejected a key or was stopped. Earlier keys have been restored, so repeat the call
    /// to restore the rest.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// An error writing changes to disk. The store keeps running in memory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PersistError {
    /// The node has no data directory.
    #[error("this node has no data directory: set one with `ClusterConfig::data`")]
    NoFolder,
    /// A disk operation failed.
    #[error("{reason}")]
    Disk {
        /// The cause of the failure, and how to fix it.
        reason: String,
    },
    /// The store is not running.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// An error starting a store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A file of the store is damaged, and there is no other member to recover the data from.
    /// Nothing was changed.
    #[error(
        "{file} in this node's data directory is damaged ({reason}), and no other member has the \
         data: replace the directory with a backup, truncate the file at the damage to keep the \
         data before it, or move it away to start empty"
    )]
    Damaged {
        /// The name of the file.
        file: String,
        /// A description of the damage.
        reason: String,
    },
    /// The store's files cannot be opened.
    #[error(transparent)]
    Disk(#[from] dd_gossip::OpenError),
    /// The [history](crate::StoreConfig::history) directory cannot be used.
    #[error(transparent)]
    History(FolderError),
    /// The store is already running with another cluster.
    #[error("the store is already running as {node} with another `Cluster`: stop it first")]
    OtherCluster {
        /// The node name that the store is running under.
        node: NodeId,
    },
    /// Another store in this process is already running with this cluster.
    #[error(
        "another store in this process is already running with this `Cluster`: use that store, or \
         stop it first"
    )]
    InUse,
    /// The store is still being stopped.
    #[error("the store is being stopped: wait for `stop` to finish")]
    Stopping,
    /// The cluster's custom transport was consumed by an earlier start.
    #[error(
        "the transport of this `Cluster` was closed by an earlier stop: create a new `Cluster`"
    )]
    TransportUsed,
    /// The call was made outside a tokio runtime.
    #[error("no tokio runtime found: call `start` from within a runtime")]
    NoRuntime,
    /// The operating system's random number generator failed.
    #[error("failed to get random numbers from the operating system: {0}")]
    Random(String),
    /// The disk writer thread could not be spawned.
    #[error("failed to spawn the disk writer thread ({0}): raise the system's thread limit")]
    Thread(String),
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Rejoining the cluster failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The member list in the data directory cannot be read.
    #[error(transparent)]
    Members(FolderError),
}

/// The error returned when the store has not been started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store was not started: call `start` first")]
pub struct NotStarted;

/// The reason why a store did not stop cleanly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// The latest changes could not be written to disk. The cause is logged.
    #[error(
        "failed to write the latest changes to disk (see the log): they are lost unless another \
         node has them"
    )]
    NotPersisted,
    /// Peers did not receive all changes within the stop timeout.
    #[error(
        "peers did not receive all changes within the stop timeout: the remaining changes are \
         lost unless another node has them"
    )]
    TimedOut,
    /// The store's task had already ended, because it was aborted with its runtime.
    #[error("the store's task had already ended: it was aborted when its runtime shut down")]
    Aborted,
    /// The store's task panicked. This is a bug in this crate or in code that runs on that task.
    /// The panic message is logged.
    #[error(
        "the store's task panicked: changes that peers have not received are lost unless another \
         node has them"
    )]
    Panicked,
}

/// The reason why a spend failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SpendError {
    /// Not enough units are left.
    #[error("not enough units are left")]
    Spent {
        /// For [`Budgets::every`](crate::Budgets::every), when more units become available, on the
        /// clock of [`Store::now`](crate::Store::now).
        until: Option<SystemTime>,
    },
    /// This node has leased too few units and cannot reach a majority.
    #[error(
        "this node has no units left, and no majority of the nodes is reachable and has a vote: \
         retry on another node, or later"
    )]
    CutOff,
    /// The number of remaining units is unknown: the stock has not been created or must be
    /// recounted, or a rate limit refuses all calls because a majority of the nodes lost their
    /// state.
    #[error(
        "the number of remaining units is unknown: `create` or `count` the stock, or `reopen` the \
         rate limit"
    )]
    Uncounted,
    /// The store rejected the write or has stopped.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<UpdateError> for SpendError {
    fn from(error: UpdateError) -> Self {
        Self::Store(error.into())
    }
}
