//! The cluster of a node: its name there, its members, and the network to them.

pub(crate) mod certificate;
pub(crate) mod incarnation;
pub(crate) mod members;
pub(crate) mod network;
#[cfg(feature = "quic")]
pub(crate) mod quic;

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

#[cfg(doc)]
use dd_gossip::Swim;
use dd_gossip::{ClusterId, FedReader, Member, Membership, NodeId, Transport};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::cluster::certificate::Certificate;
use crate::cluster::members::MemberChanges;
use crate::cluster::network::{Parts, Shared, Slot, Wire};
#[cfg(feature = "quic")]
use crate::cluster::quic::Rejoin;
use crate::error::{FolderError, JoinError, RemoveError, StartError};
use crate::folder::DataFolder;
use crate::host;

/// How long connections may take to be closed.
const CLOSE: Duration = Duration::from_secs(5);
/// How long what this node says of its leaving may take to be sent.
const FAREWELL: Duration = Duration::from_millis(100);

/// A cluster that this node belongs to, for [`DistributedData::start`](crate::DistributedData::start). Clones
/// are the same one.
///
/// From the time it joins, the node is a member, whether a store runs or not: the others see it, and it
/// sees them. Its probes go through the same connections as the store's frames.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

/// Tells a cluster from others, and does not keep it: its folder would stay locked, and its address taken.
#[derive(Debug)]
pub(crate) struct ClusterRef(Weak<Inner>);

impl ClusterRef {
    pub(crate) fn is(&self, cluster: &Cluster) -> bool {
        std::ptr::eq(self.0.as_ptr(), Arc::as_ptr(&cluster.0))
    }
}

struct Inner {
    id: ClusterId,
    node: NodeId,
    local: Option<SocketAddr>,
    /// The members are a fixed list.
    listed: bool,
    /// This node only reads.
    reads: bool,
    /// How to join again after a stop; `None` for a transport of the user's own.
    rejoin: Option<Rejoin>,
    /// Nobody can have written before: no read has to be asked of others.
    founded: AtomicBool,
    shared: Arc<Shared>,
    slot: Slot,
    idle: Mutex<Option<AbortHandle>>,
    /// Where the node keeps its members and its store.
    folder: OnceLock<Arc<DataFolder>>,
    /// It goes on with the members of its folder.
    resumes: AtomicBool,
}

impl Cluster {
    /// Joins over a transport of your own. `peers` are the nodes, each with its address in the transport's notation. The list
    /// may be the same on all of them: this node leaves itself out.
    ///
    /// # Errors
    ///
    /// [`JoinError::Peer`] if the transport does not understand an address.
    pub fn with_transport(
        id: ClusterId,
        node: NodeId,
        peers: Vec<(NodeId, String)>,
        transport: Box<dyn Transport>,
    ) -> Result<Self, JoinError> {
        let parts = Parts::listed(&node, &peers, transport)?;
        Ok(Self::of(id, node, true, parts))
    }

    /// The same cluster, begun by this node, as [`bootstrap`](Self::bootstrap) does it over QUIC: its first store
    /// counts in reads of majorities at once, because nobody can have written before. A membership service is not told:
    /// make its [`Swim`] as one that founds.
    #[must_use]
    pub fn begun_here(self) -> Self {
        self.0.founded.store(true, Ordering::Relaxed);
        self
    }

    /// Joins over a transport and with a membership service of your own; [`Swim`] is one that works over any
    /// transport. Members are dialled where the service says that they are.
    pub fn with_membership(
        id: ClusterId,
        node: NodeId,
        transport: Box<dyn Transport>,
        membership: Box<dyn Membership>,
    ) -> Self {
        let dialled = BTreeMap::new();
        let parts = Parts {
            transport,
            membership,
            dialled,
            seeds: Vec::new(),
        };
        Self::of(id, node, false, parts)
    }

    /// The same cluster, with this node's store in a folder, as `ClusterConfig::data` has it over QUIC. The transport or
    /// the membership service has to know the other members from the start.
    ///
    /// # Errors
    ///
    /// [`FolderError`]: the folder can't be used.
    pub fn data(self, folder: impl AsRef<Path>) -> Result<Self, FolderError> {
        if self.folder().is_some() {
            return Err(FolderError::HasOne);
        }
        let folder = DataFolder::open(folder.as_ref())?;
        folder.members()?;
        self.keep_in(Some(folder), false);
        Ok(self)
    }

    fn of(id: ClusterId, node: NodeId, listed: bool, parts: Parts) -> Self {
        let membership = parts.membership.as_ref();
        let cluster = Self::over(id, node, None, listed, None, membership);
        cluster.drive(parts);
        cluster
    }

