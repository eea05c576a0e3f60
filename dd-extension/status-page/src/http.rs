//! The HTTP server. Clients are untrusted, so request sizes and connection counts are bounded.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::holds;
use dd_listen::{Listeners, Secrets, is_reserved, listen};
use dd_store::Store;
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::changes::{Encoder, Feed, MAX_FEEDS};
use super::probes::check_loaded;
use super::query::parameter;
use super::routes::{self, Paths, Reply, RequestError};

/// Maximum request size in bytes, including headers. Many times larger than a browser's request.
pub const MAX_REQUEST: usize = 16 * 1024;
/// Maximum number of requests handled concurrently. Further requests wait.
pub const MAX_CONNECTIONS: usize = 32;
/// Maximum number of open connections, excluding change feeds. This leaves room for the idle
/// connections that browsers open in advance.
const MAX_OPEN_CONNECTIONS: usize = 1024;
/// Maximum number of headers per request.
const MAX_HEADERS: usize = 64;
/// Maximum lifetime of a connection, except for change feeds. Each connection serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum length of a `/changes` token, in bytes.
pub const MIN_TOKEN: usize = 16;
/// Delay before retrying a failed `accept`, which usually means that system resources are
/// exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long an `EventSource` that could not be served waits before it reconnects.
const FEED_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The content security policy. It blocks all cross-origin traffic, and forbids framing the page.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

/// A running HTTP server for the status page, the metrics or the change feed.
///
/// Dropping it stops the server.
#[derive(Debug)]
#[must_use = "keep this in a named variable, because dropping it stops the server"]
pub struct StatusPage {
    local: SocketAddr,
    task: AbortHandle,
    tokens: Option<Arc<Secrets>>,
}

impl StatusPage {
    /// Serves the status page on the TCP `address`. Port 0 picks a free port.
    ///
    /// The page shows all keys and values to anyone who reaches it, so `address` must be a loopback
    /// address. Use a tunnel or an authenticating proxy to see it from another machine.
    ///
    /// Must be called from within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if `address` is not a loopback address, or cannot be bound.
    pub async fn serve(store: Store, address: SocketAddr) -> io::Result<Self> {
        require_loopback(address)?;
        Self::serve_on(store, listen(address)?)
    }

    /// Like [`serve`](Self::serve), but uses an existing `listener`. This lets an application bind
    /// its ports, and detect conflicts, before it joins a cluster.
    ///
    /// # Errors
    ///
    /// Fails if the listener's local address is not a loopback address, or cannot be determined.
    pub fn serve_on(store: Store, listener: TcpListener) -> io::Result<Self> {
        require_loopback(listener.local_addr()?)?;
        Self::serve_reworded(store, listener.into(), |_| {})
    }

    /// Like [`serve_on`](Self::serve_on), but on any address. `reword` edits each `/status.json`
    /// response, in which the commands of the problems are Rust calls.
    #[doc(hidden)]
    pub fn serve_reworded(
        store: Store,
        listener: Listeners,
        reword: fn(&mut serde_json::Value),
    ) -> io::Result<Self> {
        let page = Self::serve_paths(store, listener, Paths::All { reword }, None)?;
        if !is_loopback(page.local.ip()) {
            log!(
                warn,
                address = %page.local,
                "the status page exposes all keys and values to anyone who can reach this address"
            );
        }
        Ok(page)
    }

    /// Serves only `/metrics`, `/healthz` and `/readyz`.
    ///
    /// These endpoints expose node names and statistics but no keys or values, so the address can
    /// be opened to Prometheus and probes on other machines. Keep the result, or the server stops:
    ///
    /// ```no_run
    /// # #![deny(unused_must_use)]
    /// # use dd_extension::{Error, Store, status_page::StatusPage};
    /// # async fn run(store: Store) -> Result<(), Error> {
    /// let _metrics = StatusPage::serve_metrics(store, "0.0.0.0:7480".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The compiler warns if you don't:
    ///
    /// ```compile_fail
    /// # #![deny(unused_must_use)]
    /// # use dd_extension::{Error, Store, status_page::StatusPage};
    /// # async fn run(store: Store) -> Result<(), Error> {
    /// StatusPage::serve_metrics(store, "0.0.0.0:7480".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if `address` cannot be bound.
    pub async fn serve_metrics(store: Store, address: SocketAddr) -> io::Result<Self> {
        Self::serve_metrics_on(store, listen(address)?)
    }

