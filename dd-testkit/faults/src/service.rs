//! Uses the primary port, a role and a registry on every member during a single fault, and demands
//! service from the healthy ones.
//!
//! The workloads excuse any outage near a fault, and faults are usually close together. Here, the
//! only excuse is the failover time that the manual gives for the one fault.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use dd_primary::{FencingToken, Role};
use dd_store::types::LwwRegister;
use dd_store::{Keys, OwnedKeys, Store};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::checks::{Check, Excuse};
use crate::process::Process;
use crate::resp::{Connection, Value};
use crate::world::World;

const ROLE: Role = Role::new("lasting").allow_token_reset();
const REGISTRY: OwnedKeys<LwwRegister<bool>> = Keys::owned("lasting-service/");
const WRITTEN: OwnedKeys<LwwRegister<bool>> = Keys::owned("lasting-writes/");
/// Delay between two calls to the port, and between two confirmations of the leader.
const CALL_INTERVAL: Duration = Duration::from_millis(400);
/// Delay between two local writes of a member with [`Writes::Steady`].
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// Time in which the port must reply, and in which a leader must have been confirmed again.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// Number of times that a call may wait for missing events to be requested from a third node.
const DETOUR_STEPS: u32 = 4;

const SCOPE: &str = "lasting fault";
const NOT_SERVED: &str = "the primary port of a healthy node did not answer";
const PRIMARY_DEPOSED: &str = "a healthy primary lost its term";
const NO_LEADER: &str = "the role had no leader";
const LEADER_DEPOSED: &str = "a healthy leader lost its role";
const UNLISTED: &str = "the registry lacked a healthy node";
const STILL_LISTED: &str = "the registry kept a failed node";
const CHECKS: &[&str] = &[
    NOT_SERVED,
    PRIMARY_DEPOSED,
    NO_LEADER,
    LEADER_DEPOSED,
    UNLISTED,
    STILL_LISTED,
];
const FAILING_OVER: Excuse = "the documented failover time has not passed";
const CHANGING_GATEWAY: Excuse = "the documented time to replace a gateway has not passed";

/// What the manual promises during one fault.
pub(crate) struct Demand {
    pub(crate) since: Duration,
    /// The primary and its term at that time.
    pub(crate) primary: (usize, u64),
    /// The node that is down or cut off, and when it must have left the registry.
    pub(crate) failed: Option<(usize, Duration)>,
    /// The node whose link to the primary is broken, and when it must serve again.
    pub(crate) unlinked: Option<(usize, Duration)>,
    /// Replaces [`PATIENCE`].
    pub(crate) patience: Duration,
    /// When majority calls may wait for another gateway. That must depose nobody.
    pub(crate) gateway_change: Range<Duration>,
    /// When the port may be out of service. Without such a period, the primary must stay.
    pub(crate) port_outage: Option<Range<Duration>>,
    /// The same for the role.
    pub(crate) role_outage: Option<Range<Duration>>,
}

/// The local writes of each member during the fault.
///
/// Between regions, a broken link only delays a call once it has missed a write. The time for a change
/// of gateway counts from the fault, so each member must write then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    Once,
    Steady,
}

/// A write to the primary port.
#[derive(Debug)]
struct Call {
    node: usize,
    sent_at: Duration,
    took: Duration,
    reply: Option<Value>,
}

#[derive(Debug)]
struct Confirmation {
    node: usize,
    token: FencingToken,
    at: Duration,
}

/// A change to the entry of `owner`, as the subscriber on `node` saw it.
#[derive(Debug)]
struct Listing {
    node: usize,
    owner: usize,
    is_listed: bool,
    at: Duration,
}

/// The users of the three services, and what they have seen.
pub(crate) struct Service {
    world: Rc<World>,
    calls: RefCell<Vec<Call>>,
    confirmations: RefCell<Vec<Confirmation>>,
    listings: RefCell<Vec<Listing>>,
}

/// Returns the time for a call whose events take a detour, on which each step waits for a request.
/// With the timing of a LAN, that is [`PATIENCE`].
pub(crate) fn detour_time(world: &World) -> Duration {
    PATIENCE.max(world.config.timing.hold * DETOUR_STEPS)
}

impl Demand {
    /// Returns why a service that may have the `outage` need not work `at` that time.
    fn excuse(&self, outage: Option<&Range<Duration>>, at: Duration) -> Option<Excuse> {
        let is_failing_over = outage.is_some_and(|outage| outage.contains(&at));
        let is_changing = self.gateway_change.contains(&at);
        (is_failing_over.then_some(FAILING_OVER)).or(is_changing.then_some(CHANGING_GATEWAY))
    }
}

impl Service {
    /// Uses the services for `duration`, in the current process of each member.
    pub(crate) fn start(world: &Rc<World>, duration: Duration) -> Rc<Self> {
        world.declare(SCOPE, CHECKS);
        world.open_primary_ports();
        let service = Rc::new(Self {
            world: Rc::clone(world),
            calls: RefCell::default(),
            confirmations: RefCell::default(),
            listings: RefCell::default(),
        });
        for node in 0..world.size {
            let process = world.process(node).expect("all members are running");
            let service = Rc::clone(&service);
            spawn_local(async move {
                let store = process.store().expect("all members have started");
                let users = async {
                    tokio::join!(
                        biased;
                        service.call_port(node, &process),
                        service.lead(node, store),
                        service.follow_registry(node, store),
                    )
                };
                // The block drops the users inside the process.
                process
                    .run(async { timeout(duration, users).await.ok() })
                    .await
            });
        }
        service
    }