    /// Returns true if this node is a [reader](Self::read).
    pub fn is_reader(&self) -> bool {
        self.0.reads
    }

    /// Returns true if the members are a fixed list.
    pub(crate) fn is_listed(&self) -> bool {
        self.0.listed
    }

    pub(crate) fn over(
        id: ClusterId,
        node: NodeId,
        local: Option<SocketAddr>,
        listed: bool,
        rejoin: Option<Rejoin>,
        membership: &dyn Membership,
    ) -> Self {
        let (members, joined) = (membership.members(), membership.has_joined());
        Self(Arc::new(Inner {
            shared: Shared::new(node.clone(), members, joined),
            id,
            node,
            local,
            listed,
            reads: membership.is_reader(),
            rejoin,
            founded: AtomicBool::new(membership.has_begun()),
            slot: Slot::default(),
            idle: Mutex::new(None),
            folder: OnceLock::new(),
            resumes: AtomicBool::new(false),
        }))
    }

    /// Keeps members and store in a folder.
    pub(crate) fn keep_in(&self, folder: Option<DataFolder>, resumes: bool) {
        self.0.resumes.store(resumes, Ordering::Relaxed);
        if let Some(folder) = folder {
            self.0.folder.get_or_init(|| Arc::new(folder));
        }
    }

    pub(crate) fn folder(&self) -> Option<&Arc<DataFolder>> {
        self.0.folder.get()
    }

    /// Returns true if the node was a member before, as its folder says, and goes on as that.
    pub fn resumes(&self) -> bool {
        self.0.resumes.load(Ordering::Relaxed)
    }

    /// Lets the wire be driven until a store takes it.
    pub(crate) fn drive(&self, parts: Parts) {
        let slot = self.0.slot.clone();
        *slot.lock() = Some(Wire::new(parts, self.0.shared.clone()));
        // Outside of a runtime nothing happens before a store is started.
        if let Ok(runtime) = Handle::try_current() {
            let task = runtime
                .spawn(host::inherit(network::idle(slot)))
                .abort_handle();
            *self.0.idle.lock() = Some(task);
        }
    }

    /// Closes the connections of one that no store was started on, so that its address is free for another try.
    pub(crate) async fn end(&self) {
        if let Some(idle) = self.0.idle.lock().take() {
            idle.abort();
        }
        let wire = self.0.slot.lock().take();
        if let Some(mut wire) = wire {
            wire.transport().close();
            let closed = poll_fn(|cx| wire.transport().poll_closed(cx));
            if timeout(CLOSE, closed).await.is_err() {
                log!(warn, node = %self.node(), "connections were not closed in time");
            }
        }
    }

    /// The cluster.
    pub fn id(&self) -> &ClusterId {
        &self.0.id
    }

    /// This node.
    pub fn node(&self) -> &NodeId {
        &self.0.node
    }