    /// Like [`serve_metrics`](Self::serve_metrics), but uses an existing `listener`.
    ///
    /// # Errors
    ///
    /// Fails if the listener's local address cannot be determined.
    pub fn serve_metrics_on(store: Store, listener: TcpListener) -> io::Result<Self> {
        Self::serve_metrics_on_all(store, listener.into())
    }

    /// Like [`serve_metrics_on`](Self::serve_metrics_on), for all addresses of `listener`.
    #[doc(hidden)]
    pub fn serve_metrics_on_all(store: Store, listener: Listeners) -> io::Result<Self> {
        Self::serve_paths(store, listener, Paths::Metrics, None)
    }

    /// Serves `/changes` to clients that present `token`, either in the query
    /// (`/changes?prefix=cart/&token=…`) or in an `Authorization: Bearer …` header. The only other
    /// endpoints are `/healthz` and `/readyz`, which need no token.
    ///
    /// A client only gets keys that start with one of `prefixes`, and status 403 if it asks for
    /// others. The empty prefix allows all keys, including the cookies of web sessions.
    ///
    /// Cross-origin requests are allowed, so that any web page with the token can show live data.
    /// The token is sent in plain text, so use a TLS proxy or a private network.
    ///
    /// # Errors
    ///
    /// Fails if `address` cannot be bound, if `token` is shorter than 16 bytes, or if there are no
    /// `prefixes`.
    pub async fn serve_changes(
        store: Store,
        address: SocketAddr,
        token: impl Into<String>,
        prefixes: impl IntoIterator<Item = impl Into<String>>,
    ) -> io::Result<Self> {
        Self::serve_changes_on(store, listen(address)?, [token], prefixes)
    }

    /// Like [`serve_changes`](Self::serve_changes), but uses an existing `listener` and accepts any
    /// of `tokens`.
    ///
    /// # Errors
    ///
    /// Fails if the listener's local address cannot be determined, if a token is shorter than 16
    /// bytes, or if there are no `prefixes`.
    pub fn serve_changes_on(
        store: Store,
        listener: TcpListener,
        tokens: impl IntoIterator<Item = impl Into<String>>,
        prefixes: impl IntoIterator<Item = impl Into<String>>,
    ) -> io::Result<Self> {
        Self::serve_changes_on_all(store, listener.into(), tokens, prefixes)
    }

    /// Like [`serve_changes_on`](Self::serve_changes_on), for all addresses of `listener`.
    #[doc(hidden)]
    pub fn serve_changes_on_all(
        store: Store,
        listener: Listeners,
        tokens: impl IntoIterator<Item = impl Into<String>>,
        prefixes: impl IntoIterator<Item = impl Into<String>>,
    ) -> io::Result<Self> {
        let tokens = Arc::new(Secrets::new(validate_tokens(tokens)?));
        let prefixes: Vec<String> = prefixes.into_iter().map(Into::into).collect();
        if prefixes.is_empty() {
            let why = "a change feed needs the key prefixes that its clients may read";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        Self::serve_paths(store, listener, Paths::Changes { prefixes }, Some(tokens))
    }

    /// Replaces the tokens accepted for `/changes`, and disconnects clients whose token is no
    /// longer accepted.
    ///
    /// To rotate a token without downtime, accept both the old and the new one for a while.
    ///
    /// # Errors
    ///
    /// Fails if a token is shorter than 16 bytes, or if this server does not use tokens.
    pub fn set_tokens(
        &self,
        tokens: impl IntoIterator<Item = impl Into<String>>,
    ) -> io::Result<()> {
        let current = self.tokens.as_ref().ok_or_else(|| {
            let why = "tokens can only be set on a server started with `serve_changes`";
            io::Error::new(io::ErrorKind::InvalidInput, why)
        })?;
        current.replace(validate_tokens(tokens)?);
        Ok(())
    }

    fn serve_paths(
        store: Store,
        listener: Listeners,
        paths: Paths,
        tokens: Option<Arc<Secrets>>,
    ) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let server = Server {
            encoder: Encoder::new(&store),
            store,
            // Tokens already protect against DNS rebinding, so the `Host` check is unnecessary.
            loopback: is_loopback(local.ip()) && tokens.is_none(),
            paths,
            tokens: tokens.clone(),
            feeds: Arc::new(Semaphore::new(MAX_FEEDS)),
            warned: AtomicBool::new(false),
        };
        let task = tokio::spawn(accept(listener, Arc::new(server))).abort_handle();
        Ok(Self {
            local,
            task,
            tokens,
        })
    }

