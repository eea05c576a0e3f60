//! Through the tower session store: connected nodes see each login, and no save undoes a logout
//! or another request's change.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use dd_store::Store;
use dd_store::types::ReplicaId;
use dd_tower::Sessions;
use tokio::time::sleep;
use tower_sessions_core::SessionStore;
use tower_sessions_core::session::{Id, Record};

use super::Workload;
use crate::checks::Excuse;
use crate::client::{Client, Step};

/// Longer than any run, so that no session expires.
const LIFETIME: Duration = Duration::from_secs(100 * 24 * 60 * 60);
/// Number of latest logins from which a request picks. Few, so that requests collide.
const RECENT_LOGINS: usize = 4;
/// Time for which a node may serve a session without reading from a majority.
const STALENESS: Duration = Duration::from_secs(1);

const FAILED: &str = "a request failed next to a majority";
const MISSED: &str = "a connected node missed a login";
const ACCEPTED: &str = "a connected node accepted a session after its logout";
const UNDONE: &str = "a confirmed logout was undone";
const LOST: &str = "a confirmed login was lost";
const COOKIE_DELETED: &str = "a valid cookie was treated as logged out";
const REVERTED: &str = "a slow request undid a confirmed change";
const WAITED_AGAIN: &str = "a change waited for a member that had missed a login";

/// A session whose creation a majority has confirmed.
#[derive(Clone, Debug)]
struct Login {
    id: Id,
    during: RangeInclusive<Duration>,
    may_have_ended: bool,
    /// The node and the time of a confirmed logout.
    logout: Option<(usize, RangeInclusive<Duration>)>,
    /// The number that each node has last saved in its own entry, if that was confirmed. It only grows.
    entries: BTreeMap<usize, u64>,
    /// Number of saves that have begun, and have not succeeded.
    open_saves: usize,
    /// Why a save may have lacked an earlier one. The later then wins as a whole.
    conflict: Option<Excuse>,
}

impl Login {
    /// Returns why the client's node may lack some of the `entries`.
    fn lack_of_entries(&self, client: &Client) -> Option<Excuse> {
        let (world, since) = (client.world(), *self.during.start());
        let separation = |node: &usize| world.separation(*node, client.node, since);
        self.conflict
            .or_else(|| self.entries.keys().find_map(separation))
    }
}

#[derive(Default)]
pub(super) struct WebSessions {
    logins: RefCell<Vec<Login>>,
    stores: PerProcess<Sessions>,
    /// When the latest finished login of each process began.
    latest_logins: RefCell<BTreeMap<ReplicaId, Duration>>,
}

/// A value for each node's current process, such as its session store.
pub(super) struct PerProcess<T>(RefCell<BTreeMap<usize, (ReplicaId, T)>>);

impl<T> Default for PerProcess<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: Clone> PerProcess<T> {
    /// Returns the value for the process of `store`, which `open` creates on first use.
    pub(super) fn of(&self, client: &Client, store: &Store, open: impl FnOnce() -> T) -> T {
        let mut values = self.0.borrow_mut();
        match values.get(&client.node) {
            Some((process, value)) if *process == store.replica_id() => value.clone(),
            _ => {
                let value = open();
                values.insert(client.node, (store.replica_id(), value.clone()));
                value
            }
        }
    }
}

/// Returns an excuse if a power loss may have erased a write that a majority only had in memory.
pub(super) fn power_loss(client: &Client, during: &RangeInclusive<Duration>) -> Option<Excuse> {
    let losses = client.world().losses.borrow();
    let mut risks = losses.iter().filter(|loss| !loss.keeps_replicated);
    let risk =
        risks.find(|of| of.during.start() <= during.end() && during.start() <= of.during.end());
    risk.map(|loss| loss.excuse)
}

