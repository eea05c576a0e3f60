//! Through the tower session store: a session lasts while requests extend it, and then expires.

use std::cell::RefCell;
use std::time::Duration;

use dd_store::Store;
use dd_tower::Sessions;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::{SessionStore, session_store};

use super::Workload;
use super::web_sessions::PerProcess;
use crate::checks::Excuse;
use crate::client::{Client, Step};
use crate::health::DELIVERY_TIME;

/// Time without a request after which a session expires.
const TTL: Duration = Duration::from_secs(8);
/// Time for which requests extend a session. Later ones only read it.
const ACTIVE_TIME: Duration = Duration::from_secs(20);
const LOGIN_INTERVAL: Duration = Duration::from_secs(5);
/// Number of latest logins from which a request picks. The oldest of them have expired.
const RECENT_LOGINS: usize = 8;
/// Nodes only correct a clock that is off by more than a second.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

const FAILED: &str = "a request failed";
const UNDECIDED: &str = "a load failed next to a majority";
const ENDED: &str = "a session ended although it was extended";
const OUTLIVED: &str = "an idle session did not expire";

struct Login {
    id: Id,
    created_at: Duration,
    /// The node and the time of each request that set the expiry, starting with the login.
    extensions: Vec<(usize, Duration)>,
}

impl Login {
    /// Returns an excuse if a wrong clock may have set the expiry, or judged it since `start`.
    fn wrong_clock(&self, client: &Client, start: Duration) -> Option<Excuse> {
        let world = client.world();
        self.extensions
            .iter()
            .find_map(|(node, at)| world.wrong_clock(*node, &(*at..=*at)))
            .or_else(|| world.wrong_clock(client.node, &(start..=world.now())))
    }

    /// Checks the outcome of a load that began at `start`.
    fn check(&self, client: &Client, start: Duration, is_found: bool) {
        let world = client.world();
        let example = (start, &self.extensions);
        if self
            .extensions
            .iter()
            .all(|(_, at)| *at + TTL + CLOCK_TOLERANCE < start)
        {
            client.expect_unless(
                self.wrong_clock(client, start),
                !is_found,
                OUTLIVED,
                example,
            );
        }
        // One extension that must have arrived is enough, and `None` sorts first.
        let separation = self
            .extensions
            .iter()
            .filter(|(_, at)| {
                *at + DELIVERY_TIME <= start && world.now() + CLOCK_TOLERANCE < *at + TTL
            })
            .map(|(node, at)| {
                (world.separation(*node, client.node, *at))
                    .or_else(|| world.missed_extension(*node, *at))
            })
            .min();
        if let Some(separation) = separation {
            let excuse = separation.or_else(|| self.wrong_clock(client, start));
            client.expect_unless(excuse, is_found, ENDED, example);
        }
    }
}

#[derive(Default)]
pub(super) struct SlidingSessions {
    logins: RefCell<Vec<Login>>,
    stores: PerProcess<Sessions>,
}

/// Awaits `request`, which must succeed with or without a majority.
async fn served<T>(
    client: &Client,
    request: impl Future<Output = session_store::Result<T>>,
) -> Option<T> {
    let start = client.world().now();
    let outcome = request.await;
    let excuse = client.world().disturbance(client.node, start);
    client.expect_unless(excuse, outcome.is_ok(), FAILED, outcome.as_ref().err());
    outcome.ok()
}

impl SlidingSessions {
    fn sessions(&self, client: &Client, store: &Store) -> Sessions {
        self.stores.of(client, store, || Sessions::new(store))
    }

    /// Logs in a user who has no cookie.
    async fn log_in(&self, client: &Client, store: &Store) {
        let sessions = self.sessions(client, store);
        let created_at = client.world().now();
        let mut record = Record {
            id: Id(0),
            data: [("user".to_owned(), "ann".into())].into(),
            expiry_date: (store.now() + TTL).into(),
        };
        if served(client, sessions.create(&mut record)).await.is_some() {
            self.logins.borrow_mut().push(Login {
                id: record.id,
                created_at,
                extensions: vec![(client.node, created_at)],
            });
        }
    }

    /// Loads a session, and saves it unchanged with a later expiry if its user is still active.
    async fn visit(&self, client: &Client, store: &Store, index: usize) {
        let (world, sessions) = (client.world(), self.sessions(client, store));
        let Login { id, created_at, .. } = self.logins.borrow()[index];
        let start = world.now();
        let outcome = sessions.load(&id).await;
        // Only a majority can tell that a session is unknown. After a wait has failed, a node fails
        // such loads at once until it has reached a majority again.
        let excuse = world.lack_of_voters(client.node, start.saturating_sub(DELIVERY_TIME));
        client.expect_unless(excuse, outcome.is_ok(), UNDECIDED, outcome.as_ref().err());
        let loaded = outcome.ok().flatten();
        self.logins.borrow()[index].check(client, start, loaded.is_some());
        let now = world.now();
        if let Some(mut record) = loaded.filter(|_| now < created_at + ACTIVE_TIME) {
            record.expiry_date = (store.now() + TTL).into();
            if served(client, sessions.save(&record)).await.is_some() {
                self.logins.borrow_mut()[index]
                    .extensions
                    .push((client.node, now));
            }
        }
    }
}

impl Workload for SlidingSessions {
    type Session = ();

    const CHECKS: &[&str] = &[FAILED, UNDECIDED, ENDED, OUTLIVED];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let count = self.logins.borrow().len();
        let latest = self.logins.borrow().last().map(|login| login.created_at);
        if latest.is_none_or(|at| at + LOGIN_INTERVAL <= client.world().now()) {
            return client
                .with_store(async |store| self.log_in(client, store).await)
                .await;
        }
        let index = count - 1 - client.rng.below(count.min(RECENT_LOGINS));
        client
            .with_store(async |store| self.visit(client, store, index).await)
            .await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let count = self.logins.borrow().len();
        for index in 0..count {
            client
                .with_store(async |store| self.visit(client, store, index).await)
                .await?;
        }
        Ok(())
    }
}
