//! The error of opening or writing a data directory.

use crate::shell::shell_quote;

/// The reason why a node's data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[doc(alias("data directory"))]
pub enum FolderError {
    /// The directory is in use by another process, or by another `Cluster` in this process.
    #[error(
        "{path} is in use by another process: stop that process, or give this node its own data \
         directory. In Rust, it can also be a `Cluster` in this process: stop the store and drop \
         the `Cluster`"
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
    /// A node's file, or a directory that holds nothing else, belongs to another user, and this
    /// process has no access to it.
    #[error(
        "{path} belongs to user {owner}, and this process runs as user {user}, which has no \
         access to it: run it as user {owner}. If the node is meant to run as user {user}, run \
         `chown -R {user} {}`, or set `fsGroup` in Kubernetes",
        shell_quote(.path)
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
    /// Like [`OtherUser`](Self::OtherUser), for a path that may not be a node's, or may hold the
    /// files of other programs.
    #[error(
        "{path} belongs to user {owner}, and this process runs as user {user}, which has no \
         access to it: run it as user {owner}, or choose another path. Only if nothing but this \
         node uses that path, make user {user} its owner, or set `fsGroup` in Kubernetes"
    )]
    NoAccess {
        /// The directory or file.
        path: String,
        /// The user ID of the owner.
        owner: u32,
        /// The user ID of this process.
        user: u32,
    },
    /// A directory does not exist, and this process may not create it.
    #[error(
        "{path} does not exist, and user {user} may not create it: choose another path, or run \
         `install -d -m 700 -o {user} {}` as root",
        shell_quote(.path)
    )]
    CannotCreate {
        /// The absolute path of the directory.
        path: String,
        /// The user ID of this process.
        user: u32,
    },
}
