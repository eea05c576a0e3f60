//! The [`Cluster`] handle, through which applications join and leave a cluster.
//!
//! It forwards to `dd-cluster`. The type is defined here because [`Cluster::try_leave`] takes a
//! [`Store`], and so that applications can't call the methods that only the store needs.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::time::SystemTime;

#[cfg(feature = "quic")]
use dd_cluster::{ClusterConfig, RenewError, SimulatedNode};
use dd_cluster::{ClusterNode, JoinError, RemoveError};
use dd_data_dir::FolderError;
#[cfg(doc)]
use dd_gossip::Swim;
use dd_gossip::{ClusterId, FedReader, Member, Membership, NodeId, Transport};
#[cfg(feature = "quic")]
use dd_transport_quic::{Identity, SharedSecret};

use crate::api::Store;
use crate::api::quorum::BarrierError;
use crate::member_changes::MemberChanges;
use crate::state::departure::LeaveAttempt;

/// A handle to the cluster that this node belongs to. Pass it to
/// [`DistributedData::start`](crate::DistributedData::start). Clones refer to the same cluster.
///
/// A new node sees the members as soon as it has joined. It only becomes one of them once its store
/// has loaded their data, so dropping this before leaves nothing behind. Membership probes share the store's connections.
#[derive(Clone)]
#[must_use = "a node without a store goes silent when this is dropped"]
pub struct Cluster(pub(crate) ClusterNode);

/// Clusters over QUIC. These methods require the `quic` feature.
#[cfg(feature = "quic")]
impl Cluster {
    /// Joins the cluster, or bootstraps it together with the other nodes.
    ///
    /// This call is correct for every start of every node, even if all nodes start at once. It
    /// needs the minimum number of [nodes](ClusterConfig::nodes), and [seeds](ClusterConfig::seed)
    /// that lead to that many. All nodes can use the same settings, and the seeds may include the
    /// node's own address.
    ///
    /// If a member responds, the node joins. Otherwise the waiting nodes bootstrap the cluster once
    /// that many have met, and every seed has answered. The call waits indefinitely
    /// and logs what it is waiting for. To give up, drop the future or wrap it in a timeout.
    /// [`ClusterConfig::join_only`] turns the bootstrap off.
    ///
    /// ```no_run
    /// use dd_extension::{Cluster, ClusterConfig, Identity};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let identity = Identity::dev(&"shop".parse()?, &"b".parse()?, "a secret")?;
    /// let config = ClusterConfig::new("127.0.0.1:7401".parse()?)
    ///     .identity(identity)
    ///     .nodes(3)
    ///     .seed("127.0.0.1:7400")
    ///     .seed("127.0.0.1:7401")
    ///     .seed("127.0.0.1:7402");
    /// let cluster = Cluster::join_or_bootstrap(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`JoinError`] if the configuration is invalid or the address cannot be bound.
    pub async fn join_or_bootstrap(config: ClusterConfig) -> Result<Self, JoinError> {
        ClusterNode::join_or_bootstrap(config).await.map(Self)
    }

    /// Joins an existing cluster over QUIC. Must be called within a tokio runtime.
    ///
    /// Waits until a member responds with the member list. A node that is itself looking for a
    /// cluster does not count, and this never bootstraps one. With static
    /// [peers](ClusterConfig::peer) instead of seeds, it returns without waiting.
    ///
    /// Only one process may use a node name at a time. Two processes with the same name keep
    /// displacing each other at every peer. The node's owned keys then appear and disappear, and
    /// the peers' [`refusals`](crate::StoreStatus::refusals) report the duplicate.
    ///
    /// # Errors
    ///
    /// Returns a [`JoinError`] if the configuration is invalid, the address cannot be bound, or no
    /// member responds. The error includes the seeds' responses.
    pub async fn join(config: ClusterConfig) -> Result<Self, JoinError> {
        ClusterNode::join(config).await.map(Self)
    }

