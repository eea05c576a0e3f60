//! The HTTP client of the pods, and its record of the writes that they have accepted.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{Network, TIMEOUT};

const HTTP_PORT: u16 = 8080;
const METRICS_PORT: u16 = 7480;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// The writes that clients have made.
#[derive(Debug, Default)]
pub(super) struct Hits {
    pub(super) accepted: u64,
    /// Requests to stopping pods that got no reply, and may have been applied.
    pub(super) unanswered: u64,
}

impl Hits {
    pub(super) fn allows(&self, count: u64) -> bool {
        (self.accepted..=self.accepted + self.unanswered).contains(&count)
    }
}

pub(super) struct Client {
    pub(super) network: Network,
    /// The hosts that a Service would route to: their pods are ready, and were not told to stop.
    endpoints: Mutex<BTreeSet<usize>>,
}

impl Client {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            endpoints: Mutex::default(),
        }
    }

    pub(super) fn endpoints(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        // A panic can't leave the set half changed.
        (self.endpoints.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes to all hosts in turn until `is_over`. Fails if an endpoint does not accept a write.
    ///
    /// The other hosts get requests too, because a pod must keep each write that it accepts, also
    /// while it starts or stops.
    pub(super) fn write_until(&self, is_over: &AtomicBool) -> Result<Hits> {
        let mut hits = Hits::default();
        let hosts = (0..self.network.hosts()).cycle();
        for host in hosts.take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let was_endpoint = self.endpoints().contains(&host);
            let reply = self.hits(host, "POST");
            if let Ok(Some(_)) = reply {
                hits.accepted += 1;
            } else {
                let is_endpoint = was_endpoint && self.endpoints().contains(&host);
                ensure!(!is_endpoint, "a request to host {host} failed: {reply:?}");
                hits.unanswered += u64::from(reply.is_ok());
            }
            sleep(WRITE_INTERVAL);
        }
        ensure!(hits.accepted > 0, "no write was accepted");
        Ok(hits)
    }

    /// Sends a request for `/hits` to the pod on `host`. See [`Self::request`] for the result.
    pub(super) fn hits(&self, host: usize, method: &str) -> Result<Option<String>> {
        self.request(host, HTTP_PORT, method, "/hits")
    }

    /// Returns whether the probe `path` of the pod on `host` succeeds.
    pub(super) fn probe(&self, host: usize, path: &str) -> bool {
        matches!(self.request(host, METRICS_PORT, "GET", path), Ok(Some(_)))
    }

    /// Returns the labels and the value of each series of `metric` that is not 0 on `host`.
    pub(super) fn series(&self, host: usize, metric: &str) -> Result<Vec<(String, u64)>> {
        let metrics = self.request(host, METRICS_PORT, "GET", "/metrics")?;
        let metrics = metrics.with_context(|| format!("host {host} serves no metrics"))?;
        let mut series = Vec::new();
        for line in metrics.lines() {
            let rest = line
                .strip_prefix(metric)
                .and_then(|it| it.strip_prefix('{'));
            if let Some((labels, value)) = rest.and_then(|rest| rest.split_once("} ")) {
                series.push((labels.to_owned(), value.parse()?));
            }
        }
        series.retain(|(_, value)| *value > 0);
        Ok(series)
    }

    /// Returns the body of the reply, or `None` unless that is 200. Fails if it can't connect.
    fn request(&self, host: usize, port: u16, method: &str, path: &str) -> Result<Option<String>> {
        let connect = || Ok(TcpStream::connect(("127.0.0.1", port))?);
        let mut stream = self.network.run_on(host, connect)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let head = format!("{method} {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
        let mut reply = String::new();
        let exchange =
            (stream.write_all(head.as_bytes())).and_then(|()| stream.read_to_string(&mut reply));
        let is_ok = exchange.is_ok() && reply.starts_with("HTTP/1.1 200");
        let body = reply.split_once("\r\n\r\n").filter(|_| is_ok);
        Ok(body.map(|(_, body)| body.to_owned()))
    }
}