    /// The address that it listens at, over QUIC.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.0.local
    }

    /// The members as this node sees them, itself included, in the order of their names. Those that left or
    /// were removed are among them for a day or two. When its store was stopped, this node is one that left, and the others are
    /// as they were then.
    pub fn members(&self) -> Vec<Member> {
        self.0.shared.members.borrow().to_vec()
    }

    /// The [readers](Self::read) of the cluster, each with the node that feeds it, in the order of their names. A reader knows only
    /// those that take the store from it, at first hand or through others.
    pub fn readers(&self) -> Vec<FedReader> {
        self.0.shared.readers.lock().clone()
    }

    /// The members, and then each change. However slow the one who asks: what it is told is the difference
    /// between what it was told last and what is so now.
    pub fn member_changes(&self) -> MemberChanges {
        MemberChanges::new(self.0.shared.members.subscribe())
    }

    /// Tells the others that this node leaves for good: it counts in majorities no more, and what it
    /// [owned](crate::OwnedKeys) is taken away. To be called before the store is stopped. The others get what was written
    /// last before they are told, as long as that takes no longer than [stopping](crate::StoreConfig::stop_timeout) may.
    ///
    /// A node that is only started anew does not leave: it is missed for as long as it is away, and counts.
    pub async fn leave(&self) {
        let mut left = self.0.shared.leave();
        // A store hands over first. Nobody ever answers if it was stopped meanwhile.
        let has_store = || self.0.shared.is_wired() && self.0.slot.lock().is_none();
        while timeout(FAREWELL, &mut left).await.is_err() && has_store() {}
        let mut members = self.0.shared.members.subscribe();
        let gone = members.wait_for(|members| {
            let own = members.iter().find(|member| member.node == self.0.node);
            own.is_none_or(|own| !own.state.is_member())
        });
        // Without a store or a runtime nobody would do it; and a list has no words for it.
        if timeout(FAREWELL, gone).await.is_ok() {
            sleep(FAREWELL).await;
        }
    }

    /// Like [`leave`](Self::leave), but only if another member confirms that it has everything in
    /// `store`, the store of this node. Stop writing first: later writes are not checked.
    ///
    /// # Errors
    ///
    /// Those of [`Store::handed_over`](crate::Store::handed_over). The node is still a member then.
    pub async fn try_leave(&self, store: &crate::Store) -> Result<(), crate::BarrierError> {
        store.handed_over().await?;
        self.leave().await;
        Ok(())
    }

    /// Takes a member out of the cluster that will not come back: it counts in majorities no more. A member that is down is
    /// not removed otherwise, however long it is silent, as it may only be cut off.
    ///
    /// To be used on nodes that are lost, not on those that are only cut off: each side of a partition that removes the
    /// other has majorities of its own. If it runs after all, it comes back as a new member. Within a day
    /// (`SwimTiming::remove_after`) all that it wrote is merged; later it begins anew, and what it wrote alone is lost.
    ///
    /// It is done soon after, while a store runs or none was started yet: [`members`](Self::members) shows it as
    /// removed then.
    ///
    /// # Errors
    ///
    /// [`RemoveError`] if nobody of the name is a member as this node sees it, if it is this node, or if the members
    /// are a fixed list. Nothing changes then.
    pub fn remove(&self, node: &NodeId) -> Result<(), RemoveError> {
        let members = self.0.shared.members.borrow();
        let Some(member) = members.iter().find(|member| member.node == *node) else {
            let node = node.clone();
            return Err(RemoveError::Unknown { node });
        };
        let (node, state) = (node.clone(), member.state);
        if !state.is_member() {
            return Err(RemoveError::Gone { node, state });
        }
        if node == self.0.node {
            return Err(RemoveError::Own);
        }
        if self.0.listed {
            return Err(RemoveError::Listed);
        }
        drop(members);
        self.0.shared.remove(node);
        Ok(())
    }

    /// Until when the certificate of this node is valid, over QUIC; of the new one once it was
    /// [renewed](Self::renew). When it has run out the connections that stand go on, and peers refuse new ones. A warning
    /// is logged when a third of its life is left, 30 days at most, and one when it has run out.
    pub fn valid_until(&self) -> Option<SystemTime> {
        let certificate = self.0.shared.certificate.lock();
        certificate.as_ref().map(|valid| valid.until)
    }

    pub(crate) fn certificate(&self) -> Certificate {
        Arc::clone(&self.0.shared.certificate)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    pub(crate) fn rejoin(&self) -> Option<&Rejoin> {
        self.0.rejoin.as_ref()
    }

    /// The nodes that it has met.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        let members = self.0.shared.members.borrow();
        let met = members.iter().map(|member| member.node.clone());
        met.filter(|node| node != self.node()).collect()
    }

    pub(crate) fn reference(&self) -> ClusterRef {
        ClusterRef(Arc::downgrade(&self.0))
    }

    /// Whether the store that starts now is the first of a new cluster.
    pub(crate) fn takes_founding(&self) -> bool {
        self.0.founded.swap(false, Ordering::Relaxed)
    }

    /// The wire: the one of the joining, or another one at the same address.
    pub(crate) fn take_wire(&self) -> Result<Wire, StartError> {
        if let Some(idle) = self.0.idle.lock().take() {
            idle.abort();
        }
        if let Some(wire) = self.0.slot.lock().take() {
            return Ok(wire);
        }
        if self.0.shared.is_wired() {
            return Err(StartError::InUse);
        }
        let rejoin = self.0.rejoin.as_ref().ok_or(StartError::TransportUsed)?;
        // The process was a member, and still is: until others answer it counts with those it knew.
        let parts = rejoin.again(self.node(), &self.members())?;
        // Requests to the former network that were not done any more.
        self.0.shared.forget_requests();
        Ok(Wire::new(parts, self.0.shared.clone()))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(idle) = self.idle.lock().take() {
            idle.abort();
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("id", &self.0.id)
            .field("node", &self.0.node)
            .field("members", &self.members())
            .finish_non_exhaustive()
    }
}

/// Without QUIC every transport is the user's own, and nothing is known of how to make another one.
#[cfg(not(feature = "quic"))]
pub(crate) enum Rejoin {}

#[cfg(not(feature = "quic"))]
impl Rejoin {
    fn again(&self, _node: &NodeId, _before: &[Member]) -> Result<Parts, JoinError> {
        match *self {}
    }

    pub(crate) fn nodes(&self) -> Option<usize> {
        match *self {}
    }
}
