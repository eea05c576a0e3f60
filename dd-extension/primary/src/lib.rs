//! Primary-backup failover with quorum acknowledgements, for a server on top of the store. This
//! crate is internal and has no stable API.
//!
//! Every node opens a port, and forwards its connections to one elected node, the *primary*. A
//! replicated register, the [`Term`], says which node that is. There is no log and no lease, and
//! safety depends on neither clocks nor the failure detector:
//!
//! * The primary holds each reply until a *fence* has passed: a majority has everything that the
//!   primary has seen, and a majority read after that still shows its term.
//! * A successor writes the next term, and passes a fence before it runs a command.
//!
//! Both write to a majority and then read from one. So either the successor sees the write, or the
//! old primary sees the new term and sends no reply. Nothing is rolled back: a write without a
//! reply may still merge later.
//!
//! | module | job |
//! | --- | --- |
//! | `election` | follows the term, and claims the next one when it is vacant |
//! | `tenure` | runs the fences while this node is the primary, and resigns |
//! | `gate` | lets one connection wait for fences |
//! | `forward` | routes a new connection, and copies its bytes to and from the primary |

/// Logs with the `tracing` macro for the given level, using this crate's log target.
macro_rules! log {
    ($level:ident, $($event:tt)+) => {
        tracing::$level!(target: "dd_extension::primary", $($event)+)
    };
}

mod election;
mod forward;
mod gate;
mod tenure;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crdt_core::holds;
use dd_gossip::{Term, TermView};
use dd_store::{Cluster, Consistency, PrimaryOutage, PrimaryStatus, Store};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use crate::election::Election;
use crate::gate::Fences;

pub use crate::gate::{Closed, Gate};

/// Interval at which a node looks at the term and the members. Subscribing to the term instead
/// would add work to every write.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The settings of a node's port.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The configured cluster size. Every quorum exceeds half of it.
    pub nodes: usize,
    /// The port on which this node accepts forwarded connections.
    pub port: u16,
    /// The probe interval of the failure detector.
    pub probe: Duration,
}

impl Config {
    /// Returns about how long the failure detector takes to declare a silent member down.
    fn detection_time(self) -> Duration {
        6 * self.probe
    }

    /// Returns the smallest number of nodes in a quorum.
    fn min_quorum(self) -> usize {
        match holds!("primary-quorum-exceeds-half-of-nodes") {
            true => self.nodes / 2 + 1,
            false => 1,
        }
    }

    /// Returns the level of all quorums. The store caps it at the number of members, so also check
    /// [`has_members`](Self::has_members).
    fn quorum(self) -> Consistency {
        Consistency::Majority {
            plus: 0,
            least: self.min_quorum(),
        }
    }

    fn has_members(self, view: &TermView) -> bool {
        view.members >= self.min_quorum()
    }
}

/// A connection to another node. Dropping it must reset it, and discard what it has not sent yet.
pub trait Upstream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Upstream for S {}

/// An attempt to connect to another node.
pub type Dialing = Pin<Box<dyn Future<Output = io::Result<Box<dyn Upstream>>> + Send>>;

/// Connects to a port of the member with the given cluster address.
pub type Dial = Box<dyn Fn(&str, u16) -> Dialing + Send + Sync>;

/// Where a node sends new connections.
#[derive(Clone)]
enum Route {
    /// No primary is known.
    Unknown,
    /// This node holds the term.
    Local(Arc<Fences>),
    /// Another node holds the term.
    Remote(Remote),
    /// This node is stopping.
    Stopped,
}

/// A primary on another node.
#[derive(Clone, PartialEq, Eq)]
struct Remote {
    term: Term,
    /// The member's cluster address.
    address: String,
}

/// One node's part in the election, and the router for the connections to its port.
///
/// Spawn [`run`](Self::run), pass each connection to [`accept`](Self::accept), and call
/// [`stop`](Self::stop) before the node stops or leaves.
pub struct Primary {
    store: Store,
    config: Config,
    dial: Dial,
    route: watch::Sender<Route>,
    /// Set by `stop`. The election and each forwarded connection hold a receiver until they end.
    is_stopping: watch::Sender<bool>,
    status: Arc<Mutex<PrimaryStatus>>,
}

impl Primary {
    /// Creates a port that knows no primary until it [runs](Self::run).
    pub fn new(store: Store, config: Config, dial: Dial) -> Self {
        Self {
            store,
            config,
            dial,
            route: watch::Sender::new(Route::Unknown),
            is_stopping: watch::Sender::new(false),
            status: Arc::default(),
        }
    }

    /// Takes part in the elections of `cluster` until [`stop`](Self::stop) is called.
    pub async fn run(&self, cluster: &Cluster) {
        self.store.report_primary(&self.status);
        let mut is_stopping = self.is_stopping.subscribe();
        let mut election = Election::new(self, cluster);
        let terms = async {
            while !*is_stopping.borrow() {
                // Poll the election first, so that we resign a term that we have just claimed.
                let term = tokio::select! {
                    biased;
                    term = election.follow_until_claimed() => term,
                    _ = is_stopping.changed() => break,
                };
                tenure::serve(self, cluster, term).await;
            }
        };
        tokio::select! {
            biased;
            () = terms => {}
            never = self.watch_link() => match never {},
        }
        self.route.send_replace(Route::Stopped);
    }

    /// Closes all connections once their replies are sent, and resigns if this node is the primary.
    pub async fn stop(&self) {
        self.is_stopping.send_replace(true);
        self.is_stopping.closed().await;
    }

    /// Returns the state of the port.
    pub fn status(&self) -> PrimaryStatus {
        self.status.lock().clone()
    }

    /// Sends new connections to `route`, which leads to the node of `term`.
    fn route_to(&self, route: Route, term: &Term) {
        log!(info, node = %term.node, term = term.number, "routing clients to a new primary");
        *self.status.lock() = PrimaryStatus {
            primary: Some((term.node.clone(), term.number)),
            ..PrimaryStatus::default()
        };
        self.route.send_replace(route);
    }

    /// Stops routing connections, and reports `outage` as the reason.
    fn route_nowhere(&self, outage: PrimaryOutage) {
        let mut status = self.status.lock();
        status.primary = None;
        status.fence_time = None;
        drop(status);
        self.report(Some(outage));
        self.route.send_if_modified(|route| {
            !matches!(std::mem::replace(route, Route::Unknown), Route::Unknown)
        });
    }

    /// Reports the start, the new cause or the end of an outage.
    fn report(&self, outage: Option<PrimaryOutage>) {
        let mut status = self.status.lock();
        let since = status.outage.take().map(|(_, since)| since);
        status.outage = outage.map(|outage| (outage, since.unwrap_or_else(SystemTime::now)));
    }
}
