//! The requests that a pod serves.

use std::convert::Infallible;
use std::future::ready;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use dd_extension::tower::{RateLimitLayer, Sessions, WithoutMajority};
use dd_extension::types::{Binary, LwwRegister};
use dd_extension::{Budgets, Keys, Store};
use dd_testkit::Rng;
use http::request::Parts;
use http::{Request, Response};
use serde::{Deserialize, Serialize};
use tower::{Layer, ServiceExt, service_fn};
use tower_sessions::SessionStore;
use tower_sessions::session::{Id, Record};

/// The time of the write, and some padding.
pub(super) const VALUES: Keys<LwwRegister<(Binary<SystemTime>, String)>> =
    Keys::with_prefix("value/");
/// Number of keys, sessions or clients.
pub(super) const USERS: usize = 300;
/// Number of clients in [`Load::HotLimit`].
const BUSY_CLIENTS: usize = 5;
const VALUE_SIZE: usize = 100;
const TTL: Duration = Duration::from_secs(30 * 60);
const DELETE_PERCENT: usize = 5;
const CHANGE_PERCENT: usize = 10;
/// No client reaches this limit.
const LIMIT: Budgets = Budgets::every(Duration::from_secs(60), 100_000, "calls/");

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(super) enum Load {
    /// Overwrite one of 300 keys and renew its TTL. 5 % are deletes
    Writes,
    /// Load one of 300 tower sessions and renew it. 10 % also change it, and 5 % log in and out
    Sessions,
    /// Pass the tower rate limiter as one of 300 clients
    Limit,
    /// The same with five clients
    HotLimit,
}

#[derive(Clone)]
pub(super) struct Service {
    store: Store,
    sessions: Sessions,
    limit: RateLimitLayer,
}

impl Service {
    pub(super) fn new(store: &Store) -> Result<Self> {
        let client = |request: &Parts| request.uri.path().to_owned();
        Ok(Self {
            store: store.clone(),
            sessions: Sessions::new(store).strict(),
            limit: RateLimitLayer::new(store, LIMIT, WithoutMajority::Refuse, client)?,
        })
    }

    /// Creates a session.
    pub(super) async fn log_in(&self) -> Result<Id> {
        let mut session = Record {
            id: Id(0),
            data: [("user".to_owned(), "x".repeat(VALUE_SIZE).into())].into(),
            expiry_date: (SystemTime::now() + TTL).into(),
        };
        self.sessions.create(&mut session).await?;
        Ok(session.id)
    }

    /// Returns the sessions of all pods.
    pub(super) fn session_ids(&self) -> Result<Vec<Id>> {
        const PREFIX: &str = "session/";
        let keys = self.store.keys(PREFIX, None, usize::MAX)?;
        keys.iter()
            .map(|key| Ok(key[PREFIX.len()..].parse()?))
            .collect()
    }

    /// Serves one request of a random user, who has one of `sessions`.
    pub(super) async fn serve(&self, load: Load, sessions: &[Id], mut rng: Rng) -> Result<()> {
        match load {
            Load::Writes => self.write(&mut rng),
            Load::Sessions => self.use_session(sessions, &mut rng).await,
            Load::Limit => self.pass_limit(rng.below(USERS)).await,
            Load::HotLimit => self.pass_limit(USERS + rng.below(BUSY_CLIENTS)).await,
        }
    }

    fn write(&self, rng: &mut Rng) -> Result<()> {
        let key = VALUES.key(format!("{:022}", rng.below(USERS)));
        if rng.chance(DELETE_PERCENT) {
            return Ok(self.store.delete(&key).map(drop)?);
        }
        let now = SystemTime::now();
        Ok(self.store.update_together(|keys| {
            keys.edit(&key).set(&(Binary(now), "x".repeat(VALUE_SIZE)));
            keys.expire_at(&key, Some(now + TTL));
        })?)
    }

    async fn use_session(&self, sessions: &[Id], rng: &mut Rng) -> Result<()> {
        if rng.chance(DELETE_PERCENT) {
            return Ok(self.sessions.delete(&self.log_in().await?).await?);
        }
        let id = rng.pick(sessions).context("there is no session")?;
        let mut session = self
            .sessions
            .load(id)
            .await?
            .context("a session is missing")?;
        session.expiry_date = (SystemTime::now() + TTL).into();
        if rng.chance(CHANGE_PERCENT) {
            session
                .data
                .insert("cart".to_owned(), rng.next_u64().into());
        }
        Ok(self.sessions.save(&session).await?)
    }

    async fn pass_limit(&self, client: usize) -> Result<()> {
        let handler = service_fn(|_| ready(Ok::<_, Infallible>(Response::new(()))));
        let request = Request::get(format!("/{client}")).body(())?;
        let status = self.limit.layer(handler).oneshot(request).await?.status();
        ensure!(status.is_success(), "the rate limiter answered {status}");
        Ok(())
    }
}
