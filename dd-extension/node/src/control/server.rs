//! The node's side of the control socket: accepts connections and executes their requests.

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dd_store::by_bytes::{key_of_text, key_text};
use dd_store::{Member, MemberState, NodeId, RestoreKeysError};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::backup;
use super::databases::{self, Page};
use super::export;
use super::protocol::{Request, RestoreSource};
use super::restore::{RestoredKeys, restore_keys};
use super::socket_path::with_short_path;
use super::upload::{self, Upload};
use super::who::Writes;
use crate::error::Failure;
use crate::node::running::Running;
use crate::node::value::describe;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::control";
/// Maximum number of keys per reply. The client requests the next page after the last key.
const KEYS_PER_PAGE: usize = 1000;
/// Maximum request size in bytes. A key can be a few hundred bytes long.
const MAX_REQUEST: u64 = 64 * 1024;
/// Maximum number of concurrent requests.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// Timeout for reading a request, writing a reply, or waiting for catch-up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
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
    let reply: Result<Answer, String> = match (request, node.get()) {
        (Ok(_), None) => Err(wait_reason.borrow().clone()),
        (Ok(request), Some(node)) => {
            let done = run(node, request, &mut read, &mut write).await;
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

async fn write_reply(
    write: &mut (impl AsyncWrite + Unpin),
    reply: &Result<impl Serialize, String>,
) {
    if let Ok(mut bytes) = serde_json::to_vec(reply) {
        bytes.push(b'\n');
        // Ignore errors, because the client may have disconnected.
        let _ = timeout(REQUEST_TIMEOUT, write.write_all(&bytes)).await;
    }
}

/// Gives a newly started node time to catch up. After a timeout, the store itself rejects the
/// operation with an explanation.
async fn catch_up(node: &Running) {
    let _ = timeout(REQUEST_TIMEOUT, node.store.ready()).await;
}

/// Extends `error` with the closest times that can be restored from the retained history.
fn with_history_bounds(error: RestoreKeysError) -> Failure {
    match error {
        RestoreKeysError::BeforeHistory { begins } => {
            let begins = humantime::format_rfc3339_millis(begins);
            format!("that time is too early: this node's history begins at {begins}").into()
        }
        RestoreKeysError::NotCovered { earlier, later } => {
            let mut message = error.to_string();
            for (words, time) in [("covered until", earlier), ("covered from", later)] {
                if let Some(time) = time {
                    message += &format!("; {words} {}", humantime::format_rfc3339_millis(time));
                }
            }
            message.into()
        }
        error => error.into(),
    }
}

const CATCHING_UP_MESSAGE: &str = "\
    this node is catching up and does not have all data yet: try again later, or run the command \
    on another node";

const NO_MATCH_MESSAGE: &str = "\
    nothing was restored, because no key in that backup or at that time matches. For a key in a \
    Redis database other than 0, add --db. Keys that have expired since are not restored";

/// The result of a successful request.
#[derive(Serialize)]
#[serde(untagged)]
enum Answer {
    Json(Value),
    Restored(RestoredKeys),
}

/// Executes `request`. Only an upload uses the connection's `read` and `write` halves.
async fn run(
    node: &Running,
    request: Request,
    read: &mut BufReader<ReadHalf<'_>>,
    write: &mut WriteHalf<'_>,
) -> Result<Answer, Failure> {
    if request.needs_catch_up() && !node.store.is_ready() {
        return Err(CATCHING_UP_MESSAGE.into());
    }
    Ok(Answer::Json(match request {
        Request::Members => {
            let members = node.cluster.members();
            let members = members.iter().map(|member| {
                let mut entry = json!({
                    "node": member.node.as_str(),
                    "state": member.state.to_string(),
                    "address": member.address,
                });
                if let Some(region) = &member.region {
                    entry["region"] = region.as_str().into();
                }
                entry
            });
            let readers = node.cluster.readers();
            let readers = readers.iter().map(|reader| {
                json!({
                    "node": reader.node.as_str(),
                    "state": "reader",
                    "address": reader.address,
                    "source": reader.source.as_str(),
                })
            });
            members.chain(readers).collect()
        }
        Request::Status => serde_json::to_value(node.store.status()?)?,
        Request::Backup => json!({ "members": node.store.members_file() }),
        Request::Export => Value::Null,
        Request::Remove(name) => {
            let name: NodeId = name.parse()?;
            let is_up = |member: &Member| member.node == name && member.state == MemberState::Up;
            if !node.cluster.is_reader() && node.cluster.members().iter().any(is_up) {
                let why = "is up and would rejoin immediately: run `dd-node leave` on it instead";
                return Err(format!("{name} {why}").into());
            }
            node.remove_member(&name).await?;
            json!({ "removed": name.as_str() })
        }
        Request::Leave | Request::ForceLeave => {
            node.leave(matches!(request, Request::ForceLeave)).await?;
            node.mark_as_left();
            json!({ "left": node.cluster.node().as_str() })
        }
        Request::Renew => {
            let renewed = node.renew().await?;
            json!({
                "valid_seconds": renewed.valid_for.as_secs(),
                "changed_files": renewed.changed,
                "applied_options": renewed.options.applied,
                "restart_needed_for": renewed.options.need_restart,
            })
        }
        Request::Get(key) => json!({ "key": key, "values": describe(&node.store, &key)? }),
        Request::Who(key) => serde_json::to_value(Writes::collect(node, &key)?)?,
        Request::IdentifyBackup(path) => {
            let opened = tokio::task::spawn_blocking(move || upload::open(&path)).await?;
            json!(opened.ok().map(|(_, id)| id))
        }
        Request::RestoreKeys {
            source,
            prefix,
            is_exact,
            dry_run,
        } => {
            catch_up(node).await;
            let mut upload = None;
            let source = match source {
                RestoreSource::Backup(path) => path.into(),
                RestoreSource::At(at) => dd_store::RestoreSource::At(at),
                RestoreSource::Upload => {
                    write_reply(write, &Ok(())).await;
                    upload
                        .insert(Upload::receive(node, read).await?)
                        .path()
                        .into()
                }
            };
            let store = node.store.clone();
            let restore = move || restore_keys(&store, source, prefix, is_exact, dry_run);
            let restored = tokio::task::spawn_blocking(restore).await?;
            let restored = restored.map_err(|error| match &upload {
                Some(upload) => error
                    .to_string()
                    .replace(&upload.path(), "the backup")
                    .into(),
                None => with_history_bounds(error),
            });
            return Ok(Answer::Restored(restored?.ok_or(NO_MATCH_MESSAGE)?));
        }
        Request::Revert {
            node: name,
            since,
            dry_run,
        } => {
            catch_up(node).await;
            let (name, store): (NodeId, _) = (name.parse()?, node.store.clone());
            store.persisted().await?;
            let is_member = node
                .cluster
                .members()
                .iter()
                .any(|member| member.node == name);
            let unknown = format!("{name} is not a member, and has no writes since that time");
            let skipped = store.skipped_budget_keys();
            let revert = move || match dry_run {
                true => store.keys_to_revert(&name, since),
                false => store.revert(&name, since),
            };
            let reverted = tokio::task::spawn_blocking(revert).await?;
            let reverted = reverted.map_err(with_history_bounds)?;
            if !is_member && reverted.keys.is_empty() && reverted.shared.is_empty() {
                return Err(unknown.into());
            }
            let mut reply = json!({ "keys": reverted.keys, "shared": reverted.shared });
            if let skipped @ 1.. = node.store.skipped_budget_keys() - skipped {
                reply["skipped_budget_keys"] = skipped.into();
            }
            reply
        }
        Request::MergeAside { dry_run } => {
            catch_up(node).await;
            let merged = match dry_run {
                true => node.store.keys_to_merge().await?,
                false => node.store.merge_aside().await?,
            };
            json!({ "keys": merged.keys, "incomplete": merged.incomplete })
        }
        Request::Names {
            database,
            prefix,
            after,
        } => {
            let database = databases::database(database)?;
            serde_json::to_value(Page::of(&node.store, database, &prefix, after.as_deref()))?
        }
        Request::Keys { prefix, after } => {
            let (prefix, after) = (key_of_text(&prefix), after.as_deref().map(key_of_text));
            let view = node.store.by_bytes().view();
            let page = view.keys(&prefix, after.as_deref(), KEYS_PER_PAGE);
            page.iter().map(|key| key_text(key)).collect()
        }
    }))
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
