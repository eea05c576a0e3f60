//! Executes the requests that arrive on the control socket.

use std::time::{Duration, SystemTime};

use dd_store::by_bytes::{key_of_text, key_text};
use dd_store::{Keys, Member, MemberState, NodeId, Readiness, RestoreKeysError, Store};
use serde::Serialize;
use serde_json::Value;
use tokio::io::{AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::databases::{self, Page};
use super::protocol::{Reply, Request, RestoreSource};
use super::replies::{
    BackupHeader, Left, ListedNode, MergedAside, Removed, Renewal, Restored, Reverted, Values,
};
use super::restore::{KeyList, restore_keys};
use super::upload::{self, Upload};
use super::who::Writes;
use crate::error::Failure;
use crate::node::remedies::use_admin_commands;
use crate::node::running::Running;
use crate::node::value::describe;

/// Timeout for reading a request, writing a reply, or waiting for catch-up.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of keys per reply. The client requests the next page after the last key.
const KEYS_PER_PAGE: usize = 1000;

const CATCHING_UP_MESSAGE: &str = "\
    this node is catching up and does not have all data yet: try again later, or run the command \
    on another node";

const NO_MATCH_MESSAGE: &str = "\
    nothing was restored, because no key in that backup or at that time matches. For a key in a \
    Redis database other than 0, add --db. Keys that have expired since are not restored";

/// The result of a successful request.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Answer {
    Members(Vec<ListedNode>),
    /// The JSON form of a `StoreStatus`.
    Status(Value),
    Backup(BackupHeader),
    Export,
    Removed(Removed),
    Left(Left),
    Renewal(Renewal),
    Values(Values),
    Writes(Writes),
    Keys(Vec<String>),
    Names(Page),
    /// The device and inode number of a backup, if the node can read it.
    BackupId(Option<[u64; 2]>),
    Restored(Restored<KeyList>),
    Reverted(Reverted),
    MergedAside(MergedAside),
    /// The number of keys that got a TTL.
    Expiring(usize),
}

/// Executes `request`. Only an upload uses the connection's `read` and `write` halves.
pub(super) async fn answer(
    node: &Running,
    request: Request,
    read: &mut BufReader<ReadHalf<'_>>,
    write: &mut WriteHalf<'_>,
) -> Result<Answer, Failure> {
    // An outvoted node may have the only copy of its data.
    let has_data = node.store.is_ready() || node.store.readiness() == Readiness::Outvoted;
    if request.needs_catch_up() && !has_data {
        return Err(CATCHING_UP_MESSAGE.into());
    }
    Ok(match request {
        Request::Members => Answer::Members(members(node)),
        Request::Status => {
            let mut status = serde_json::to_value(node.with_store(Store::status).await?)?;
            use_admin_commands(&mut status);
            Answer::Status(status)
        }
        Request::Backup => Answer::Backup(BackupHeader {
            members: node.store.members_file(),
        }),
        Request::Export => Answer::Export,
        Request::Remove(name) => Answer::Removed(remove(node, name.parse()?).await?),
        Request::Leave => Answer::Left(leave(node, false).await?),
        Request::ForceLeave => Answer::Left(leave(node, true).await?),
        Request::Renew => Answer::Renewal(renew(node).await?),
        Request::Get(key) => {
            let values = describe(&node.store, &key)?;
            Answer::Values(Values { key, values })
        }
        Request::Who(key) => {
            Answer::Writes(node.with_store(|_| Writes::collect(node, &key)).await?)
        }
        Request::Keys { prefix, after } => Answer::Keys(keys(node, &prefix, after.as_deref())),
        Request::Names {
            database,
            prefix,
            after,
        } => {
            let database = databases::database(database)?;
            Answer::Names(Page::of(&node.store, database, &prefix, after.as_deref()))
        }
        Request::IdentifyBackup(path) => {
            let opened = spawn_blocking(move || upload::open(&path)).await?;
            Answer::BackupId(opened.ok().map(|(_, id)| id))
        }
        Request::RestoreKeys {
            source,
            prefix,
            is_exact,
            dry_run,
        } => {
            catch_up(node).await;
            let (source, upload) = receive_source(node, source, read, write).await?;
            let store = node.store.clone();
            let restore = move || restore_keys(&store, source, prefix, is_exact, dry_run);
            let restored = spawn_blocking(restore)
                .await?
                .map_err(|error| match &upload {
                    Some(upload) => error
                        .to_string()
                        .replace(&upload.path(), "the backup")
                        .into(),
                    None => with_history_bounds(error),
                })?;
            Answer::Restored(restored.ok_or(NO_MATCH_MESSAGE)?)
        }
        Request::Revert {
            node: name,
            since,
            dry_run,
        } => {
            catch_up(node).await;
            Answer::Reverted(revert(node, name.parse()?, since, dry_run).await?)
        }
        Request::MergeAside { dry_run } => {
            catch_up(node).await;
            Answer::MergedAside(merge_aside(node, dry_run).await?)
        }
        Request::ExpireAll { prefix, ttl } => {
            catch_up(node).await;
            let store = node.store.clone();
            let expire = move || store.expire_all(&Keys::<()>::of(prefix), ttl);
            Answer::Expiring(spawn_blocking(expire).await??)
        }
    })
}

