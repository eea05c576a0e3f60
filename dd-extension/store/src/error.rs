//! Errors, by operation.

use crdt_core::PayloadError;
use dd_gossip::{AddressError, ConfigError, MemberState, NodeId, UpdateError};

/// Why a call to the store failed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store was stopped.
    #[error("the store was stopped: start it again and use the new handle")]
    Stopped,
    /// The call was made inside of a closure that was passed to a store.
    #[error(
        "a store was called inside of an update or read closure: take what the closure needs \
         beforehand, or return what to do next from it"
    )]
    InsideClosure,
    /// A member uses all the [memory that it may](crate::StoreConfig::max_memory). Each node holds everything, so none takes
    /// updates. Deletes are taken.
    #[error(
        "node {node} has no memory left, and each node holds everything: delete data, or give that node more with \
         `StoreConfig::max_memory`"
    )]
    OutOfMemory {
        /// The member.
        node: NodeId,
    },
    /// Keys end when they are idle by their prefix, and these are [owned keys of one room](crate::OwnedKeys::of_all), say.
    #[error(
        "keys end when they are idle by their prefix alone: give the whole family, as of `OwnedKeys::all`"
    )]
    PartOfFamily,
    /// The value was written as another type.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// The key can't be used, or the value goes beyond a limit.
    #[error(transparent)]
    Update(#[from] UpdateError),
}

/// Why a [`try_update`](crate::Store::try_update) or a
/// [`transaction`](crate::Store::transaction) wrote nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TryUpdateError<E> {
    /// The closure returned this error.
    #[error("the update gave up: {0}")]
    Closure(E),
    /// The store refused the update.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl<E> From<UpdateError> for TryUpdateError<E> {
    fn from(error: UpdateError) -> Self {
        Self::Store(error.into())
    }
}

/// Names, for a sentence.
pub(crate) fn listed(nodes: &[NodeId]) -> String {
    let names: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
    names.join(", ")
}

fn said(reasons: &[(String, String)]) -> String {
    let one = |(whom, reason): &(String, String)| format!("; {whom}: {reason}");
    reasons.iter().map(one).collect()
}

fn waiting(newcomers: &[NodeId]) -> String {
    match newcomers {
        [] => String::new(),
        some => format!(
            "; {} answered, but only looked for a cluster too",
            listed(some)
        ),
    }
}

/// Why a node goes on with the identity that it has.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// The cluster was joined over a transport of the user's own.
    #[error("the cluster was joined over a transport of your own: renew what that one has")]
    OwnTransport,
    /// The identity is another node's, or can't be used.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Identity(#[from] dd_transport_quic::RenewError),
}

/// Why a member was not removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RemoveError {
    /// No member has the name.
    #[error("{node} is no member; `members` lists them")]
    Unknown {
        /// The name.
        node: NodeId,
    },
    /// It is no member any more.
    #[error("{node} is {state} already")]
    Gone {
        /// The node.
        node: NodeId,
        /// Whether it left or was removed.
        state: MemberState,
    },
    /// It is this node.
    #[error("a node does not remove itself; `leave` leaves")]
    Own,
    /// The members are a list, which stays as it is.
    #[error(
        "the members are a fixed list, of which nobody is removed: start the nodes with another one"
    )]
    Listed,
}

