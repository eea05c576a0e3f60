//! Measures the cost of a write that is confirmed by a majority of three nodes.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use dd_extension::types::PnCounter;
use dd_extension::{Consistency, Keys, NodeId, QuicConfig, Store, Transport, TransportEvent};
use dd_transport_quic::QuicTransport;
use tokio::sync::{mpsc, oneshot};

use super::report::{About, Column, Output, Report, cells, number, processors, text};
use super::threads::{self, Node};
use super::times::Times;

const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter/");
/// Number of keys, written round-robin.
pub(super) const KEYS: usize = 1000;
/// Size of a ping frame in bytes.
const PING: usize = 64;

const COLUMNS: [Column; 7] = [
    text("", 26),
    number("p50", "us", 0),
    number("p99", "us", 0),
    number("a second", "", 0),
    number("write and peer", "B", 0),
    number("p50 by first of two", "", 1),
    number("p99 by first of two", "", 1),
];

/// Measure majority writes on three nodes, sequential and concurrent, and compare with the bare
/// transport's round trip
#[derive(Debug, Args)]
pub(crate) struct Majority {
    /// Number of sequential writes, and of transport round trips
    #[arg(long, default_value_t = 5_000)]
    writes: usize,
    /// Number of concurrent writes in the second phase, which performs ten times as many writes
    #[arg(long, default_value_t = 64)]
    in_flight: usize,
}

impl Majority {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "Writes confirmed by a majority of three nodes".to_owned(),
            counted: format!(
                "Three in-process nodes over QUIC on loopback, each with its own runtime and \
                 thread ({} processors). A write increments one of {KEYS} counters and waits for \
                 a majority to confirm it. Bytes: frames that all three nodes passed to the \
                 transport, including acknowledgements, per write and peer. Round trip: a frame \
                 of {PING} bytes between bare transports on the same number of threads, \
                 requested through the task that owns the transport. It goes either to one peer, \
                 or to two until the first responds, as for a write.",
                processors()
            ),
            columns: &COLUMNS,
        });
        let both = round_trips(2, self.writes)?;
        let mut row = |what: &str, times: &Times, bytes: Option<f64>| {
            let [p50, p99] = [50.0, 99.0].map(|percent| times.micros(percent));
            let [by50, by99] = [p50 / both.micros(50.0), p99 / both.micros(99.0)];
            report.row(cells![
                what,
                p50,
                p99,
                times.per_second(),
                bytes,
                by50,
                by99
            ])
        };
        row("round trip", &round_trips(1, self.writes)?, None)?;
        row("round trip, first of two", &both, None)?;
        let nodes = threads::start(3)?;
        let (one, bytes) = measure(&nodes, self.writes, 1)?;
        row("one at a time", &one, Some(bytes))?;
        let (many, bytes) = measure(&nodes, self.writes * 10, self.in_flight)?;
        row(&format!("{} in flight", self.in_flight), &many, Some(bytes))?;
        nodes.into_iter().try_for_each(Node::stop)?;
        Ok(report)
    }
}

/// Measures the time from sending a frame to `peers` peers until the first reply, including the hop
/// to and from the task that drives the transport. This is the lower bound for a write that waits
/// for one peer.
fn round_trips(peers: usize, count: usize) -> Result<Times> {
    let addresses = threads::addresses(peers + 1)?;
    let bind = |at: usize| -> Result<QuicTransport> {
        let config = QuicConfig::new(addresses[at]);
        Ok(QuicTransport::bind(threads::identity(at)?, config)?)
    };
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build()
    };
    let mut names: Vec<NodeId> = Vec::new();
    for at in 1..=peers {
        names.push(threads::name(at).parse()?);
        let echo = runtime()?;
        let guard = echo.enter();
        let other = bind(at)?;
        drop(guard);
        std::thread::spawn(move || echo.block_on(answer(other)));
    }
    let runtime = runtime()?;
    runtime.block_on(async {
        let mut own = bind(0)?;
        for (peer, address) in names.iter().zip(&addresses[1..]) {
            own.connect(peer, &address.to_string())?;
        }
        let mut connected = 0;
        while connected < peers {
            match poll_fn(|cx| own.poll_event(cx)).await {
                TransportEvent::Connected { .. } => connected += 1,
                TransportEvent::Refused { whom, reason } => bail!("{whom}: {reason}"),
                _ => {}
            }
        }
        let (ask, asked) = mpsc::unbounded_channel();
        let driver = tokio::spawn(drive(own, names, asked));
        let reconciliation = tokio::spawn(async move {
            let mut times = Vec::new();
            let began = Instant::now();
            for _ in 0..count {
                let sent = Instant::now();
                let (done, answered) = oneshot::channel();
                ask.send(done)?;
                answered.await?;
                times.push(sent.elapsed());
            }
            anyhow::Ok(Times::of(times, began.elapsed()))
        });
        let times = reconciliation.await?;
        driver.await??;
        times
    })
}