/// Sends `reply` as one line of JSON.
pub(super) async fn write_reply(
    write: &mut (impl AsyncWrite + Unpin),
    reply: &Reply<impl Serialize>,
) {
    if let Ok(mut bytes) = serde_json::to_vec(reply) {
        bytes.push(b'\n');
        // Ignore errors, because the client may have disconnected.
        let _ = timeout(REQUEST_TIMEOUT, write.write_all(&bytes)).await;
    }
}

fn members(node: &Running) -> Vec<ListedNode> {
    let members = node.cluster.members().into_iter().map(|member| ListedNode {
        node: member.node.to_string(),
        state: member.state.to_string(),
        address: member.address,
        region: member.region.map(|region| region.to_string()),
        source: None,
    });
    let readers = node.cluster.readers().into_iter().map(|reader| ListedNode {
        node: reader.node.to_string(),
        state: "reader".to_owned(),
        address: reader.address,
        region: None,
        source: Some(reader.source.to_string()),
    });
    members.chain(readers).collect()
}

async fn remove(node: &Running, name: NodeId) -> Result<Removed, Failure> {
    let is_up = |member: &Member| member.node == name && member.state == MemberState::Up;
    if !node.cluster.is_reader() && node.cluster.members().iter().any(is_up) {
        let why = "is up and would rejoin immediately: run `dd-node leave` on it instead";
        return Err(format!("{name} {why}").into());
    }
    node.remove_member(&name).await?;
    Ok(Removed {
        removed: name.to_string(),
    })
}

async fn leave(node: &Running, force: bool) -> Result<Left, Failure> {
    node.leave(force).await?;
    node.mark_as_left();
    Ok(Left {
        left: node.cluster.node().to_string(),
    })
}

async fn renew(node: &Running) -> Result<Renewal, Failure> {
    let renewed = node.renew().await?;
    Ok(Renewal {
        valid_seconds: renewed.valid_for.as_secs(),
        changed_files: Some(renewed.changed),
        applied_options: Some(renewed.options.applied),
        restart_needed_for: Some(renewed.options.need_restart),
    })
}

/// Returns one page of the store keys that start with `prefix`.
fn keys(node: &Running, prefix: &str, after: Option<&str>) -> Vec<String> {
    let (prefix, after) = (key_of_text(prefix), after.map(key_of_text));
    let view = node.store.by_bytes().view();
    let page = view.keys(&prefix, after.as_deref(), KEYS_PER_PAGE);
    page.iter().map(|key| key_text(key).into_owned()).collect()
}

/// Returns the state to restore from. If the client uploads it, also returns the upload, which must
/// be kept until the restore has ended.
async fn receive_source(
    node: &Running,
    source: RestoreSource,
    read: &mut BufReader<ReadHalf<'_>>,
    write: &mut WriteHalf<'_>,
) -> Result<(dd_store::RestoreSource, Option<Upload>), Failure> {
    Ok(match source {
        RestoreSource::Backup(path) => (path.into(), None),
        RestoreSource::At(at) => (dd_store::RestoreSource::At(at), None),
        RestoreSource::Upload => {
            write_reply(write, &Ok(())).await;
            let upload = Upload::receive(node, read).await?;
            (upload.path().into(), Some(upload))
        }
    })
}

async fn revert(
    node: &Running,
    name: NodeId,
    since: SystemTime,
    dry_run: bool,
) -> Result<Reverted, Failure> {
    let store = node.store.clone();
    store.persisted().await?;
    let is_member = node
        .cluster
        .members()
        .iter()
        .any(|member| member.node == name);
    let unknown = format!("{name} is not a member, and has no writes since that time");
    let skipped_before = store.skipped_budget_keys();
    let revert = move || match dry_run {
        true => store.keys_to_revert(&name, since),
        false => store.revert(&name, since),
    };
    let reverted = spawn_blocking(revert).await?.map_err(with_history_bounds)?;
    if !is_member && reverted.keys.is_empty() && reverted.shared.is_empty() {
        return Err(unknown.into());
    }
    Ok(Reverted {
        keys: reverted.keys,
        shared: reverted.shared,
        skipped_budget_keys: node.store.skipped_budget_keys() - skipped_before,
    })
}

async fn merge_aside(node: &Running, dry_run: bool) -> Result<MergedAside, Failure> {
    let merged = match dry_run {
        true => node.store.keys_to_merge().await?,
        false => node.store.merge_aside().await?,
    };
    Ok(MergedAside {
        keys: merged.keys,
        incomplete: merged.incomplete,
    })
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
