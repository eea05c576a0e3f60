//! A tower layer that limits each client's requests across all nodes.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crdt_core::holds;
use dd_store::{Budgets, OpenBudgets, Quota, SpendError, Store, StoreError};
use http::header::RETRY_AFTER;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use parking_lot::Mutex;
use siphasher::sip128::SipHasher13;
use tokio::time::timeout;
use tower_layer::Layer;
use tower_service::Service;

use crate::local_counts::LocalCounts;

/// Maximum length of a client's key in bytes. A longer one is hashed, because the store would
/// reject it, and the client could then evade a limit that fails open.
const MAX_CLIENT_KEY: usize = 128;

const LIMIT: HeaderName = HeaderName::from_static("x-ratelimit-limit");
const REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
const RESET: HeaderName = HeaderName::from_static("x-ratelimit-reset");

/// What a [`RateLimitLayer`] does with a request that it cannot count. That happens if the node has
/// used up its lease and reaches no majority, or if the store is loading, full or stopped.
/// [`RateLimitLayer::count_locally_after`] counts such requests on the node instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutMajority {
    /// Fail open: serve the request, without any limit.
    Allow,
    /// Fail closed: respond with `503 Service Unavailable`.
    Refuse,
}

/// Responds with `429 Too Many Requests` and `Retry-After` once a client has used up its limit.
///
/// The response to each counted request has the headers `X-RateLimit-Limit`,
/// `X-RateLimit-Remaining` and `X-RateLimit-Reset`, which is in seconds from now.
#[derive(Clone)]
pub struct RateLimitLayer {
    store: Store,
    budgets: OpenBudgets,
    without_majority: WithoutMajority,
    /// The time after which this node counts a request alone.
    wait: Option<Duration>,
    counts: Arc<Mutex<LocalCounts>>,
    key: Arc<dyn Fn(&Parts) -> String + Send + Sync>,
    limit: Arc<LimitOfRequest>,
}

type LimitOfRequest = dyn Fn(&Parts) -> Option<u64> + Send + Sync;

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
            wait: None,
            counts: Arc::default(),
            key: Arc::new(key),
            limit: Arc::new(|_| None),
        })
    }

    /// Limits the time that a request waits for other nodes to `wait`. After that, or if the
    /// cluster cannot count the request for another reason, this node counts it alone. Recommended
    /// for most services, with 2 s for round trips of up to 60 ms. Nodes that compete for a
    /// client's last units need several attempts, and exceed the limit if `wait` ends first.
    ///
    /// **A client can then get its limit once per node** in each window. The metric
    /// `dd_rate_limit_fallbacks_total` counts the requests that a node decides alone. Create the
    /// layer once and clone it, because it holds the counts.
    ///
    /// A node counts up to 100 000 clients per window. A request of any further client gets `503`
    /// if it has timed out, and is otherwise left to [`WithoutMajority`].
    #[must_use]
    pub fn count_locally_after(mut self, wait: Duration) -> Self {
        self.wait = holds!("rate-limit-falls-back-to-the-node").then_some(wait);
        self
    }

    /// Takes each client's limit from its request, as for tenants with plans. Where `limit` returns
    /// `None`, the one that was passed to [`new`](Self::new) applies. The window stays the same.
    ///
    /// A client's limit may change at any time, and what it has used in the window still counts.
    /// While nodes disagree about a limit, the highest applies. Don't let a client choose it.
    #[must_use]
    pub fn limit_from(
        mut self,
        limit: impl Fn(&Parts) -> Option<u64> + Send + Sync + 'static,
    ) -> Self {
        self.limit = Arc::new(limit);
        self
    }

    /// Counts a request of the client `key`.
    async fn count(&self, mut key: String) -> Verdict {
        if key.len() > MAX_CLIENT_KEY {
            key = format!("{:032x}", SipHasher13::new().hash(key.as_bytes()).as_u128());
        }
        let spend = self.budgets.spend(&key, 1);
        let spent = match self.wait {
            None => Ok(spend.await),
            Some(wait) => match self.refuse_locally(&key).await {
                Some(verdict) => return verdict,
                None => timeout(wait, spend).await,
            },
        };
        let verdict = match spent {
            Ok(Ok(())) => return self.serve(&key).await,
            Ok(Err(SpendError::Spent { until })) => {
                let retry_after = until.and_then(|at| at.duration_since(self.store.now()).ok());
                let quota = self.with_quota(&key, |_, quota| Some(quota)).await;
                return Verdict::Refuse(quota, retry_after.unwrap_or_default());
            }
            Ok(Err(_)) if self.without_majority == WithoutMajority::Allow => Verdict::Serve(None),
            _ => Verdict::Unavailable,
        };
        match self.wait {
            Some(_) => self.count_locally(&key).await.unwrap_or(verdict),
            None => verdict,
        }
    }

    /// Refuses a client that has used up its limit by this node's count, without another wait.
    async fn refuse_locally(&self, key: &str) -> Option<Verdict> {
        self.with_quota(key, |counts, quota| {
            counts
                .get(key, quota)
                .filter(|used| **used >= quota.limit)?;
            self.budgets.record_fallback();
            Some(Verdict::Refuse(Some(quota), quota.ends_in))
        })
        .await
    }

    /// Serves a request that the cluster has counted, unless this node's count forbids it.
    async fn serve(&self, key: &str) -> Verdict {
        let verdict = self.with_quota(key, |counts, quota| {
            Some(match counts.get(key, quota) {
                Some(used) => Verdict::by_count(used, quota),
                None => Verdict::Serve(Some(quota)),
            })
        });
        verdict.await.unwrap_or(Verdict::Serve(None))
    }

    /// Counts a request on this node alone. Returns `None` if that is not possible either.
    async fn count_locally(&self, key: &str) -> Option<Verdict> {
        self.with_quota(key, |counts, quota| {
            self.budgets.record_fallback();
            Some(match quota.unspent {
                // Leave the count as it is, because other nodes may still return their leases.
                0 => Verdict::Refuse(Some(quota), quota.ends_in),
                _ => Verdict::by_count(counts.get_or_start(key, quota)?, quota),
            })
        })
        .await
    }

    /// Calls `decide` with this node's counts and the quota of `key`, unless that is a stock.
    async fn with_quota<T>(
        &self,
        key: &str,
        decide: impl FnOnce(&mut LocalCounts, Quota) -> Option<T>,
    ) -> Option<T> {
        // Without the permit, reading the quota would block the thread during a long merge.
        let _permit = self.store.by_bytes().write_permit().await;
        // Read the quota under the lock, so that a new count misses no concurrent request.
        let mut counts = self.counts.lock();
        decide(&mut counts, self.budgets.quota(key)?)
    }
}

