//! A session store for `tower-sessions`.
//!
//! A delete only removes the writes that it has seen, so a concurrent save would bring a plain
//! value back. A session therefore has a flag that only `create` sets, always under a new ID. What
//! a concurrent save leaves behind lacks the flag, is never loaded, and expires.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use crdt_core::{EwFlag, LwwRegister, holds, record};
use dd_store::types::Json;
use dd_store::{Key, Keys, MAX_DEADLINE, Store, host};
use serde_json::Value;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{Error, Result, SessionStore};

use crate::majority::Majority;

const DEFAULT_WAIT: Duration = Duration::from_secs(1);
/// The start of the year 9999, as a Unix time. `tower-sessions` can't represent much later dates.
const MAX_EXPIRY: Duration = Duration::from_secs(253_370_764_800);

type Data = Json<BTreeMap<String, Value>>;

record! {
    struct Session: "tower_session", SessionView, SessionEdit {
        created: EwFlag,
        data: LwwRegister<Data>,
    }
}

const SESSIONS: Keys<Session> = Keys::with_prefix("session/");

/// A [`SessionStore`] that keeps sessions on all nodes, under the key prefix `session/`.
///
/// A change is seen by the next request on any connected node, and a concurrent request never
/// undoes a logout with `Session::flush`. A node without a majority keeps serving the sessions that
/// it has. The page "Sessions and rate limits" of the manual has the exact guarantees.
///
/// Create one per process, and clone it. It must be used within a tokio runtime.
#[derive(Clone, Debug)]
pub struct Sessions {
    store: Store,
    majority: Arc<Majority>,
    wait: Duration,
    is_strict: bool,
}

impl Sessions {
    /// Creates a session store in `store`.
    pub fn new(store: &Store) -> Self {
        Self {
            store: store.clone(),
            majority: Majority::new(store.clone()),
            wait: DEFAULT_WAIT,
            is_strict: false,
        }
    }

    /// Sets how long each wait for other nodes may take. Defaults to 1 s, and is capped at 30 s.
    /// Use the same value on all nodes, and several times their round-trip time.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait.min(MAX_DEADLINE);
        self
    }

    /// Makes a call fail if no majority confirms its change, or that a session is unknown. A logout
    /// that succeeds is then always confirmed. A change that fails still replicates later.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Returns the local copy of the session at `key`.
    fn get(&self, key: &Key<Session>) -> Result<Option<Data>> {
        let data = self.store.read(key, |session| {
            match session.created().is_on() || !holds!("session-needs-its-creation") {
                true => session.data().get(),
                false => Ok(None),
            }
        });
        data.map_err(backend)?
            .map_err(|error| Error::Decode(error.to_string()))
    }

    /// Like [`get`](Self::get), but asks a majority before it concludes that there is no session.
    async fn find(&self, key: &Key<Session>) -> Result<Option<Data>> {
        if let Some(data) = self.get(key)? {
            return Ok(Some(data));
        }
        let is_read = self.majority.read(Duration::ZERO, self.wait).await;
        let data = self.get(key)?;
        self.check(is_read || data.is_some())?;
        Ok(data)
    }

    async fn confirm(&self) -> Result<()> {
        self.check(self.majority.confirm(self.wait).await)
    }

    fn check(&self, has_majority: bool) -> Result<()> {
        match has_majority || !self.is_strict {
            true => Ok(()),
            false => Err(backend(
                "no majority of the nodes answered: retry on another node, or later",
            )),
        }
    }
}

#[async_trait]
impl SessionStore for Sessions {
    async fn create(&self, record: &mut Record) -> Result<()> {
        // The given ID may be that of a session that this request has just deleted.
        let random = || host::random().map(i128::from).map_err(backend);
        record.id = Id(random()? << 64 | random()?);
        let (key, data) = (SESSIONS.key(record.id), data_of(record));
        let created = self.store.update_together(|tx| {
            tx.edit(&key).created().enable();
            tx.edit(&key).data().set(&data);
            tx.expire_at(&key, Some(expiry_of(record)));
        });
        created.map_err(backend)?;
        self.confirm().await
    }

    async fn save(&self, record: &Record) -> Result<()> {
        let (key, data) = (SESSIONS.key(record.id), data_of(record));
        let Some(stored) = self.find(&key).await? else {
            return Ok(());
        };
        // A save that only extends the session need not wait.
        let is_changed = stored != data;
        if !is_changed && !holds!("unchanged-session-is-extended") {
            return Ok(());
        }
        let saved = self.store.update_together(|tx| {
            if is_changed {
                tx.edit(&key).data().set(&data);
            }
            tx.expire_at(&key, Some(expiry_of(record)));
        });
        saved.map_err(backend)?;
        match is_changed {
            true => self.confirm().await,
            false => Ok(()),
        }
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        let key = SESSIONS.key(id);
        // A logout waits this long for us. If we were paused or slow for longer, we may have missed
        // one. Without a majority, we serve our copy regardless.
        if holds!("session-copy-is-recent") {
            self.majority.read(self.wait, self.wait).await;
        }
        let Some(Json(data)) = self.find(&key).await? else {
            return Ok(None);
        };
        let deadline = self.store.deadline(&key).map_err(backend)?;
        Ok(deadline.map(|deadline| Record {
            id: *id,
            data: data.into_iter().collect(),
            expiry_date: deadline.min(UNIX_EPOCH + MAX_EXPIRY).into(),
        }))
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        let key = SESSIONS.key(id);
        // The delete must see the session's creation to remove it.
        if self.find(&key).await?.is_some() {
            self.store.delete(&key).map_err(backend)?;
        }
        // Wait in any case, because this may be the retry of a delete that was not confirmed.
        self.confirm().await
    }
}

fn data_of(record: &Record) -> Data {
    Json(record.data.clone().into_iter().collect())
}

fn expiry_of(record: &Record) -> SystemTime {
    record.expiry_date.into()
}

fn backend(error: impl Display) -> Error {
    Error::Backend(error.to_string())
}