/// Echoes every frame back to its sender.
async fn answer(mut transport: QuicTransport) {
    loop {
        let event = poll_fn(|cx| transport.poll_event(cx)).await;
        if let TransportEvent::Frame { peer, frame } = event
            && transport.send(&peer, frame).is_err()
        {
            return;
        }
    }
}

/// For each request from `asked`, sends a frame to all `peers` and completes the request on the
/// first reply.
async fn drive(
    mut transport: QuicTransport,
    peers: Vec<NodeId>,
    mut asked: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
) -> Result<()> {
    let mut waiting: Option<oneshot::Sender<()>> = None;
    let mut round = 0u64;
    loop {
        let event = tokio::select! {
            biased;
            event = poll_fn(|cx| transport.poll_event(cx)) => event,
            question = asked.recv() => {
                let Some(question) = question else { return Ok(()) };
                waiting = Some(question);
                round += 1;
                let mut frame = vec![0; PING];
                frame[..8].copy_from_slice(&round.to_be_bytes());
                for peer in &peers {
                    transport.send(peer, frame.clone().into())?;
                }
                continue;
            }
        };
        match event {
            TransportEvent::Frame { frame, .. } if frame.starts_with(&round.to_be_bytes()) => {
                // Do nothing if the caller is gone or this is the second reply.
                let _ = waiting.take().map(|waiting| waiting.send(()));
            }
            TransportEvent::Disconnected { reason, .. } => bail!("{reason}"),
            _ => {}
        }
    }
}

/// Performs `writes` majority writes on the first node. Returns their latencies and the bytes per
/// write and peer.
pub(super) fn measure(nodes: &[Node], writes: usize, in_flight: usize) -> Result<(Times, f64)> {
    let [writer, ..] = nodes else {
        bail!("no nodes")
    };
    write(writer, writes / 10, in_flight)?; // Warm up.
    std::thread::sleep(Duration::from_millis(100));
    let before = bytes(nodes)?;
    let times = write(writer, writes, in_flight)?;
    // Wait for the last acknowledgement.
    std::thread::sleep(Duration::from_millis(100));
    let bytes = bytes(nodes)? - before;
    Ok((
        times,
        bytes as f64 / writes as f64 / (nodes.len() - 1) as f64,
    ))
}

fn bytes(nodes: &[Node]) -> Result<u64> {
    let sent = |node: &Node| Ok(node.store.status()?.transport.bytes_sent);
    nodes.iter().map(sent).sum()
}

fn write(node: &Node, writes: usize, in_flight: usize) -> Result<Times> {
    let next = Arc::new(AtomicUsize::new(0));
    let began = Instant::now();
    let tasks: Vec<_> = (0..in_flight)
        .map(|_| {
            let (store, next) = (node.store.clone(), Arc::clone(&next));
            node.runtime.spawn(write_in_turn(store, next, writes))
        })
        .collect();
    let mut all = Vec::new();
    let waiting = tokio::runtime::Builder::new_current_thread().build()?;
    for task in tasks {
        all.extend(waiting.block_on(task).context("a writer panicked")??);
    }
    Ok(Times::of(all, began.elapsed()))
}

async fn write_in_turn(
    store: Store,
    next: Arc<AtomicUsize>,
    writes: usize,
) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    loop {
        let at = next.fetch_add(1, Ordering::Relaxed);
        if at >= writes {
            return Ok(times);
        }
        let began = Instant::now();
        let key = COUNTERS.key((at % KEYS).to_string());
        store.update(&key, |counter| counter.add(1))?;
        store.confirmed(Consistency::majority()).await?;
        times.push(began.elapsed());
    }
}