/// Why a node can't join.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The configuration has no identity.
    #[error(
        "the node has no identity: give one with `identity(...)`, from certificates or, for \
         development on one machine, `Identity::dev(...)`"
    )]
    NoIdentity,
    /// Neither seeds nor peers are given.
    #[error(
        "the node was told of no other: give the address of one with `seed(...)`, or, if there is no cluster \
         yet, begin it with `Cluster::bootstrap`"
    )]
    NoSeeds,
    /// Nodes that begin a cluster together have to know how many they are.
    #[error(
        "the node was not told how many nodes the cluster has: say so with `nodes(...)`, the same number on each"
    )]
    Nodes,
    /// The address that others are to be told can't be used.
    #[error("advertise: {0}")]
    Advertised(AddressError),
    /// Seeds and a list of peers exclude each other.
    #[error(
        "seeds and peers are given: seeds are for members that find each other, peers for a fixed list"
    )]
    SeedsAndPeers,
    /// A reader finds its source by itself.
    #[error(
        "a reader is given a list of peers: give it the addresses of some nodes with `seed(...)`"
    )]
    ReaderWithPeers,
    /// The folder is that of a member, which would be missed.
    #[error(
        "the folder is that of {node} as a member of the cluster, which is missed as long as it is away: let it leave first, \
         and give the reader an empty folder"
    )]
    WasMember {
        /// The member.
        node: NodeId,
    },
    /// A seed's address can't be used.
    #[error("seed: {0}")]
    Seed(AddressError),
    /// No member answered.
    #[error("no member answered within {waited:?} at {}{}{}; if there is no cluster yet, or all of it was stopped, begin it with `Cluster::bootstrap`",
        .seeds.join(", "), waiting(.newcomers), said(.reasons))]
    NoAnswer {
        /// The seeds.
        seeds: Vec<String>,
        /// How long they were waited for.
        waited: std::time::Duration,
        /// Nodes that answered and look for a cluster themselves.
        newcomers: Vec<NodeId>,
        /// The outcome of each attempt: the address or node, and the reason. A seed that is this node's own address is
        /// told there too.
        reasons: Vec<(String, String)>,
    },
    /// No node agreed to feed this reader.
    #[error("no node feeds this reader: none agreed within {waited:?} at {}{}. Nodes of a cluster whose members are a list feed none",
        .seeds.join(", "), said(.reasons))]
    NoSource {
        /// The seeds.
        seeds: Vec<String>,
        /// How long they were waited for.
        waited: std::time::Duration,
        /// The outcome of each attempt: the address or node, and the reason.
        reasons: Vec<(String, String)>,
    },
    /// A new cluster was to be begun, and one answers at the seeds.
    #[error("a cluster runs already ({}): join it", listed(.nodes))]
    Exists {
        /// Nodes that answered.
        nodes: Vec<NodeId>,
    },
    /// It is not known where others reach this node.
    #[error(
        "the node listens at {listen}, which is no address that others can dial, and no seed tells which \
         is: give one with `advertise(...)`"
    )]
    Advertise {
        /// Where it listens.
        listen: std::net::SocketAddr,
    },
    /// The system has no random numbers to give.
    #[error("the system gives no random numbers: {0}")]
    Random(String),
    /// A name is no name.
    #[error(transparent)]
    Name(#[from] dd_gossip::NameError),
    /// The identity can't be used.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Identity(#[from] dd_transport_quic::IdentityError),
    /// A setting of the membership is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The transport can't be bound.
    #[cfg(feature = "quic")]
    #[error(transparent)]
    Bind(#[from] dd_transport_quic::BindError),
    /// The folder of the node can't be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The address of a peer can't be used.
    #[error("peer {node}: {source}")]
    Peer {
        /// The peer.
        node: NodeId,
        /// The mistake in its address.
        source: AddressError,
    },
}

/// Why the folder of a node can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderError {
    /// Another process uses it.
    #[error(
        "{path} is in use by another process, or by a `Cluster` of this one: stop that process, or the store, and drop the \
         `Cluster`; or give this node a folder of its own"
    )]
    InUse {
        /// The folder.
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
    /// The node has a folder already.
    #[error("this node has a data folder already: call `data` once")]
    HasOne,
    /// A copy was to be made where something is already.
    #[error("{path} is not empty: give an empty folder, or a name that is not taken")]
    NotEmpty {
        /// The folder.
        path: String,
    },
    /// The file of members can't be read.
    #[error(
        "{path} is damaged: remove that file, and the node joins the cluster anew; its data stays"
    )]
    Members {
        /// The file.
        path: String,
    },
    /// A reader used it, which keeps less than a member needs.
    #[error(
        "{path} is the folder of a reader: give this member an empty one, and it gets its data from the others"
    )]
    OfReader {
        /// The folder.
        path: String,
    },
    /// The folder, or one above it, is a link that leads nowhere.
    #[error(
        "{path} is a link to {target}, which is not there: mount that disk, or make the folder"
    )]
    Dangling {
        /// The link.
        path: String,
        /// Where it leads.
        target: String,
    },
    /// One of the node's files is a link, or a folder. New files would be made beside the link, and not where it leads.
    #[error(
        "{path} is a link, or no file: put the file itself there. To keep the data on another disk, move the whole folder, \
         and give its new path, or a link to it"
    )]
    NoFile {
        /// The link.
        path: String,
    },
    /// The history is on another disk than the store, which moves its former files there.
    #[error(
        "{path} is on another disk than the folder that it is in, and former files can't be moved there: take away that link or \
         mount. To keep the history on a larger disk, move the whole folder"
    )]
    OtherDisk {
        /// The folder of the history.
        path: String,
    },
    /// The file system can't lock files, so that two processes could use the folder.
    #[error(
        "{path} is on a file system without locks ({source}): give this node a folder on a disk of its machine"
    )]
    NoLocks {
        /// The folder.
        path: String,
        /// The system's error.
        source: std::io::Error,
    },
    /// The process may not use what belongs to another user.
    #[error(
        "{path} belongs to user {owner}, and this process runs as user {user}, who may not use it: \
         `chown -R {user} {path}`, or in Kubernetes set `fsGroup`"
    )]
    OtherUser {
        /// The folder or file.
        path: String,
        /// The number of its owner.
        owner: u32,
        /// The number of the user of this process.
        user: u32,
    },
    /// The system failed.
    #[error("{path}: {source}")]
    Io {
        /// The folder or file.
        path: String,
        /// The system's error.
        source: std::io::Error,
    },
}