    /// Joins as a read replica, which holds the whole store and serves reads and subscriptions.
    ///
    /// Read replicas are not members, so there can be thousands, and members never wait for them.
    /// Each replicates from one node, either a member or another read replica, and fails over
    /// automatically if that node goes away. Any node can be a seed.
    ///
    /// Writes fail with [`UpdateError::ReadOnly`](crate::UpdateError::ReadOnly). Use
    /// [`Store::caught_up_to`](crate::Store::caught_up_to) to wait for a member's writes.
    ///
    /// ```no_run
    /// use dd_extension::{Cluster, ClusterConfig, Identity};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let identity = Identity::dev(&"shop".parse()?, &"dashboard".parse()?, "a secret")?;
    /// let config = ClusterConfig::new("127.0.0.1:7500".parse()?)
    ///     .identity(identity)
    ///     .seed("127.0.0.1:7400");
    /// let cluster = Cluster::read(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`join`](Self::join), and with [`JoinError::NoSource`] if no node feeds this one.
    #[doc(alias("read replica"))]
    pub async fn read(config: ClusterConfig) -> Result<Self, JoinError> {
        ClusterNode::read(config).await.map(Self)
    }

    /// Creates a new cluster over QUIC, with this node as its first member.
    ///
    /// Call this once, on one node, when no cluster exists yet. All other nodes join, and so does
    /// this node after a restart. The exception is a [static peer list](ClusterConfig::peer), where
    /// every node bootstraps on its first start.
    ///
    /// This is for tests and experiments. If the node restarts without its data and calls this again,
    /// it serves an empty store. Services use [`join_or_bootstrap`](Self::join_or_bootstrap).
    ///
    /// # Errors
    ///
    /// Fails like [`join`](Self::join), and with [`JoinError::BootstrapWithSeeds`] if seeds are
    /// configured.
    pub async fn bootstrap(config: ClusterConfig) -> Result<Self, JoinError> {
        ClusterNode::bootstrap(config).await.map(Self)
    }

    /// Replaces the [seeds](ClusterConfig::seed) of this node without a restart.
    ///
    /// A node with [`nodes(1)`](ClusterConfig::nodes) only admits those that its seeds lead to, so
    /// call this to grow it. Give its next process the same seeds.
    ///
    /// # Errors
    ///
    /// Fails if a seed is invalid, or the node has static peers or a custom transport. It then keeps
    /// its seeds.
    pub fn set_seeds(
        &self,
        seeds: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), JoinError> {
        self.0
            .set_seeds(seeds.into_iter().map(Into::into).collect())
    }

    /// Replaces this node's QUIC certificate without a restart. Call this before it expires.
    ///
    /// New connections use the new identity. Established connections stay open, unless the peer's
    /// certificate comes from an authority that is no longer trusted. If no transport is running,
    /// the identity is saved for the next start and checked then.
    ///
    /// To rotate the certificate authority, renew in three rounds: with identities that trust both
    /// authorities, then with identities issued by the new one, then with identities that trust
    /// only the new one.
    ///
    /// A node that used a [secret](ClusterConfig::secret) stops renewing its certificate from it.
    ///
    /// # Errors
    ///
    /// Returns a [`RenewError`] if the identity is rejected or the cluster uses a custom transport.
    /// The node keeps its current identity.
    pub fn renew(&self, identity: Identity) -> Result<(), RenewError> {
        self.0.renew(identity)
    }

    /// Returns this node's identity as it is renewed, or `None` with a custom transport.
    #[doc(hidden)]
    pub fn identities(&self) -> Option<tokio::sync::watch::Receiver<Identity>> {
        self.0.identities()
    }

    /// Switches this node to `secret`, from which it then keeps renewing its certificate.
    ///
    /// To rotate a [secret](ClusterConfig::secret), first give every node both secrets, and then
    /// only the new one.
    ///
    /// # Errors
    ///
    /// Fails like [`renew`](Self::renew).
    pub fn renew_secret(&self, secret: SharedSecret) -> Result<(), RenewError> {
        self.0.renew_secret(secret)
    }

    /// Like [`join_or_bootstrap`](Self::join_or_bootstrap), over a transport whose addresses are
    /// node names. This is internal and has no stable API.
    ///
    /// # Errors
    ///
    /// Fails if the data directory is unusable or the transport rejects a seed.
    #[doc(hidden)]
    pub async fn join_simulated(
        id: ClusterId,
        settings: SimulatedNode<'_>,
        transport: Box<dyn Transport>,
    ) -> Result<Self, JoinError> {
        ClusterNode::join_simulated(id, settings, transport)
            .await
            .map(Self)
    }
}

