//! The node's side of the control socket: accepts connections and reads their requests.

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::answer::{Answer, REQUEST_TIMEOUT, answer, write_reply};
use super::protocol::{Reply, Request};
use super::socket_path::with_short_path;
use super::{backup, export};
use crate::error::Failure;
use crate::node::running::Running;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::control";
/// Maximum request size in bytes. A key can be a few hundred bytes long.
const MAX_REQUEST: u64 = 64 * 1024;
/// Maximum number of concurrent requests.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// Delay after `accept` fails, for example because too many files are open.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between checks for whether another program deleted the socket.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The control socket server. Serves requests until dropped.
pub(crate) struct ControlServer {
    path: PathBuf,
    /// The socket file that this server created most recently.
    file: Arc<Mutex<FileId>>,
    task: AbortHandle,
    node: NodeSlot,
}

/// The device and inode number of a file. An open listener keeps the inode of its socket in use, so
/// no other file can get the same ID.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId(u64, u64);

impl FileId {
    fn at(path: &Path) -> io::Result<Self> {
        let metadata = std::fs::symlink_metadata(path)?;
        Ok(Self(metadata.dev(), metadata.ino()))
    }
}

/// The running node, set once it has started.
type NodeSlot = Arc<OnceLock<Arc<Running>>>;

impl ControlServer {
    /// Starts listening at `path`. Until the node is [attached](Self::attach), requests fail with
    /// the reason in `wait_reason`.
    pub(crate) fn open(path: &Path, wait_reason: watch::Receiver<String>) -> Result<Self, Failure> {
        let (mut listener, file) =
            listen(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let node = NodeSlot::default();
        let file = Arc::new(Mutex::new(file));
        let socket = path.to_owned();
        let slot = Arc::clone(&node);
        let current_file = Arc::clone(&file);
        let serve = async move {
            let mut requests = JoinSet::new();
            loop {
                while requests.len() >= MAX_CONCURRENT_REQUESTS {
                    requests.join_next().await;
                }
                match timeout(SOCKET_CHECK_INTERVAL, listener.accept()).await {
                    Ok(Ok((stream, _))) => {
                        requests.spawn(handle_connection(
                            stream,
                            Arc::clone(&slot),
                            wait_reason.clone(),
                        ));
                    }
                    Err(_) if socket.exists() => {}
                    // If binding fails, retry later: the directory may be recreated shortly.
                    Err(_) => {
                        if let Ok((rebound, file)) = listen(&socket) {
                            listener = rebound;
                            *current_file.lock() = file;
                        }
                    }
                    Ok(Err(error)) => {
                        tracing::warn!(
                            target: LOG_TARGET,
                            %error,
                            "failed to accept a control socket connection"
                        );
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
                while requests.try_join_next().is_some() {}
            }
        };
        Ok(Self {
            path: path.to_owned(),
            file,
            task: tokio::spawn(serve).abort_handle(),
            node,
        })
    }

    /// Routes all further requests to `node`.
    pub(crate) fn attach(&self, node: &Arc<Running>) {
        // The node only starts once, so this can't fail.
        let _ = self.node.set(Arc::clone(node));
    }
}

impl Drop for ControlServer {
    fn drop(&mut self) {
        // If the data directory was replaced, the path may be the socket of another node by now.
        if FileId::at(&self.path).is_ok_and(|file| file == *self.file.lock()) {
            // A stale socket is harmless: clients report that no node responds, and the next node
            // replaces it.
            let _ = std::fs::remove_file(&self.path);
        }
        self.task.abort();
    }
}

/// Binds `path` unless another node is listening there. Replaces a stale socket left by a killed
/// process.
fn listen(path: &Path) -> io::Result<(UnixListener, FileId)> {
    if let Ok(existing) = std::fs::symlink_metadata(path) {
        if !existing.file_type().is_socket() {
            return Err(io::Error::other("the path exists and is not a socket"));
        }
        if with_short_path(path, |path| std::os::unix::net::UnixStream::connect(path)).is_ok() {
            return Err(io::Error::other(
                "another node is already listening on this socket",
            ));
        }
        std::fs::remove_file(path)?;
    }
    let listener = with_short_path(path, |path| UnixListener::bind(path))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok((listener, FileId::at(path)?))
}

async fn handle_connection(
    mut stream: UnixStream,
    node: NodeSlot,
    wait_reason: watch::Receiver<String>,
) {
    // Only serve the node's own user and root. The socket's permissions do the same, but there is a
    // short window between creating the socket and setting them.
    let own_uid = rustix::process::geteuid().as_raw();
    let is_authorized = stream
        .peer_cred()
        .is_ok_and(|peer| [0, own_uid].contains(&peer.uid()));
    if !is_authorized {
        return;
    }
    let (read, mut write) = stream.split();
    let mut line = String::new();
    let mut read = BufReader::new(read);
    let mut lines = (&mut read).take(MAX_REQUEST);
    if !matches!(timeout(REQUEST_TIMEOUT, lines.read_line(&mut line)).await, Ok(Ok(read)) if read > 0)
    {
        return;
    }
    let request = serde_json::from_str(&line);
    let is_leave = matches!(request, Ok(Request::Leave | Request::ForceLeave));
    let is_backup = matches!(request, Ok(Request::Backup));
    let is_export = matches!(request, Ok(Request::Export));
    let reply: Reply<Answer> = match (request, node.get()) {
        (Ok(_), None) => Err(wait_reason.borrow().clone()),
        (Ok(request), Some(node)) => {
            let done = answer(node, request, &mut read, &mut write).await;
            done.map_err(|error| error.to_string())
        }
        (Err(error), _) => Err(format!(
            "the node, which runs version {}, does not understand this request: {error}",
            env!("CARGO_PKG_VERSION")
        )),
    };
    write_reply(&mut write, &reply).await;
    if let Some(node) = node
        .get()
        .filter(|_| (is_backup || is_export) && reply.is_ok())
    {
        let sent = match is_export {
            true => backup::send(|out| node.store.export_to(out, export::encode), &mut write).await,
            false => backup::send(|out| node.store.backup_to(out), &mut write).await,
        };
        match sent {
            Ok(end) => write_reply(&mut write, &end).await,
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, %error, "failed to send a backup to the client")
            }
        }
    }
    if let Some(node) = node.get().filter(|_| is_leave && reply.is_ok()) {
        node.request_exit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_recreated_socket_is_removed_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let control = ControlServer::open(&path, watch::channel(String::new()).1).unwrap();
        std::fs::remove_file(&path).unwrap();
        let recreated = async {
            while !path.exists() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(60), recreated).await.unwrap();
        drop(control);
        assert!(!path.exists());
    }
}