    /// Returns the address that the server listens on, including the actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

impl Drop for StatusPage {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Server {
    store: Store,
    loopback: bool,
    paths: Paths,
    /// If set, `/changes` requests must present one of these tokens.
    tokens: Option<Arc<Secrets>>,
    feeds: Arc<Semaphore>,
    encoder: Encoder,
    /// Whether the file descriptor shortage has been logged.
    warned: AtomicBool,
}

/// The permits that a connection holds. They are released if it becomes a change feed.
struct Permits {
    /// Counts towards the limit on open connections.
    open: Option<OwnedSemaphorePermit>,
    /// Counts towards the limit on concurrent requests.
    requests: Option<OwnedSemaphorePermit>,
    became_feed: Option<oneshot::Sender<()>>,
}

async fn accept(listener: Listeners, server: Arc<Server>) {
    let requests = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let open = Arc::new(Semaphore::new(MAX_OPEN_CONNECTIONS));
    // Dropping this set aborts its tasks, so connections close together with the listener.
    let mut connections = tokio::task::JoinSet::new();
    while let Ok(permit) = Arc::clone(&open).acquire_owned().await {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, _)) => {
                let server = Arc::clone(&server);
                // A connection that uses one of the process's reserved file descriptors counts
                // towards the request limit right away, so that idle connections can't use up the
                // reserve.
                let taken = match is_reserved(&stream) {
                    true => Arc::clone(&requests).acquire_owned().await.ok(),
                    false => None,
                };
                let requests = Arc::clone(&requests);
                connections.spawn(async move {
                    let (became_feed, is_feed) = oneshot::channel();
                    let permits = Permits {
                        open: Some(permit),
                        requests: taken,
                        became_feed: Some(became_feed),
                    };
                    let serve = serve(stream, server, permits, requests);
                    tokio::pin!(serve);
                    // Drop the connection at the timeout, unless it has become a change feed.
                    let is_finished = timeout(CONNECTION_TIMEOUT, &mut serve).await.is_ok();
                    if !is_finished && is_feed.await.is_ok() {
                        serve.await;
                    }
                });
            }
            Err(error) => {
                log!(debug, %error, "failed to accept a status page connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn serve(stream: TcpStream, server: Arc<Server>, permits: Permits, requests: Arc<Semaphore>) {
    let permits = Mutex::new(permits);
    let is_reserved = is_reserved(&stream);
    let evict = Arc::new(Notify::new());
    let service = service_fn(async |request: Request<Incoming>| {
        if permits.lock().requests.is_none() {
            let taken = Arc::clone(&requests).acquire_owned().await.ok();
            permits.lock().requests = taken;
        }
        if server.tokens.is_some() && *request.method() == Method::OPTIONS {
            return Ok(preflight());
        }
        if request.uri().path() == "/changes" && !matches!(server.paths, Paths::Metrics) {
            let feed = server
                .check(&request)
                .map_or_else(|| server.feed(&request, is_reserved, &evict), Err);
            return Ok::<_, Infallible>(match feed {
                Ok(feed) => {
                    let mut permits = permits.lock();
                    permits.open.take();
                    permits.requests.take();
                    permits
                        .became_feed
                        .take()
                        .map(|became_feed| became_feed.send(()));
                    server.stream(feed)
                }
                Err(reply) => server.allow_cross_origin(respond(reply)),
            });
        }
        Ok(respond(server.reply(&request).await))
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(CONNECTION_TIMEOUT)
        .max_buf_size(MAX_REQUEST)
        .max_headers(MAX_HEADERS)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    let served = tokio::select! {
        served = served => served,
        // Close the connection, which is the only way to free the chunks queued for a stalled
        // client.
        () = evict.notified() => return,
    };
    if let Err(error) = served {
        log!(debug, %error, "status page connection failed");
    }
}

impl Server {
    /// Returns an error response if the request has an unsupported method or a forbidden `Host`.
    fn check(&self, request: &Request<Incoming>) -> Option<Reply> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Some(Reply::line(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed: use GET or HEAD",
            ));
        }
        if self.loopback && !is_local(request.headers().get(header::HOST)) {
            return Some(Reply::line(
                StatusCode::MISDIRECTED_REQUEST,
                "invalid Host header: open this page at 127.0.0.1, [::1] or localhost",
            ));
        }
        None
    }

    /// Authenticates a `/changes` request and starts its feed.
    ///
    /// `is_reserved` means that the connection uses one of the file descriptors reserved for the
    /// process. Short requests may borrow those, but a long-lived feed is rejected.
    fn feed(
        &self,
        request: &Request<Incoming>,
        is_reserved: bool,
        evict: &Arc<Notify>,
    ) -> Result<Feed, Reply> {
        let query = request.uri().query().unwrap_or_default();
        let query_parameter = |name| parameter(query, name).map_err(RequestError::from);
        let start = || {
            let given = match bearer(request) {
                Some(token) => token.to_owned(),
                None => query_parameter("token")?.unwrap_or_default(),
            };
            let accepted = match &self.tokens {
                Some(tokens) => Some(tokens.accept(given.as_bytes()).ok_or(RequestError::Token)?),
                None => None,
            };
            let prefix = query_parameter("prefix")?.unwrap_or_default();
            if let Paths::Changes { prefixes } = &self.paths
                && !prefixes.iter().any(|allowed| prefix.starts_with(allowed))
                && holds!("feed-keeps-to-its-prefixes")
            {
                return Err(RequestError::Prefix(prefixes.clone()));
            }
            check_loaded(&self.store)?;
            if is_reserved {
                if !self.warned.swap(true, Ordering::Relaxed) {
                    log!(
                        warn,
                        "rejecting change feed clients: {}",
                        RequestError::FileLimit
                    );
                }
                return Err(RequestError::FileLimit);
            }
            let permit = Arc::clone(&self.feeds).try_acquire_owned();
            let permit = permit.map_err(|_| RequestError::TooManyFeeds(MAX_FEEDS))?;
            let last = request.headers().get("last-event-id");
            let last = last.and_then(|last| last.to_str().ok()).map(str::to_owned);
            let last = last.or(query_parameter("since")?);
            Feed::start(
                &self.store,
                &self.encoder,
                prefix,
                last.as_deref(),
                accepted,
                permit,
                Arc::clone(evict),
            )
        };
        start().map_err(|error| {
            if !error.is_temporary() || !is_event_source(request) {
                return error.into();
            }
            // Report a temporary error as a stream that ends at once. An `EventSource` reconnects
            // after a stream ends, but never after an error status.
            let retry = FEED_RETRY_DELAY.as_millis();
            Reply::ok(
                "text/event-stream",
                format!(": {error}\nretry: {retry}\n\n"),
            )
        })
    }

    fn stream(&self, feed: Feed) -> Response<Either<Full<Bytes>, Feed>> {
        let mut response = Response::new(Either::Right(feed));
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/event-stream"),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // Disable buffering in nginx, which would hold back several kilobytes of events.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        self.allow_cross_origin(response)
    }

    /// Allows cross-origin access to `response` if this server is protected by tokens.
    fn allow_cross_origin<B>(&self, mut response: Response<B>) -> Response<B> {
        if self.tokens.is_some() {
            let (name, all) = (
                header::ACCESS_CONTROL_ALLOW_ORIGIN,
                HeaderValue::from_static("*"),
            );
            response.headers_mut().insert(name, all);
        }
        response
    }

    async fn reply(&self, request: &Request<Incoming>) -> Reply {
        if let Some(refused) = self.check(request) {
            return refused;
        }
        let uri = request.uri();
        let query = uri.query().unwrap_or_default();
        let accept = request.headers().get(header::ACCEPT);
        // The probes must respond even while the replica is locked for a long time. The other
        // endpoints take that lock, so they wait for a permit first.
        let _permit = match uri.path() {
            "/healthz" | "/readyz" => None,
            _ => Some(self.store.by_bytes().write_permit().await),
        };
        routes::reply(&self.store, &self.paths, uri.path(), query, accept)
    }
}

/// Returns whether `request` has the `Accept` header of an `EventSource`.
fn is_event_source(request: &Request<Incoming>) -> bool {
    let accept = request.headers().get(header::ACCEPT);
    accept.is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream"))
}

/// Returns the bearer token from the `Authorization` header. A browser's `EventSource` cannot set
/// this header, so the token is also accepted in the query.
fn bearer(request: &Request<Incoming>) -> Option<&str> {
    let value = request.headers().get(header::AUTHORIZATION)?;
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Converts `tokens` to bytes, and fails if any is short enough to be guessed.
fn validate_tokens(
    tokens: impl IntoIterator<Item = impl Into<String>>,
) -> io::Result<Vec<Vec<u8>>> {
    let tokens = tokens.into_iter().map(|token| token.into().into_bytes());
    let tokens: Vec<_> = tokens.collect();
    if tokens.iter().any(|token| token.len() < MIN_TOKEN) {
        let short = format!("the token for /changes must be at least {MIN_TOKEN} bytes long");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, short));
    }
    Ok(tokens)
}

fn require_loopback(address: SocketAddr) -> io::Result<()> {
    if is_loopback(address.ip()) || !holds!("status-page-stays-on-loopback") {
        return Ok(());
    }
    let why = format!(
        "the status page shows all keys and values, so it can't listen on {address}: use a \
         loopback address, and `serve_metrics` for metrics and probes"
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}

/// Returns whether `address` is a loopback address, including in IPv4-mapped IPv6 form.
fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Returns whether the `Host` header names the local machine.
///
/// This prevents DNS rebinding, where a foreign page points its own domain at the loopback address
/// in order to read our responses. A missing header is allowed, because browsers always send one
/// and some probes don't.
fn is_local(host: Option<&HeaderValue>) -> bool {
    let Some(host) = host else {
        return true;
    };
    let Ok(host) = host.to_str() else {
        return false;
    };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || address.parse().is_ok_and(is_loopback)
}

/// Builds the response to a CORS preflight request for `/changes`.
fn preflight() -> Response<Either<Full<Bytes>, Feed>> {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET"),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            "authorization, cache-control, last-event-id",
        ),
        (header::ACCESS_CONTROL_MAX_AGE, "86400"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

fn respond(reply: Reply) -> Response<Either<Full<Bytes>, Feed>> {
    let mut response = Response::new(Either::Left(Full::new(reply.body)));
    *response.status_mut() = reply.status;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, reply.content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, SECURITY_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if reply.status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_local() {
        let is = |host| is_local(Some(&HeaderValue::from_static(host)));
        for host in [
            "localhost",
            "LOCALHOST:80",
            "127.0.0.1:8080",
            "127.9.9.9",
            "[::1]:80",
            "[::1]",
        ] {
            assert!(is(host), "{host}");
        }
        for host in [
            "example.org",
            "example.org:80",
            "localhost.example.org",
            "10.0.0.1:80",
            "",
            ":80",
        ] {
            assert!(!is(host), "{host}");
        }
        assert!(is_local(None));
    }
}