impl Cluster {
    /// Joins a cluster with a static peer list over a custom transport.
    ///
    /// `peers` holds each node and its address in the transport's format. All nodes can use the
    /// same list, because a node skips its own entry.
    ///
    /// # Errors
    ///
    /// Returns [`JoinError::Peer`] if the transport rejects an address.
    pub fn with_transport(
        id: ClusterId,
        node: NodeId,
        peers: Vec<(NodeId, String)>,
        transport: Box<dyn Transport>,
    ) -> Result<Self, JoinError> {
        ClusterNode::with_transport(id, node, peers, transport).map(Self)
    }

    /// Marks the cluster as newly created by this node, as [`bootstrap`](Self::bootstrap) does for
    /// QUIC.
    ///
    /// The node's first store then counts towards read quorums immediately, because there can be no
    /// earlier writes. The membership service is not notified, so create its [`Swim`] as a founder.
    pub fn begun_here(self) -> Self {
        Self(self.0.begun_here())
    }

    /// Joins a cluster over a custom transport and membership service.
    ///
    /// [`Swim`] is a membership service that works over any transport. Members are dialled at the
    /// addresses that the service reports. On every start, create it with [`Swim::of_nodes`] and
    /// pass the seeds to [`Transport::seed`]. Otherwise the cluster can't form again after all
    /// nodes have restarted.
    ///
    /// This returns at once, and a store can be started on the result. Until the service
    /// has made the node a [member](crate::Stage::Member), the store is not
    /// [ready](crate::Store::ready), and its reads and writes fail.
    pub fn with_membership(
        id: ClusterId,
        node: NodeId,
        transport: Box<dyn Transport>,
        membership: Box<dyn Membership>,
    ) -> Self {
        Self(ClusterNode::with_membership(
            id, node, transport, membership,
        ))
    }

    /// Persists this node's store in `folder`, as `ClusterConfig::data` does for QUIC. The
    /// member list is not restored, so the node needs its peers or seeds on every start.
    ///
    /// # Errors
    ///
    /// Returns a [`FolderError`] if the directory cannot be used, or the cluster already has one.
    pub fn data(self, folder: impl AsRef<Path>) -> Result<Self, FolderError> {
        self.0.data(folder).map(Self)
    }

    /// Returns true if this node is a [read replica](Self::read).
    pub fn is_reader(&self) -> bool {
        self.0.is_reader()
    }

    /// Returns true if the node resumed an earlier membership recorded in its data directory.
    pub fn resumes(&self) -> bool {
        self.0.resumes()
    }

    /// Returns the cluster's name.
    pub fn id(&self) -> &ClusterId {
        self.0.id()
    }

    /// Returns this node's name.
    pub fn node(&self) -> &NodeId {
        self.0.node()
    }