    /// Makes each member that runs write locally, for up to `duration`.
    pub(crate) fn write_on_all(&self, writes: Writes, duration: Duration) {
        for node in 0..self.world.size {
            let Some(process) = self.world.process(node) else {
                continue;
            };
            spawn_local(async move {
                let writer = async {
                    let store = process.store()?;
                    // Both calls fail once the store has stopped.
                    let key = store.own(&WRITTEN, node).ok()?;
                    while store.update(&key, |it| it.set(&true)).is_ok() && writes == Writes::Steady
                    {
                        sleep(WRITE_INTERVAL).await;
                    }
                    Some(())
                };
                process
                    .run(async { timeout(duration, writer).await.ok() })
                    .await
            });
        }
    }

    /// Returns the node whose leadership was confirmed last.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.confirmations.borrow().last().map(|it| it.node)
    }

    async fn call_port(&self, node: usize, process: &Process) {
        let mut session = None;
        loop {
            let sent_at = self.world.now();
            let call = async {
                let connect = || process.connect_to_primary_port().map(Connection::new);
                let mut connection = session.take().or_else(connect)?;
                let mut replies = connection.pipeline("INCR lasting").await.ok()?;
                session = Some(connection);
                replies.pop()
            };
            let reply = timeout(detour_time(&self.world), call).await.ok().flatten();
            self.calls.borrow_mut().push(Call {
                node,
                sent_at,
                took: self.world.now() - sent_at,
                reply,
            });
            sleep(CALL_INTERVAL).await;
        }
    }

    /// Campaigns and leads until the store stops.
    async fn lead(&self, node: usize, store: &Store) {
        let role = ROLE.nodes(self.world.size);
        while let Ok(guard) = role.campaign(store).await {
            while guard.confirm().await.is_ok() {
                self.confirmations.borrow_mut().push(Confirmation {
                    node,
                    token: guard.token(),
                    at: self.world.now(),
                });
                sleep(CALL_INTERVAL).await;
            }
        }
    }

    async fn follow_registry(&self, node: usize, store: &Store) {
        let key = store.own(&REGISTRY, node).expect("the store runs");
        store
            .update(&key, |it| it.set(&true))
            .expect("the store has room");
        let mut changes = store.subscribe_all(REGISTRY.all()).expect("the store runs");
        while let Some((key, change)) = changes.next().await {
            let (_, name) = REGISTRY.owner_of(&key).expect("the key is owned");
            self.listings.borrow_mut().push(Listing {
                node,
                owner: name.parse().expect("an entry has its node's number"),
                is_listed: !change.is_gone(),
                at: self.world.now(),
            });
        }
    }

    /// Checks what the users have seen since the fault began.
    pub(crate) fn check(&self, demand: &Demand) {
        self.check_port(demand);
        self.check_role(demand);
        self.check_registry(demand);
    }

    fn check_port(&self, demand: &Demand) {
        for call in self.calls.borrow().iter() {
            if call.sent_at >= demand.since
                && demand.failed.is_none_or(|(node, _)| node != call.node)
            {
                let is_unlinked = demand
                    .unlinked
                    .is_some_and(|(node, until)| node == call.node && call.sent_at < until);
                let excuse = demand
                    .excuse(demand.port_outage.as_ref(), call.sent_at)
                    .or(is_unlinked.then_some(FAILING_OVER));
                let is_served =
                    matches!(call.reply, Some(Value::Integer(_))) && call.took <= demand.patience;
                self.expect(excuse, is_served, NOT_SERVED, call);
            }
        }
        if demand.port_outage.is_none() {
            let primary = self.world.primary();
            self.expect(
                None,
                primary == Some(demand.primary),
                PRIMARY_DEPOSED,
                primary,
            );
        }
    }

    fn check_role(&self, demand: &Demand) {
        let all = self.confirmations.borrow();
        let mut from = demand.since;
        while from + demand.patience <= self.world.now() {
            let next = all.iter().find(|it| it.at >= from);
            let has_leader = next.is_some_and(|it| it.at <= from + demand.patience);
            let excuse = demand
                .excuse(demand.role_outage.as_ref(), from + PATIENCE)
                .or(demand.excuse(None, from));
            self.expect(excuse, has_leader, NO_LEADER, (from, next));
            from += PATIENCE;
        }
        if demand.role_outage.is_none() {
            let before = all.iter().rfind(|it| it.at <= demand.since);
            let has_stayed = before.map(|it| it.token) == all.last().map(|it| it.token);
            self.expect(None, has_stayed, LEADER_DEPOSED, (before, all.last()));
        }
    }

    fn check_registry(&self, demand: &Demand) {
        let listings = self.listings.borrow();
        let failed = demand.failed.map(|(node, _)| node);
        for node in (0..self.world.size).filter(|node| Some(*node) != failed) {
            for owner in 0..self.world.size {
                let (is_listed, since, failure) = match demand.failed {
                    Some((failed, gone_at)) if failed == owner => (false, gone_at, STILL_LISTED),
                    _ => (true, demand.since, UNLISTED),
                };
                let changes = listings
                    .iter()
                    .filter(|it| it.node == node && it.owner == owner);
                let changes = Vec::from_iter(changes);
                let first = changes.iter().rposition(|it| it.at <= since);
                let holds = first.is_some_and(|first| {
                    changes[first..].iter().all(|it| it.is_listed == is_listed)
                });
                self.expect(None, holds, failure, (node, owner, changes));
            }
        }
    }

    fn expect(
        &self,
        excuse: Option<Excuse>,
        holds: bool,
        failure: &'static str,
        example: impl std::fmt::Debug,
    ) {
        let check = Check {
            scope: SCOPE,
            failure,
        };
        self.world
            .check(check, excuse, holds, format_args!("{example:?}"));
    }
}