/// Damage to a file of a node, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileDamage {
    /// Nothing of a file can be used.
    #[error(
        "{file} is damaged ({reason}), and nothing of it can be read: put a backup in the place of its folder, or, if other \
         nodes of the cluster have the data, start the node with an empty one"
    )]
    Unreadable {
        /// The file.
        file: String,
        /// The reason.
        reason: String,
    },
    /// A file can be read up to some byte.
    #[error(
        "{file} is damaged behind byte {byte}: if other nodes of the cluster run, start this one, and they bring back what is \
         missing; otherwise put a backup in the place of its folder, or cut the file with `truncate --size {byte}` to go on \
         with what was there by then"
    )]
    Behind {
        /// The file.
        file: String,
        /// Where the last commit before the damage ends.
        byte: u64,
    },
    /// The file of members can't be read.
    #[error(
        "{path} is damaged: remove that file, and the node joins the cluster anew; its data stays"
    )]
    Members {
        /// The file.
        path: String,
    },
}

/// Why the files of a node could not be looked at.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The folder has none.
    #[error(
        "{path} has no store: give the folder of a node (its --data), a backup, or one file that ends in .dd"
    )]
    NoStore {
        /// The folder.
        path: String,
    },
    /// Nothing can be read.
    #[error(transparent)]
    Damaged(FileDamage),
    /// A node would not start with the folder either.
    #[error(transparent)]
    Folder(FolderError),
    /// A later version wrote them.
    #[error("{file}: {reason}: use the later version")]
    Format {
        /// The file.
        file: String,
        /// The formats.
        reason: String,
    },
    /// The system failed.
    #[error("{path}: {source}")]
    Io {
        /// The folder or file.
        path: String,
        /// The system's error.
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

/// Why a backup did not become the folder of a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup can't be used.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The folder can't be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The files could not be written.
    #[error(transparent)]
    Disk(#[from] dd_gossip::OpenError),
    /// The system has no random numbers to give.
    #[error("the system gives no random numbers: {0}")]
    Random(String),
}

/// Why keys were not, or not all, brought back from a former state.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreKeysError {
    /// The node still gets what the others have, and would take the keys that it lacks for deleted. Nothing was changed.
    #[error(
        "this node has not caught up with the others yet, and can't tell which keys differ: try again in a moment, or ask another \
         node"
    )]
    NotCaughtUp,
    /// The backup can't be used. Nothing was changed.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The node keeps none of its past.
    #[error(
        "this node keeps no history: ask one that does, its folder has a folder `history`. For the next time, start this one \
         with `StoreConfig::history`, or `dd-node --history 7d`"
    )]
    NoHistory,
    /// The past that the node keeps begins later.
    #[error("the history of this node begins after that time")]
    BeforeHistory {
        /// When.
        begins: std::time::SystemTime,
    },
    /// The history has no record of that time. Nothing was changed.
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
    /// The store refused a key, or was stopped. Keys before it are back: do the same again.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Why changes are not on disk. The store goes on in memory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PersistError {
    /// The node has no folder.
    #[error("this node has no folder: give it one with `ClusterConfig::data`")]
    NoFolder,
    /// The disk failed.
    #[error("{reason}")]
    Disk {
        /// The reason, and the remedy.
        reason: String,
    },
    /// The store does not run.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Why a store was not started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The file of the store is damaged, and there is no other member to catch up from. Nothing was changed.
    #[error(
        "{file} in the folder of this node is damaged ({reason}), and no other member has the data: put a copy of \
         the folder in its place, cut the file there to go on with what is before, or move it away to begin with nothing"
    )]
    Damaged {
        /// The name of the file.
        file: String,
        /// The reason.
        reason: String,
    },
    /// The files of the store can't be used.
    #[error(transparent)]
    Disk(#[from] dd_gossip::OpenError),
    /// There is no place for the [history](crate::StoreConfig::history).
    #[error(transparent)]
    History(FolderError),
    /// It runs with another cluster.
    #[error("the store runs already, as {node} with another `Cluster`: stop it first")]
    OtherCluster {
        /// The node that it runs as.
        node: NodeId,
    },
    /// Another store of this process runs with the cluster.
    #[error(
        "another store of this process runs with this `Cluster`: use that one, or stop it first"
    )]
    InUse,
    /// It is just being stopped.
    #[error("the store is being stopped: wait until `stop` is done")]
    Stopping,
    /// The cluster's own transport was used up by a former start.
    #[error("the transport of this `Cluster` was closed by a former stop: make a new `Cluster`")]
    TransportUsed,
    /// There is no runtime.
    #[error("there is no tokio runtime here: call `start` inside of one")]
    NoRuntime,
    /// The system has no random numbers to give.
    #[error("the system gives no random numbers: {0}")]
    Random(String),
    /// The system starts no thread for the disk.
    #[error("the system starts no thread for the disk ({0}): raise its limit of threads")]
    Thread(String),
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Joining anew failed.
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// The store was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store was not started: call `start` first")]
pub struct NotStarted;

/// A stop that was not clean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// The last changes are not on disk. The log says why.
    #[error(
        "the last changes are not on disk: see the log; they are lost unless another node has them"
    )]
    NotPersisted,
    /// Peers did not take everything within the limit.
    #[error(
        "peers did not take everything within the stop timeout; what they lack is lost unless another node has it"
    )]
    TimedOut,
    /// The task that ran the store ended by itself.
    #[error("the task of the store ended before: it was aborted with its runtime")]
    Aborted,
    /// The task that ran the store panicked. That is a defect of this crate or of what runs in it; the panic's message
    /// is in the log.
    #[error("the task of the store panicked; what peers lack is lost unless another node has it")]
    Panicked,
}