    /// Returns the QUIC listen address, or `None` for a link or a custom transport.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.0.local_addr()
    }

    /// Returns the members as seen by this node, including itself, sorted by name.
    ///
    /// Members that left or were removed stay in the list for up to two days. After the store stops,
    /// this node is listed as having left, and the others keep their last known state.
    pub fn members(&self) -> Vec<Member> {
        self.0.members()
    }

    /// Returns the cluster's [read replicas](Self::read), sorted by name, each with the node that
    /// feeds it. A read replica only knows the replicas that it feeds, directly or indirectly.
    pub fn readers(&self) -> Vec<FedReader> {
        self.0.readers()
    }

    /// Returns a stream of the current members, followed by their changes. However slow the
    /// consumer is, each item is the difference between the last reported state and the current
    /// one.
    pub fn member_changes(&self) -> MemberChanges {
        MemberChanges::new(self.0.watch_members())
    }

    /// Leaves the cluster permanently. Call this before stopping the store.
    ///
    /// The node no longer counts towards majorities, and its [owned keys](crate::OwnedKeys) are
    /// deleted. It first hands its data to a majority, for up to the [stop
    /// timeout](crate::StoreConfig::stop_timeout), and otherwise to one member.
    ///
    /// Before that, the node stops granting [permits](crate::Permit) for stocks, and waits for the
    /// open ones, also for up to the stop timeout. If any remain, the other nodes treat this one as
    /// [removed](Self::remove), and refuse recounts for a day.
    ///
    /// The node leaves even if nobody takes its writes, and the [stop](crate::DistributedData::stop)
    /// then fails. A node that the cluster does not need leaves by itself when it stops.
    ///
    /// A node that is only restarting should not leave. It then still counts towards majorities
    /// while it is down.
    pub async fn leave(&self) {
        self.0.leave().await;
    }

    /// Like [`leave`](Self::leave), but only if a majority confirms that it has all the data in
    /// `store`, this node's store, and all its [permits](crate::Permit) are finished. Other nodes
    /// that are leaving don't count towards that majority. Stop writing first, because later writes
    /// are not checked.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::handed_over`], or with [`BarrierError::Permits`]. The node then remains
    /// a member, and grants permits again.
    pub async fn try_leave(&self, store: &Store) -> Result<(), BarrierError> {
        self.try_leave_with(store, || ()).await
    }

    /// Like [`try_leave`](Self::try_leave), for a node that is still writing. It calls
    /// `stop_writing` once a majority has confirmed the data, and then checks again. A node that
    /// has no majority therefore keeps serving.
    ///
    /// # Errors
    ///
    /// Fails like [`try_leave`](Self::try_leave), before or after the call to `stop_writing`.
    pub async fn try_leave_with(
        &self,
        store: &Store,
        stop_writing: impl FnOnce(),
    ) -> Result<(), BarrierError> {
        self.try_leave_after(store, async { stop_writing() }).await
    }

    /// Like [`try_leave_with`](Self::try_leave_with), for a writer that takes time to stop. This is
    /// internal and has no stable API.
    #[doc(hidden)]
    pub async fn try_leave_after(
        &self,
        store: &Store,
        stop_writing: impl Future<Output = ()>,
    ) -> Result<(), BarrierError> {
        store.check()?;
        let mut attempt = LeaveAttempt::begin(&store.inner);
        store.handed_over_for_leave().await?;
        stop_writing.await;
        attempt.drain();
        let departure = &store.inner.departure;
        let mut open = 0;
        let is_drained = |_: &_| {
            open = departure.open_permits();
            open == 0
        };
        if !store
            .wait_until(departure.permit_timeout, is_drained)
            .await?
        {
            return Err(BarrierError::Permits { open });
        }
        store.handed_over_for_leave().await?;
        self.leave().await;
        Ok(())
    }

    /// Removes a permanently lost member, so that it no longer counts towards majorities.
    ///
    /// The cluster only removes a member by itself if that has been down for a minute, while
    /// `ClusterConfig::nodes` others are up.
    ///
    /// Do not remove partitioned nodes: if each side removes the other, both have their own
    /// majorities. A removed node that is still running rejoins as a new member. If it returns
    /// within the grace period (`ClusterConfig::removal_grace`, a day by default), all of its writes
    /// are merged. After that it is reset. It then sets its data directory aside, and without one,
    /// the writes that only it had are lost.
    ///
    /// The removal happens asynchronously, provided that a store is running or none has been
    /// started yet. [`members`](Self::members) then shows the node as removed.
    ///
    /// # Errors
    ///
    /// Returns a [`RemoveError`], and changes nothing, if `node` is not a known member, if it is
    /// this node, or if the members are a static peer list.
    pub fn remove(&self, node: &NodeId) -> Result<(), RemoveError> {
        self.0.remove(node)
    }

    /// Returns when this node's current QUIC certificate expires, taking [renewal](Self::renew)
    /// into account.
    ///
    /// After expiry, established connections stay open but peers reject new ones. A warning is
    /// logged when a third of the lifetime or 30 days remain, whichever is less, and again on
    /// expiry.
    pub fn valid_until(&self) -> Option<SystemTime> {
        self.0.valid_until()
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("id", self.id())
            .field("node", self.node())
            .field("members", &self.members())
            .finish_non_exhaustive()
    }
}