/// Awaits `request`, which may only fail without a majority. Returns its result if it succeeds.
async fn served<T, E: Debug>(
    client: &Client,
    request: impl Future<Output = Result<T, E>>,
) -> Option<T> {
    // After a wait has failed, a node fails requests at once until it has reached a majority again.
    let since = client.world().now().saturating_sub(STALENESS);
    let outcome = request.await;
    let excuse = client.world().lack_of_voters(client.node, since);
    client.expect_unless(excuse, outcome.is_ok(), FAILED, outcome.as_ref().err());
    outcome.ok()
}

impl WebSessions {
    fn default_sessions(&self, client: &Client, store: &Store) -> Sessions {
        self.stores.of(client, store, || Sessions::new(store))
    }

    fn sessions(&self, client: &Client, store: &Store) -> Sessions {
        self.default_sessions(client, store).strict()
    }

    /// Checks the duration of a change that began at `start` and has just finished.
    fn check_wait(&self, client: &Client, store: &Store, start: Duration) {
        let (world, node) = (client.world(), client.node);
        let previous = self
            .latest_logins
            .borrow()
            .get(&store.replica_id())
            .copied();
        let may_delay = |other| {
            // A member that we still hear can report that it has caught up through a third node.
            let is_mute =
                |from, to, at| (world.network).stayed_mute(world.name(from), world.name(to), at);
            let has_missed_one = previous.is_some_and(|at| {
                let is_heard = is_mute(node, other, at) && !is_mute(other, node, at);
                world.stayed_apart(node, other, at) && !is_heard
            });
            let is_unused_spare =
                other >= world.size && world.stayed_apart(node, other, Duration::ZERO);
            world
                .separation(node, other, start)
                .filter(|_| !has_missed_one && !is_unused_spare)
        };
        let excuse = world
            .lack_of_voters(node, start)
            .or_else(|| (0..world.machines.len()).find_map(may_delay));
        client.expect_unless(excuse, world.now() < start + STALENESS, WAITED_AGAIN, start);
    }

    /// Loads a session without `strict`, which may fail but must not deny a live session.
    async fn present_cookie(&self, client: &Client, store: &Store, index: usize) {
        let sessions = self.default_sessions(client, store);
        let id = self.logins.borrow()[index].id;
        let is_denied = matches!(sessions.load(&id).await, Ok(None));
        let login = &self.logins.borrow()[index];
        if !login.may_have_ended {
            let excuse = power_loss(client, &login.during);
            client.expect_unless(excuse, !is_denied, COOKIE_DELETED, login);
        }
    }

    async fn log_in(&self, client: &Client, store: &Store) {
        let start = client.world().now();
        let mut record = Record {
            id: Id(0),
            data: [("user".to_owned(), "ann".repeat(40).into())].into(),
            expiry_date: (store.now() + LIFETIME).into(),
        };
        let sessions = self.sessions(client, store);
        let is_created = served(client, sessions.create(&mut record)).await.is_some();
        self.check_wait(client, store, start);
        self.latest_logins
            .borrow_mut()
            .insert(store.replica_id(), start);
        if is_created {
            self.logins.borrow_mut().push(Login {
                id: record.id,
                during: start..=client.world().now(),
                may_have_ended: false,
                logout: None,
                entries: BTreeMap::new(),
                open_saves: 0,
                conflict: None,
            });
            client.world().count("logins", 1);
        }
    }

    async fn log_out(&self, client: &Client, store: &Store, index: usize) {
        let (start, id) = (client.world().now(), self.logins.borrow()[index].id);
        self.logins.borrow_mut()[index].may_have_ended = true;
        // A logout that succeeds is confirmed, even if the store is not strict.
        let sessions = self.default_sessions(client, store);
        if served(client, sessions.delete(&id)).await.is_some() {
            let logout = (client.node, start..=client.world().now());
            self.logins.borrow_mut()[index].logout.get_or_insert(logout);
            client.world().count("logouts", 1);
        }
    }

