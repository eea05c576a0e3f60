//! State and operations of a running node, shared by standard input commands and the control
//! socket.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use dd_redis::RedisServer;
use dd_store::{BarrierError, Cluster, Enrolment, Member, NodeId, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::host::HostWatch;
#[cfg(unix)]
use super::leave_marker;
use super::ports::Servers;
use crate::config::identity::IdentityArgs;
use crate::config::options::Args;
use crate::config::options_file::{ChangedOptions, OptionsFile};
use crate::config::redis::RedisArgs;
use crate::config::reloaded::{Credential, NotReloaded, ReloadedFiles};
use crate::config::secret_file::SecretFile;
use crate::config::secrets;
use crate::error::Failure;

const SET_ASIDE: &str = "this node has not left, because it has the only copy of writes that it set \
                         aside. Run `dd-node merge-aside` first, or use `leave --force` and lose them";

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node::running";
/// Maximum time to wait for a removal to appear in the member list.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for changes of the credentials files and the host.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// The result of [`Running::renew`].
pub(crate) struct Renewed {
    /// The remaining validity of the node's certificate.
    pub(crate) valid_for: Duration,
    /// The files that have changed since the start or the last successful renewal.
    pub(crate) changed: Vec<String>,
    pub(crate) options: ChangedOptions,
}

pub(crate) struct Running {
    files: Mutex<ReloadedFiles>,
    not_reloaded: Arc<NotReloaded>,
    host: Arc<HostWatch>,
    options: OptionsFile,
    identity: IdentityArgs,
    secret_file: Option<SecretFile>,
    redis: RedisArgs,
    changes_token: Option<PathBuf>,
    #[cfg(unix)]
    pub(crate) data: Option<PathBuf>,
    pub(crate) cluster: Cluster,
    pub(crate) store: Store,
    servers: Mutex<Servers>,
    enrolment: Option<Enrolment>,
    /// Notified after the node has left, to make the process exit.
    left: Notify,
}

impl Running {
    pub(crate) fn new(
        args: Args,
        (files, options): (ReloadedFiles, OptionsFile),
        cluster: Cluster,
        store: Store,
        servers: Servers,
        enrolment: Option<Enrolment>,
        secret_file: Option<SecretFile>,
    ) -> Self {
        let not_reloaded = Arc::new(NotReloaded::default());
        store.by_bytes().add_reporter(&not_reloaded);
        let host = Arc::new(HostWatch::default());
        store.by_bytes().add_reporter(&host);
        host.check(&cluster, &store);
        Self {
            files: Mutex::new(files),
            not_reloaded,
            host,
            options,
            identity: args.identity,
            secret_file,
            redis: args.redis,
            changes_token: args.changes_token,
            #[cfg(unix)]
            data: args.data,
            cluster,
            store,
            servers: Mutex::new(servers),
            enrolment,
            left: Notify::new(),
        }
    }

    /// Stops the Redis server. Its clients then move to other nodes, so that this node gets no new
    /// writes while it hands over its data. If this node is the primary, it resigns first.
    pub(crate) async fn stop_redis(&self) {
        let redis = self.servers.lock().redis.take();
        if let Some(redis) = redis {
            redis.stop().await;
        }
    }

    /// Closes the Redis ports at once, without waiting for a primary to resign.
    pub(crate) fn close_redis(&self) {
        self.servers.lock().redis = None;
    }

    /// Runs the synchronous store calls in `run` once no slow script holds the replica lock.
    /// Waiting for that lock would block a runtime thread, and with it the reads of all clients.
    pub(crate) async fn with_store<R>(&self, run: impl FnOnce(&Store) -> R) -> R {
        let _permit = self.store.by_bytes().write_permit().await;
        run(&self.store)
    }

    /// Leaves the cluster permanently. The caller should then call
    /// [`request_exit`](Self::request_exit).
    ///
    /// Without `force`, this fails unless a majority has confirmed all of this node's data. It also
    /// fails if the data directory has `aside-…` files with writes that have not been merged back.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), Failure> {
        if force {
            self.stop_redis().await;
            self.cluster.leave().await;
            return Ok(());
        }
        let disk = self.with_store(Store::status).await?.disk;
        if disk.is_some_and(|disk| !disk.set_aside.is_empty()) {
            return Err(SET_ASIDE.into());
        }
        let mut is_serving = true;
        let stop_writing = async {
            is_serving = false;
            self.stop_redis().await;
        };
        let left = self
            .cluster
            .try_leave_after(&self.store, stop_writing)
            .await;
        left.map_err(|error| match (explain_refusal(error), is_serving) {
            (why, true) => why.into(),
            (why, false) => {
                format!("{why}. Redis clients are refused until the node is restarted").into()
            }
        })
    }

    /// Marks the data directory so that a restarted node waits instead of rejoining.
    #[cfg(unix)]
    pub(crate) fn mark_as_left(&self) {
        if let Some(folder) = &self.data {
            leave_marker::create(folder);
        }
    }

    /// Asks the process to exit. Call this after the client has received its response.
    #[cfg(unix)]
    pub(crate) fn request_exit(&self) {
        self.left.notify_one();
    }

    /// Waits until `request_exit` is called. Cancel-safe.
    pub(crate) async fn exit_requested(&self) {
        self.left.notified().await;
    }

    /// Reloads certificates, passwords, users and tokens, and then the options file.
    pub(crate) async fn renew(&self) -> Result<Renewed, Failure> {
        // An unreadable file must not prevent the others from being reloaded.
        let read = self.reload_files();
        let hashes = self.files.lock().hashes();
        let renewed = self.renew_identity().await;
        if renewed.is_ok() {
            self.files.lock().set_loaded(Credential::Identity, &hashes);
            self.report_changed_credentials();
        }
        let renewed = renewed.map_err(|error| match read.is_ok() && self.identity.enrols() {
            true => format!("reloaded everything except the node certificate: {error}").into(),
            false => error,
        });
        let (valid_for, options) = self.reload_options_after(read.and(renewed)).await?;
        Ok(Renewed {
            valid_for,
            changed: self.files.lock().take_changed(),
            options,
        })
    }

    /// Reloads the options file, whatever the result of reloading the `credentials`. An error
    /// describes the outcome of both.
    async fn reload_options_after<T>(
        &self,
        credentials: Result<T, Failure>,
    ) -> Result<(T, ChangedOptions), Failure> {
        let options = self.options.reload(&self.cluster, &self.store).await;
        if let Ok(ChangedOptions {
            applied,
            need_restart,
        }) = &options
        {
            if !applied.is_empty() {
                tracing::info!(target: LOG_TARGET, ?applied, "applied changed options");
            }
            if !need_restart.is_empty() {
                tracing::warn!(
                    target: LOG_TARGET,
                    options = ?need_restart,
                    "changed options take effect when the node is restarted"
                );
            }
        }
        match (credentials, options) {
            (Ok(credentials), Ok(options)) => Ok((credentials, options)),
            (Ok(_), Err(error)) => Err(format!("reloaded the credentials, but {error}").into()),
            (Err(error), Ok(options)) => Err(format!("{error}{options}").into()),
            (Err(first), Err(second)) => Err(format!("{first}. Also, {second}").into()),
        }
    }

    /// Reloads on every SIGHUP, like `renew`. An enrolled node does not enrol again, because its
    /// token may be single-use.
    pub(crate) async fn renew_on_sighup(&self, hangups: &Notify) -> ! {
        loop {
            hangups.notified().await;
            let renewed = match self.identity.enrols() {
                true => {
                    let reloaded = self.reload_options_after(self.reload_files()).await;
                    reloaded.map(|_| self.files.lock().take_changed())
                }
                false => self.renew().await.map(|renewed| renewed.changed),
            };
            match renewed {
                Ok(changed) => {
                    tracing::info!(
                        target: LOG_TARGET,
                        ?changed,
                        "reloaded certificates, passwords and tokens"
                    )
                }
                Err(error) => {
                    tracing::error!(
                        target: LOG_TARGET,
                        %error,
                        "SIGHUP: failed to reload a file; the node keeps using its previous \
                         contents"
                    )
                }
            }
        }
    }

    /// Keeps reporting the credentials files that have changed but were not reloaded, and harmful
    /// changes of the host.
    pub(crate) async fn watch_surroundings(node: Weak<Self>) {
        loop {
            sleep(WATCH_INTERVAL).await;
            let Some(node) = node.upgrade() else {
                return;
            };
            // A slow file system must not stall the node's clients.
            let checked = spawn_blocking(move || {
                node.host.check(&node.cluster, &node.store);
                if let Some(redis) = &node.servers.lock().redis {
                    redis.set_address_lost(node.host.is_address_lost());
                }
                node.report_changed_credentials();
            });
            if let Err(error) = checked.await {
                tracing::debug!(target: LOG_TARGET, %error, "failed to check the credentials files and the host");
            }
        }
    }

    fn report_changed_credentials(&self) {
        let users = (self.servers.lock().redis.as_ref()).and_then(RedisServer::users_reloaded_at);
        let mut files = self.files.lock();
        files.set_users_reloaded(users);
        let changed = files.not_reloaded();
        *self.not_reloaded.0.lock() = changed;
    }

    fn reload_files(&self) -> Result<(), Failure> {
        let hashes = self.files.lock().hashes();
        let servers = self.servers.lock();
        let passwords = || {
            if let (Some(redis), Some((passwords, findings))) =
                (&servers.redis, self.redis.passwords()?)
            {
                redis.set_passwords(passwords);
                findings.report(&self.store);
            }
            Ok::<_, Failure>(())
        };
        let users = || {
            if let Some(redis) = &servers.redis {
                redis.reload_users()?;
            }
            Ok::<_, Failure>(())
        };
        let tokens = || {
            if let (Some(changes), Some(file)) = (&servers.changes, &self.changes_token) {
                let (tokens, findings) = secrets::tokens(file)?;
                changes.set_tokens(tokens)?;
                findings.report(&self.store);
            }
            Ok::<_, Failure>(())
        };
        let renewed = servers.redis.as_ref().map_or(Ok(()), RedisServer::renew);
        let renewed = renewed.map_err(|error| {
            let why = self.redis.explain(&error);
            format!("failed to reload the Redis TLS certificate: {why}").into()
        });
        let results = [
            (Credential::Passwords, passwords()),
            (Credential::Users, users()),
            (Credential::Tokens, tokens()),
        ];
        drop(servers);
        for (credential, _) in results.iter().filter(|(_, result)| result.is_ok()) {
            self.files.lock().set_loaded(*credential, &hashes);
        }
        self.report_changed_credentials();
        results
            .into_iter()
            .try_for_each(|(_, result)| result)
            .and(renewed)
    }

    async fn renew_identity(&self) -> Result<Duration, Failure> {
        if let Some(secret_file) = &self.secret_file {
            let valid_until = secret_file.reload(&self.cluster)?;
            secret_file.report(&self.store);
            let left = valid_until.duration_since(SystemTime::now());
            return Ok(left.unwrap_or_default());
        }
        let identity = self.identity.renewed().await?;
        let left = identity.valid_until().duration_since(SystemTime::now());
        self.cluster.renew(identity)?;
        if let (Some(enrolment), Some(authority)) = (&self.enrolment, self.identity.authority()?) {
            enrolment.renew(authority)?;
        }
        Ok(left.unwrap_or_default())
    }

    /// Removes `node` and waits for the member list to reflect that, so that the next command no
    /// longer counts it.
    pub(crate) async fn remove_member(&self, node: &NodeId) -> Result<(), Failure> {
        if self.cluster.is_reader() {
            let why = "this node is a read replica and cannot remove members: run the command on a member";
            return Err(why.into());
        }
        self.cluster.remove(node)?;
        let mut changes = self.cluster.member_changes();
        let gone = async {
            while let Some(change) = changes.next().await {
                let gone = |member: Member| member.node == *node && !member.state.is_member();
                if change.after.is_some_and(gone) {
                    break;
                }
            }
        };
        // The member may rejoin immediately, so a timeout is not an error.
        let _ = timeout(REMOVAL_TIMEOUT, gone).await;
        Ok(())
    }
}

/// Explains why the node has not left.
fn explain_refusal(error: BarrierError) -> String {
    match error {
        BarrierError::TimedOut { .. } => {
            "this node has not left, because too few members have confirmed all of its data. Try \
             again when a majority is reachable, or use `leave --force` and lose the writes that \
             only this node has"
                .to_owned()
        }
        error => error.to_string(),
    }
}