/// How to answer a request. A quota is reported to the client.
enum Verdict {
    Serve(Option<Quota>),
    /// The client has used up its limit, and may retry after this time.
    Refuse(Option<Quota>, Duration),
    Unavailable,
}

impl Verdict {
    /// Decides by the units that a client has `used`, and adds the request if it is served.
    fn by_count(used: &mut u64, quota: Quota) -> Self {
        if *used >= quota.limit {
            return Self::Refuse(Some(quota), quota.ends_in);
        }
        *used += 1;
        let left = quota.left.min(quota.limit - *used);
        Self::Serve(Some(Quota { left, ..quota }))
    }
}

fn refusal<B: Default>(status: StatusCode, retry_after: Duration) -> Response<B> {
    let mut response = Response::new(B::default());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(RETRY_AFTER, seconds(retry_after));
    response
}

/// Adds the headers for `quota`, unless an inner layer has reported one with fewer requests left.
fn report(headers: &mut HeaderMap, quota: Quota) {
    let inner = headers.get(REMAINING);
    let inner = inner.and_then(|left| left.to_str().ok()?.parse::<u64>().ok());
    if inner.is_none_or(|left| quota.left < left) {
        headers.insert(LIMIT, quota.limit.into());
        headers.insert(REMAINING, quota.left.into());
        headers.insert(RESET, seconds(quota.ends_in));
    }
}

/// Rounds `time` up to whole seconds, or the client would retry before the window has ended.
fn seconds(time: Duration) -> HeaderValue {
    let seconds = u64::try_from(time.as_millis().div_ceil(1000));
    seconds.unwrap_or(u64::MAX).max(1).into()
}

impl fmt::Debug for RateLimitLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimitLayer")
            .field("without_majority", &self.without_majority)
            .field("wait", &self.wait)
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
        let Self {
            mut inner,
            mut limit,
        } = std::mem::replace(self, clone);
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            if let Some(own) = (limit.limit)(&parts) {
                limit.budgets = limit.budgets.with_limit(own);
            }
            let verdict = limit.count((limit.key)(&parts)).await;
            let (mut response, quota) = match verdict {
                Verdict::Serve(quota) => {
                    (inner.call(Request::from_parts(parts, body)).await?, quota)
                }
                Verdict::Refuse(quota, retry_after) => (
                    refusal(StatusCode::TOO_MANY_REQUESTS, retry_after),
                    quota.map(|quota| Quota { left: 0, ..quota }),
                ),
                Verdict::Unavailable => (
                    refusal(StatusCode::SERVICE_UNAVAILABLE, Duration::ZERO),
                    None,
                ),
            };
            if let Some(quota) = quota {
                report(response.headers_mut(), quota);
            }
            Ok(response)
        })
    }
}