    /// Loads a session, checks the outcome, and saves a change after `delay`.
    async fn visit(&self, client: &Client, store: &Store, index: usize, delay: Duration) {
        let (world, sessions) = (client.world(), self.sessions(client, store));
        let (start, login) = (world.now(), self.logins.borrow()[index].clone());
        let loaded = served(client, sessions.load(&login.id)).await.flatten();
        let lacks_voters = world.lack_of_voters(client.node, start.saturating_sub(STALENESS));
        if let Some((node, during)) = &login.logout {
            let separation = world.separation(*node, client.node, *during.start());
            // A node that missed the logout finds it with its next majority read.
            let is_recent = start < *during.end() + STALENESS;
            let stale = separation.filter(|_| is_recent || lacks_voters.is_some());
            let excuse = stale.or(power_loss(client, during));
            client.expect_unless(excuse, loaded.is_none(), ACCEPTED, &login);
        } else if !self.logins.borrow()[index].may_have_ended {
            let excuse = lacks_voters.or(power_loss(client, &login.during));
            client.expect_unless(excuse, loaded.is_some(), MISSED, &login);
        }
        let Some(record) = loaded else {
            return;
        };
        if !login.entries.is_empty() {
            let saved = |node: &usize| record.data.get(&format!("n{node}"))?.as_u64();
            let has_all = (login.entries.iter()).all(|(node, it)| saved(node) >= Some(*it));
            let excuse = self.logins.borrow()[index].lack_of_entries(client);
            client.expect_unless(excuse, has_all, REVERTED, (&login, &record.data));
        }
        sleep(delay).await;
        self.save(client, store, index, record).await;
    }

    /// Changes the entry of the client's node in `record`, which may be outdated, and saves it.
    async fn save(&self, client: &Client, store: &Store, index: usize, mut record: Record) {
        let (start, node) = (client.world().now(), client.node);
        let number = start.as_millis() as u64;
        record.data.insert(format!("n{node}"), number.into());
        {
            let login = &mut self.logins.borrow_mut()[index];
            let overlap = (login.open_saves > 0).then_some("two nodes saved a session at once");
            login.conflict = login.lack_of_entries(client).or(overlap);
            login.open_saves += 1;
        }
        let sessions = self.sessions(client, store);
        let is_saved = served(client, sessions.save(&record)).await.is_some();
        self.check_wait(client, store, start);
        client.world().count("session saves", u64::from(is_saved));
        let login = &mut self.logins.borrow_mut()[index];
        if is_saved {
            login.open_saves -= 1;
            // A save of a session that has ended succeeds too, but writes nothing.
            if !login.may_have_ended {
                login.entries.insert(node, number);
            }
        }
    }
}

impl Workload for WebSessions {
    type Session = ();

    const CHECKS: &[&str] = &[
        FAILED,
        MISSED,
        ACCEPTED,
        UNDONE,
        LOST,
        COOKIE_DELETED,
        REVERTED,
        WAITED_AGAIN,
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let count = self.logins.borrow().len();
        let index = count.checked_sub(1 + client.rng.below(RECENT_LOGINS));
        let index = index.filter(|_| client.rng.chance(85));
        let logs_out = client.rng.chance(15);
        let delay = Duration::from_millis(client.rng.below(300) as u64);
        let request = async |store: &Store| match index {
            None => self.log_in(client, store).await,
            Some(index) if logs_out => self.log_out(client, store, index).await,
            Some(index) => {
                self.present_cookie(client, store, index).await;
                self.visit(client, store, index, delay).await;
            }
        };
        client.with_store(request).await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let logins = self.logins.borrow().clone();
        for login in logins {
            let load = async |store: &Store| self.sessions(client, store).load(&login.id).await;
            let found = client
                .with_store(load)
                .await?
                .map(|record| record.is_some());
            if let Some((_, during)) = &login.logout {
                let excuse = power_loss(client, during);
                client.expect_unless(excuse, matches!(found, Ok(false)), UNDONE, &login);
            } else if !login.may_have_ended {
                let excuse = power_loss(client, &login.during);
                client.expect_unless(excuse, matches!(found, Ok(true)), LOST, &login);
            }
        }
        Ok(())
    }
}
