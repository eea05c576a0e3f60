//! A tower layer that limits each client's requests across all nodes.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crdt_core::holds;
use dd_store::{Budgets, OpenBudgets, SpendError, Store, StoreError};
use http::header::RETRY_AFTER;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use siphasher::sip128::SipHasher13;
use tower_layer::Layer;
use tower_service::Service;

/// Maximum length of a client's key in bytes. A longer one is hashed, because the store would
/// reject it, and the client could then evade a limit that fails open.
const MAX_CLIENT_KEY: usize = 128;

/// What a [`RateLimitLayer`] does with a request that it cannot count. That happens if the node has
/// used up its lease and reaches no majority, or if the store is full or has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutMajority {
    /// Fail open: serve the request.
    Allow,
    /// Fail closed: respond with `503 Service Unavailable`.
    Refuse,
}

/// Responds with `429 Too Many Requests` and `Retry-After` once a client has used up its limit.
#[derive(Clone)]
pub struct RateLimitLayer {
    store: Store,
    budgets: OpenBudgets,
    without_majority: WithoutMajority,
    key: Arc<dyn Fn(&Parts) -> String + Send + Sync>,
}

impl RateLimitLayer {
    /// Creates a layer that spends one unit of `limit` per request. `key` names the client of a
    /// request, for example by its address or account.
    ///
    /// Declare `limit` with [`Budgets::every`]. It is always [forgiving](Budgets::forgiving).
    ///
    /// # Errors
    ///
    /// Fails like [`Store::budgets`].
    pub fn new(
        store: &Store,
        limit: Budgets,
        without_majority: WithoutMajority,
        key: impl Fn(&Parts) -> String + Send + Sync + 'static,
    ) -> Result<Self, StoreError> {
        let limit = match holds!("rate-limit-layer-is-forgiving") {
            true => limit.forgiving(),
            false => limit,
        };
        Ok(Self {
            store: store.clone(),
            budgets: store.budgets(&limit)?,
            without_majority,
            key: Arc::new(key),
        })
    }

    /// Counts a request of the client `key`. Returns the response if it is refused.
    async fn refusal<B: Default>(&self, mut key: String) -> Option<Response<B>> {
        if key.len() > MAX_CLIENT_KEY {
            key = format!("{:032x}", SipHasher13::new().hash(key.as_bytes()).as_u128());
        }
        let (status, until) = match self.budgets.spend(&key, 1).await {
            Ok(()) => return None,
            Err(SpendError::Spent { until }) => (StatusCode::TOO_MANY_REQUESTS, until),
            Err(_) if self.without_majority == WithoutMajority::Allow => return None,
            Err(_) => (StatusCode::SERVICE_UNAVAILABLE, None),
        };
        let left = until.and_then(|until| until.duration_since(self.store.now()).ok());
        // Round up, or the client would retry before the window has ended.
        let seconds = left.unwrap_or(Duration::ZERO).as_millis().div_ceil(1000);
        let seconds = u64::try_from(seconds).unwrap_or(u64::MAX).max(1);
        let mut response = Response::new(B::default());
        *response.status_mut() = status;
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
        Some(response)
    }
}

impl fmt::Debug for RateLimitLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimitLayer")
            .field("without_majority", &self.without_majority)
            .finish_non_exhaustive()
    }
}

impl<S> Layer<S> for RateLimitLayer {
    type Service = RateLimit<S>;

    fn layer(&self, inner: S) -> RateLimit<S> {
        let limit = self.clone();
        RateLimit { inner, limit }
    }
}

/// The service that a [`RateLimitLayer`] creates.
#[derive(Clone, Debug)]
pub struct RateLimit<S> {
    inner: S,
    limit: RateLimitLayer,
}

impl<S, In, Out> Service<Request<In>> for RateLimit<S>
where
    S: Service<Request<In>, Response = Response<Out>> + Clone + Send + 'static,
    S::Future: Send,
    In: Send + 'static,
    Out: Default + Send,
{
    type Response = Response<Out>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Out>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // The future gets the instance that is ready, and a clone stays behind.
        let clone = self.clone();
        let Self { mut inner, limit } = std::mem::replace(self, clone);
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            match limit.refusal((limit.key)(&parts)).await {
                Some(response) => Ok(response),
                None => inner.call(Request::from_parts(parts, body)).await,
            }
        })
    }
}
