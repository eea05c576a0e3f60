//! A running node, for lines and for other programs on its machine.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use dd_redis::RedisServer;
use dd_store::{BarrierError, Cluster, Enrolment, Member, NodeId, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::identity::IdentityArgs;
use crate::options::Args;
use crate::ports::Servers;
use crate::redis::RedisArgs;
use crate::{Failure, left, secrets};

/// How long a removal may take to be seen.
const REMOVAL: Duration = Duration::from_secs(1);

pub(crate) struct Running {
    identity: IdentityArgs,
    redis: RedisArgs,
    changes_token: Option<PathBuf>,
    data: Option<PathBuf>,
    pub(crate) cluster: Cluster,
    pub(crate) store: Store,
    servers: Mutex<Servers>,
    enrolment: Option<Enrolment>,
    /// Tells that the node has left, so that its process ends.
    left: Notify,
}

impl Running {
    pub(crate) fn new(
        args: Args,
        cluster: Cluster,
        store: Store,
        servers: Servers,
        enrolment: Option<Enrolment>,
    ) -> Self {
        Self {
            identity: args.identity,
            redis: args.redis,
            changes_token: args.changes_token,
            data: args.data,
            cluster,
            store,
            servers: Mutex::new(servers),
            enrolment,
            left: Notify::new(),
        }
    }

    /// Sends clients of Redis to other nodes, so that what they wrote here is handed over.
    pub(crate) fn end_redis(&self) {
        self.servers.lock().redis.take();
    }

    /// Leaves the cluster for good. The process is to [end](Self::end) then.
    ///
    /// Without `force`, fails unless another member has confirmed all data of this node.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), Failure> {
        if force {
            self.end_redis();
            self.cluster.leave().await;
            return Ok(());
        }
        // Check before disconnecting Redis clients, so that a refusal leaves the node serving.
        self.store.handed_over().await.map_err(refusal)?;
        self.end_redis();
        let left = self.cluster.try_leave(&self.store).await;
        left.map_err(|error| {
            format!(
                "{}. Redis clients are refused until a restart",
                refusal(error)
            )
            .into()
        })
    }

    /// Lets a node that is started again with this folder wait.
    pub(crate) fn stay_away(&self) {
        if let Some(folder) = &self.data {
            left::note(folder);
        }
    }

    /// Ends the process, once whoever asked has the answer.
    pub(crate) fn end(&self) {
        self.left.notify_one();
    }

    /// Waits for that. Cancel-safe.
    pub(crate) async fn ended(&self) {
        self.left.notified().await;
    }

    /// Takes the certificates, passwords and tokens that there are by now. Returns for how long the certificate of the node is
    /// valid.
    pub(crate) async fn renew(&self) -> Result<Duration, Failure> {
        // A file that can't be read does not keep the others from being used.
        let read = self.read_files();
        let renewed = self.renew_identity().await.map_err(|error| {
            match read.is_ok() && self.identity.enrols() {
                true => {
                    format!("all but the certificate of the node was read again: {error}").into()
                }
                false => error,
            }
        });
        read.and(renewed)
    }

    /// Does the same at each SIGHUP. A token by which the node got its certificate is left alone: it may be good for once.
    pub(crate) async fn renew_at(&self, hangups: &Notify) -> Infallible {
        loop {
            hangups.notified().await;
            let renewed = match self.identity.enrols() {
                true => self.read_files(),
                false => self.renew().await.map(drop),
            };
            match renewed {
                Ok(()) => tracing::info!("certificates, passwords and tokens were read again"),
                Err(error) => {
                    tracing::error!(%error, "SIGHUP: the node goes on with the former content of this file")
                }
            }
        }
    }

    fn read_files(&self) -> Result<(), Failure> {
        let servers = self.servers.lock();
        let passwords = || {
            if let (Some(redis), Some(passwords)) = (&servers.redis, self.redis.passwords()?) {
                redis.set_passwords(passwords);
            }
            Ok::<_, Failure>(())
        };
        let tokens = || {
            if let (Some(changes), Some(file)) = (&servers.changes, &self.changes_token) {
                changes.set_tokens(secrets::tokens(file)?)?;
            }
            Ok::<_, Failure>(())
        };
        let renewed = servers.redis.as_ref().map_or(Ok(()), RedisServer::renew);
        let renewed = renewed
            .map_err(|error| format!("the certificate for clients of Redis: {error}").into());
        passwords().and(tokens()).and(renewed)
    }

    async fn renew_identity(&self) -> Result<Duration, Failure> {
        let identity = self.identity.renewed().await?;
        let left = identity.valid_until().duration_since(SystemTime::now());
        self.cluster.renew(identity)?;
        if let (Some(enrolment), Some(authority)) = (&self.enrolment, self.identity.authority()?) {
            enrolment.renew(authority)?;
        }
        Ok(left.unwrap_or_default())
    }

    /// Removes a member, and waits until it is gone, so that whoever counts next counts without it.
    pub(crate) async fn remove_member(&self, node: &NodeId) -> Result<(), Failure> {
        if self.cluster.is_reader() {
            let why = "this node is a reader, which can't remove members: type that on a member";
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
        // It may be back at once.
        let _ = timeout(REMOVAL, gone).await;
        Ok(())
    }
}

/// Explains why the node has not left.
fn refusal(error: BarrierError) -> String {
    match error {
        BarrierError::TimedOut { .. } => "no other member has confirmed all data of this node, so \
            it has not left. Try again when one is reachable, or use `leave --force` and lose the \
            writes that only this node has"
            .to_owned(),
        error => error.to_string(),
    }
}
