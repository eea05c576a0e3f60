//! The liveness and readiness probes, `/healthz` and `/readyz`. They take no replica lock.

use crdt_core::holds;
use hyper::StatusCode;

use super::query::parameter;
use super::routes::{Reply, RequestError};
use dd_store::{Readiness, Store, StoreError};

/// Returns an error if the store has been stopped.
pub(super) fn check(store: &Store) -> Result<(), StoreError> {
    match store.by_bytes().is_stopped() {
        true => Err(StoreError::Stopped),
        false => Ok(()),
    }
}

/// Returns an error while the store is loading, because any key may then be missing.
pub(super) fn check_loaded(store: &Store) -> Result<(), StoreError> {
    match store.by_bytes().is_loading() && holds!("loading-node-shows-no-keys") {
        true => Err(StoreError::NotReady),
        false => Ok(()),
    }
}

pub(super) fn healthy(store: &Store) -> Result<Reply, RequestError> {
    check(store)?;
    Ok(Reply::line(StatusCode::OK, "the store is running"))
}

/// Handles `/readyz`. A read replica that has lost its source stays ready for `max_age` seconds, or
/// indefinitely if the query has no `max_age`. With `peers`, a node is only ready while that many
/// other members are connected. With `primary`, its primary port must lead to a serving primary.
pub(super) fn ready(store: &Store, query: &str) -> Result<Reply, RequestError> {
    check(store)?;
    let max_age = number(query, "max_age", "a number of seconds")?;
    let needed = number(query, "peers", "a number of members")?;
    let needs_primary = number(query, "primary", "0 or 1")?.is_some_and(|it| it > 0);
    if let Some(needed @ 1..) = needed.filter(|_| store.is_ready()) {
        let connected = store.by_bytes().last_connected_members() as u64;
        if connected < needed {
            let why = format!(
                "this node is connected to {connected} other members, and {needed} are required: \
                 check that they run, and that {}",
                store.by_bytes().network_requirement()
            );
            return Ok(Reply::line(StatusCode::SERVICE_UNAVAILABLE, &why));
        }
    }
    if store.is_ready() && store.by_bytes().is_fed() == Some(false) {
        let since = store.by_bytes().alone_since();
        let age = since.and_then(|since| since.elapsed().ok());
        let age = age.unwrap_or_default().as_secs();
        let status = match max_age.is_some_and(|max_age| age > max_age) {
            true => StatusCode::SERVICE_UNAVAILABLE,
            false => StatusCode::OK,
        };
        let why =
            format!("this read replica is not connected to a source node: its data is {age} s old");
        return Ok(Reply::line(status, &why));
    }
    let readiness = store.readiness();
    if readiness == Readiness::Ready && needs_primary {
        let no_port = Some("this node has no --redis-primary port".to_owned());
        if let Some(why) = store
            .primary_status()
            .map_or(no_port, |it| it.unavailability())
        {
            let why = format!("this node leads to no primary: {why}");
            return Ok(Reply::line(StatusCode::SERVICE_UNAVAILABLE, &why));
        }
    }
    let status = match readiness {
        Readiness::Ready => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Ok(Reply::line(status, &readiness.to_string()))
}

/// Parses the optional parameter `name`. `meaning` describes it in the error.
fn number(
    query: &str,
    name: &'static str,
    meaning: &'static str,
) -> Result<Option<u64>, RequestError> {
    let number = parameter(query, name)?.map(|text| text.parse()).transpose();
    number.map_err(|_| RequestError::Invalid(name, meaning))
}
