//! Measures many HTTP change feeds on one node.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cluster::{Cluster, Settings};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::block_on;
use super::report::{About, Column, Output, Report, cells, number};
use super::times::Times;

/// Timeout for the next notification from any feed.
const TIMEOUT: Duration = Duration::from_secs(60);

const COLUMNS: [Column; 7] = [
    number("feeds", "", 0),
    number("memory, each", "kB", 1),
    number("all begun", "s", 1),
    number("told, p50", "ms", 1),
    number("told, p99", "ms", 1),
    number("all told", "ms", 1),
    number("missed after a break", "", 0),
];

/// Measure the HTTP change feeds of one node: memory, notification latency and missed changes
#[derive(Debug, Args)]
pub(crate) struct Feeds {
    /// Numbers of clients to measure. Each needs a file descriptor in this process and one in the
    /// node
    #[arg(long, value_delimiter = ',', default_value = "100,10000")]
    feeds: Vec<usize>,
    /// Number of sequential changes that every client receives
    #[arg(long, default_value_t = 20)]
    changes: u64,
    /// Number of keys written while all clients are disconnected
    #[arg(long, default_value_t = 100)]
    away: u64,
}

impl Feeds {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "Clients that follow one node's change feed over HTTP".to_owned(),
            counted: format!(
                "One node process, with connections from this process to its /changes endpoint. \
                 Memory: resident memory above that without feeds. Told: latency from a counter \
                 write until a client has the value, over {} writes. All told: median latency of \
                 the slowest client. Missed: all clients disconnect, {} keys are written, and \
                 all reconnect with their last event id; counts the keys that were then not \
                 delivered.",
                self.changes, self.away
            ),
            columns: &COLUMNS,
        });
        for feeds in &self.feeds {
            let mut cluster = Cluster::start(Settings {
                status_pages: true,
                nodes: 1,
                ..Settings::default()
            })?;
            block_on(self.measure(&mut cluster, *feeds, &mut report))?;
            cluster.stop()?;
        }
        Ok(report)
    }

    async fn measure(
        &self,
        cluster: &mut Cluster,
        feeds: usize,
        report: &mut Report<'_>,
    ) -> Result<()> {
        let node = cluster.node(0)?;
        let address = node.page()?.to_owned();
        node.ask("add hits 1")?;
        let before = memory(&address).await?;
        let (sender, items) = unbounded_channel();
        let mut collector = FeedCollector {
            items,
            ids: vec![String::new(); feeds],
        };

        let began = Instant::now();
        let mut all = follow(&address, &collector.ids, &sender).await?;
        collector.await_value(1).await?;
        let begun = began.elapsed();
        let each = memory(&address).await?.saturating_sub(before) / feeds as u64;

        let (mut times, mut last) = (Vec::new(), Vec::new());
        for n in 2..self.changes + 2 {
            let written = Instant::now();
            node.ask("add hits 1")?;
            let seen = collector.await_value(n).await?;
            last.push(written.elapsed());
            times.extend(
                seen.into_iter()
                    .map(|at| at.saturating_duration_since(written)),
            );
        }

        // Give the clients time to report their last event id before they are stopped.
        tokio::time::sleep(Duration::from_secs(1)).await;
        all.shutdown().await;
        while let Ok(items) = collector.items.try_recv() {
            collector.record(items);
        }
        ensure!(
            collector.ids.iter().all(|id| !id.is_empty()),
            "a feed has no id"
        );
        for n in 0..self.away {
            node.ask(&format!("add away-{n} 1"))?;
        }
        let all = follow(&address, &collector.ids, &sender).await?;
        let mut missed = feeds * self.away as usize;
        while missed > 0 {
            match timeout(TIMEOUT, collector.items.recv()).await {
                Ok(Some(FeedItem::Key(_, event))) if event.contains("\"key\":\"away-") => {
                    missed -= 1
                }
                Ok(Some(_)) => {}
                _ => break,
            }
        }
        drop(all);
        let (times, last) = (Times::of(times, begun), Times::of(last, begun));
        report.row(cells![
            feeds,
            each as f64 / 1000.0,
            begun.as_secs_f64(),
            times.micros(50.0) / 1000.0,
            times.micros(99.0) / 1000.0,
            last.micros(50.0) / 1000.0,
            missed,
        ])
    }
}

/// An item received from a feed.
enum FeedItem {
    Key(Instant, String),
    Id(usize, String),
}

/// Opens one feed per entry of `ids`, resuming after that event id. An empty id starts from the
/// beginning.
async fn follow(
    address: &str,
    ids: &[String],
    sender: &UnboundedSender<FeedItem>,
) -> Result<JoinSet<Result<()>>> {
    let mut all = JoinSet::new();
    for (feed, id) in ids.iter().enumerate() {
        let mut stream = TcpStream::connect(address).await.context("connecting")?;
        let since = match id.as_str() {
            "" => String::new(),
            id => format!("Last-Event-ID: {id}\r\n"),
        };
        let request = format!("GET /changes HTTP/1.1\r\nHost: localhost\r\n{since}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let sender = sender.clone();
        all.spawn(async move {
            let mut lines = BufReader::with_capacity(1024, stream).lines();
            while let Some(line) = lines.next_line().await? {
                let items = if let Some(event) = line.strip_prefix("data: ") {
                    FeedItem::Key(Instant::now(), event.to_owned())
                } else if let Some(id) = line.strip_prefix("id: ") {
                    FeedItem::Id(feed, id.to_owned())
                } else {
                    continue;
                };
                // The receiver is dropped at the end of the experiment.
                let _ = sender.send(items);
            }
            Ok(())
        });
    }
    Ok(all)
}

/// Collects the items from all feeds.
struct FeedCollector {
    items: UnboundedReceiver<FeedItem>,
    /// The last event id of each feed.
    ids: Vec<String>,
}

impl FeedCollector {
    fn record(&mut self, items: FeedItem) -> Option<(Instant, String)> {
        match items {
            FeedItem::Key(at, event) => Some((at, event)),
            FeedItem::Id(feed, id) => {
                self.ids[feed] = id;
                None
            }
        }
    }

    /// Waits until every feed has delivered the counter value `value`, and returns the arrival
    /// times.
    async fn await_value(&mut self, value: u64) -> Result<Vec<Instant>> {
        let value = format!("\"value\":{value},");
        let mut seen = Vec::with_capacity(self.ids.len());
        while seen.len() < self.ids.len() {
            let items = timeout(TIMEOUT, self.items.recv()).await;
            let items =
                items.with_context(|| format!("only {} feeds delivered {value}", seen.len()))?;
            let collector = self.record(items.context("all feeds have closed")?);
            if let Some((at, event)) = collector
                && event.contains("\"key\":\"hits\"")
                && event.contains(&value)
            {
                seen.push(at);
            }
        }
        Ok(seen)
    }
}

/// Returns the memory usage in bytes that the node at `address` reports.
async fn memory(address: &str) -> Result<u64> {
    let mut stream = TcpStream::connect(address).await.context("connecting")?;
    let request = "GET /status.json HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next_line().await? {
        if line.starts_with('{') {
            let status: Value = serde_json::from_str(&line).context("reading the status")?;
            return status["memory_bytes"]
                .as_u64()
                .context("the node does not report its memory usage");
        }
    }
    anyhow::bail!("the node returned no status")
}
