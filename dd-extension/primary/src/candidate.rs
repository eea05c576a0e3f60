//! The state that the election and the tenure share, for the primary port or for one role.

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use crdt_core::{ReplicaId, holds};
use dd_gossip::{Term, TermView};
use dd_store::{FollowedRole, Member, PrimaryOutage, PrimaryStatus, Store, UpdateError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::{Authenticator, Config, Route};

/// Minimum time between two handovers of one process. If no node reaches all
/// others, the role would otherwise keep moving.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(600);
/// How long a node's certificate must remain valid to be worth a handover. Certificates that were
/// issued together expire seconds apart.
const MIN_VALIDITY: Duration = Duration::from_secs(60);

/// Identifies a term, whether or not it is resigned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TermId(u64, ReplicaId);

impl TermId {
    pub(crate) fn of(term: &Term) -> Self {
        Self(term.number, term.process)
    }
}

/// One process's part in one election.
pub(crate) struct Candidate {
    pub(crate) store: Store,
    pub(crate) config: Config,
    /// The role, or `None` for the primary port.
    pub(crate) role: Option<FollowedRole>,
    pub(crate) route: watch::Sender<Route>,
    /// Set to resign. The election and each forwarded connection hold a receiver until they end.
    pub(crate) is_stopping: watch::Sender<bool>,
    pub(crate) status: Arc<Mutex<PrimaryStatus>>,
    /// The term in which this node is at either end of a broken link. A role has no links.
    pub(crate) broken_link: watch::Sender<Option<TermId>>,
    /// When this process last resigned because other nodes could not forward to it.
    pub(crate) handed_over_at: Mutex<Option<Instant>>,
    /// Whether the host no longer has the address that this node advertises.
    pub(crate) is_address_lost: AtomicBool,
    pub(crate) authenticator: Option<Box<dyn Authenticator>>,
}

impl Candidate {
    pub(crate) fn new(store: Store, config: Config, role: Option<FollowedRole>) -> Self {
        Self {
            store,
            config,
            role,
            route: watch::Sender::new(Route::Unknown),
            is_stopping: watch::Sender::new(false),
            status: Arc::default(),
            broken_link: watch::Sender::default(),
            handed_over_at: Mutex::default(),
            is_address_lost: AtomicBool::new(false),
            authenticator: None,
        }
    }

    pub(crate) fn has_recently_handed_over(&self) -> bool {
        let last = *self.handed_over_at.lock();
        last.is_some_and(|at| at.elapsed() < HANDOVER_INTERVAL)
    }

    pub(crate) async fn term(&self) -> TermView {
        match &self.role {
            Some(role) => self.store.roles().term(role.name()).await,
            None => self.store.term().await,
        }
    }

    pub(crate) async fn raise_term(&self, term: &Term) -> Result<(), UpdateError> {
        match &self.role {
            Some(role) => self.store.roles().raise_term(role.name(), term).await,
            None => self.store.raise_term(term).await,
        }
    }

    /// Reads from a majority before a [claim](Self::claim), and returns whether that worked. This
    /// keeps a node without a majority from writing a term that would depose the primary later.
    ///
    /// A node that is cut off may take the term's holder for down first, and the rest of its
    /// majority a few seconds later. If it returns in between, any member can answer the read
    /// before the holder is heard again. So if we seem to have been cut off, we give the holder
    /// time, and read again. That happens only once, or a bad network would prevent all elections.
    ///
    /// The caller must follow the term meanwhile, and only claim it if it has remained vacant.
    pub(crate) async fn prepare_claim(&self) -> bool {
        let began = Instant::now();
        if !self.read_majority().await {
            return false;
        }
        let return_time = self.config.return_time();
        let was_cut_off =
            began.elapsed() > self.config.probe || self.store.majority_up_for() < return_time;
        if was_cut_off
            && self.may_holder_run().await
            && holds!("returning-candidate-waits-for-the-holder")
        {
            sleep(return_time).await;
            return self.read_majority().await;
        }
        true
    }

    async fn read_majority(&self) -> bool {
        let read = self.store.refreshed(self.config.quorum()).await;
        read.inspect_err(|error| log!(debug, %error, "failed to reach a majority for an election"))
            .is_ok()
    }

    /// Returns `true` if only the failure detector says that the term is vacant.
    async fn may_holder_run(&self) -> bool {
        let view = self.term().await;
        view.term.is_some_and(|term| {
            let is_holder = |it: &Member| it.node == term.node && it.state.is_member();
            !term.is_resigned
                && view.running.is_none_or(|it| it == term.process)
                && self.store.election_members().iter().any(is_holder)
        })
    }

    /// Writes the term after `last`, unless another node has done so. Call
    /// [`prepare_claim`](Self::prepare_claim) first.
    pub(crate) async fn claim(&self, last: Option<&Term>) -> Option<Term> {
        let Self { store, config, .. } = self;
        let view = self.term().await;
        if view.term.as_ref() != last || view.outdated.is_some() {
            return None;
        }
        let term = Term {
            number: view.term.map_or(1, |term| term.number.saturating_add(1)),
            process: store.replica_id(),
            is_resigned: false,
            node: store.node().clone(),
            port: config.port,
        };
        match self.raise_term(&term).await {
            Ok(()) => Some(term),
            Err(error) => {
                log!(warn, %error, "failed to claim the next term");
                None
            }
        }
    }

    /// Returns true if there are other members, and they have no address to forward their clients to.
    pub(crate) fn is_unreachable(&self) -> bool {
        let is_other = |it: &Member| it.state.is_member() && it.node != *self.store.node();
        self.is_address_lost.load(Ordering::Relaxed)
            && self.store.election_members().iter().any(is_other)
            && holds!("primary-needs-its-address")
    }

    /// Returns true if other nodes would refuse to forward their clients to this one.
    pub(crate) fn has_expired_certificate(&self) -> bool {
        self.authenticator
            .as_ref()
            .is_some_and(|it| it.valid_for().is_zero())
    }

    /// Returns true if our certificate has expired, or is about to.
    pub(crate) fn has_expiring_certificate(&self) -> bool {
        self.authenticator
            .as_ref()
            .is_some_and(|it| it.valid_for() < MIN_VALIDITY)
    }

    /// Sends new connections to `route`, which leads to the node of `term`. An outage goes on until
    /// that node is known to pass its fences.
    pub(crate) fn route_to(&self, route: Route, term: &Term) {
        let Term { node, number, .. } = term;
        if self.role.is_none() {
            log!(info, %node, term = number, "routing clients to a new primary");
        }
        let mut status = self.status.lock();
        (status.primary, status.fence_time) = (Some((node.clone(), *number)), None);
        drop(status);
        self.report(Some(PrimaryOutage::Electing));
        self.route.send_replace(route);
    }

    /// Stops routing connections, and reports `outage` as the reason. New ones wait longer for a
    /// primary if this `is_handover`.
    pub(crate) fn route_nowhere(&self, outage: PrimaryOutage, is_handover: bool) {
        let mut status = self.status.lock();
        (status.primary, status.fence_time) = (None, None);
        drop(status);
        self.report(Some(outage));
        let next = match is_handover {
            true => Route::Handover,
            false => Route::Unknown,
        };
        self.route.send_if_modified(|route| {
            discriminant(&std::mem::replace(route, next)) != discriminant(route)
        });
    }

    /// Records that a fence has passed after `time`, which ends any outage.
    pub(crate) fn record_fence(&self, time: Duration) {
        let mut status = self.status.lock();
        status.fence_time = Some(time);
        status.fence_times.record(time);
        // A primary that is handing over still passes fences.
        if status.primary.is_some() {
            (status.outage, status.has_served) = (None, true);
        }
    }

    /// Reports the start, the new cause or the end of an outage.
    pub(crate) fn report(&self, outage: Option<PrimaryOutage>) {
        use PrimaryOutage::{Electing, Unconfirmed};
        let mut status = self.status.lock();
        status.has_served |= outage.is_none();
        status.outage = match (status.outage.take(), outage) {
            (_, None) => None,
            (None, Some(outage)) => Some((outage, SystemTime::now())),
            // The elections that follow are not the cause.
            (earlier @ Some((Unconfirmed, _)), Some(Electing)) => earlier,
            (Some((_, since)), Some(outage)) => Some((outage, since)),
        };
    }
}
