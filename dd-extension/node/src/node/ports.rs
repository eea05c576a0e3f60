//! Binds the node's TCP ports and loads the secrets and certificates for their servers.
//!
//! This happens before the node joins, so that a failed start neither leaves a member behind nor
//! consumes a token.

use std::convert::Infallible;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use dd_listen::{BoundPort, Listeners};
use dd_redis::{PrimaryPort, RedisConfig, RedisServer};
use dd_status_page::StatusPage;
use dd_store::{Cluster, Store};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::config::address::TcpAddress;
use crate::config::options::Args;
use crate::config::secrets::{self, Findings};
use crate::error::Failure;
use crate::node::remedies::use_admin_commands;
use crate::process::output::print_line;

/// Limits the HTTP requests that are answered at once while the node joins, to the number for which
/// a server has reserved file descriptors.
static EARLY_REQUESTS: Semaphore = Semaphore::const_new(32);
/// Time that such a request may take.
const EARLY_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size in bytes of its headers.
const MAX_EARLY_REQUEST: u64 = 16 * 1024;

/// Listeners that are bound but not serving yet.
pub(crate) struct Ports {
    status: Option<Listeners>,
    metrics: Option<Listeners>,
    changes: Option<(Listeners, Vec<String>)>,
    redis: Option<(BoundPort, RedisConfig)>,
    primary: Option<BoundPort>,
    /// Warnings about lines in the token file and the password file that may not be meant as
    /// secrets.
    findings: [Option<Findings>; 2],
}

/// The running servers. Dropping them shuts them down.
pub(crate) struct Servers {
    pub(crate) changes: Option<StatusPage>,
    pub(crate) redis: Option<RedisServer>,
    _pages: [Option<StatusPage>; 2],
}

impl Ports {
    pub(crate) fn open(args: &Args) -> Result<Self, Failure> {
        let tokens = args.changes_token.as_deref().map(secrets::tokens);
        let (tokens, token_findings) = tokens.transpose()?.unzip();
        let (redis, password_findings) = args.redis.config()?;
        let open = |what, address| {
            let listeners = bind(what, address)?.map(BoundPort::listen);
            Ok::<_, Failure>(listeners.transpose()?)
        };
        Ok(Self {
            status: open("the status page", args.status)?,
            metrics: open("the metrics endpoint", args.metrics)?,
            changes: open("the change feed", args.changes)?.zip(tokens),
            redis: bind("the Redis server", args.redis.redis)?.zip(Some(redis)),
            primary: bind("the primary port", args.redis.redis_primary)?,
            findings: [token_findings, password_findings],
        })
    }

    /// Turns clients away until the store is available. Otherwise they would hang instead of trying
    /// another node. HTTP requests get a 503. The Redis ports don't listen yet.
    pub(crate) fn poll_reject(&self, cx: &mut Context<'_>) -> Poll<Infallible> {
        let changes = self.changes.as_ref().map(|(listener, _)| listener);
        let http = [self.status.as_ref(), self.metrics.as_ref(), changes];
        // After an error, such as too many open files, retry on the next wakeup.
        for listener in http.into_iter().flatten() {
            while let Poll::Ready(Ok((stream, _))) = listener.poll_accept(cx) {
                let Ok(permit) = EARLY_REQUESTS.try_acquire() else {
                    continue;
                };
                tokio::spawn(async move {
                    // Only this client is affected by a failure.
                    let _ = timeout(EARLY_REQUEST_TIMEOUT, answer_unavailable(stream)).await;
                    drop(permit);
                });
            }
        }
        Poll::Pending
    }

    /// Starts the servers for `store` and prints their addresses.
    pub(crate) async fn serve(
        self,
        args: &Args,
        cluster: &Cluster,
        store: &Store,
    ) -> Result<Servers, Failure> {
        for findings in self.findings.iter().flatten() {
            findings.report(store);
        }
        let status = self
            .status
            .map(|at| StatusPage::serve_reworded(store.clone(), at, use_admin_commands));
        let status = status.transpose()?;
        if let Some(page) = &status {
            print_line(format!("page http://{}/", page.local_addr())).await;
        }
        let metrics = self.metrics;
        let metrics = metrics.map(|at| StatusPage::serve_metrics_on_all(store.clone(), at));
        let metrics = metrics.transpose()?;
        if let Some(page) = &metrics {
            print_line(format!("metrics http://{}/metrics", page.local_addr())).await;
        }
        let changes = self.changes.map(|(at, tokens)| {
            StatusPage::serve_changes_on_all(store.clone(), at, tokens, &args.changes_prefix)
        });
        let changes = changes.transpose()?;
        if let Some(page) = &changes {
            print_line(format!("changes http://{}/changes", page.local_addr())).await;
        }
        let primary = self.primary.map(BoundPort::listen).transpose()?;
        let primary_address = primary.as_ref().map(Listeners::local_addr);
        let primary = primary.zip(args.nodes);
        let primary = primary.map(|(listener, nodes)| PrimaryPort {
            listener,
            nodes,
            probe: Duration::from_millis(args.probe),
            identities: cluster.identities(),
        });
        let redis = self.redis.map(|(port, config)| {
            RedisServer::serve_with_primary(store.clone(), port.listen()?, primary, config)
        });
        let redis = redis.transpose()?;
        if let Some(server) = &redis {
            print_line(format!("redis {}", server.local_addr())).await;
        }
        if let Some(address) = primary_address.transpose()? {
            print_line(format!("redis-primary {address}")).await;
        }
        Ok(Servers {
            changes,
            redis,
            _pages: [status, metrics],
        })
    }
}

/// Binds `address`, if there is one, for the server called `what`.
fn bind(what: &str, address: Option<TcpAddress>) -> Result<Option<BoundPort>, String> {
    let bound = address.map(|address| {
        let bound = address.bind();
        bound.map_err(|error| format!("failed to start {what} at {address}: {error}"))
    });
    bound.transpose()
}

/// Answers one HTTP request with a 503.
async fn answer_unavailable(mut stream: TcpStream) -> io::Result<()> {
    const BODY: &str =
        "this node has not joined its cluster or loaded its data yet: see `dd-node status`\n";
    // Read all headers, because closing a socket with unread data resets the connection.
    let mut lines = BufReader::new((&mut stream).take(MAX_EARLY_REQUEST)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines
        .next_line()
        .await?
        .is_some_and(|line| !line.is_empty())
    {}
    // A browser reconnects to the change feed after a closed connection, but not after an error.
    if request.starts_with("GET /changes") {
        return Ok(());
    }
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain; charset=utf-8\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{}",
        BODY.len(),
        if request.starts_with("HEAD ") {
            ""
        } else {
            BODY
        }
    );
    stream.write_all(response.as_bytes()).await
}
