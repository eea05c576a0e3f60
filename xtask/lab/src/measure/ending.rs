//! Measures the requests between nodes while keys continuously expire and counters are deleted.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use clap::Args;
use dd_extension::types::PnCounter;
use dd_extension::{Keys, Store, StoreConfig, TrafficByKind};
use tokio::time::{Instant, interval, sleep};

use super::chart::Chart;
use super::cluster::Nodes;
use super::report::{About, Cell, Column, Output, Report, cells, number, text};

const LIMITS: Keys<PnCounter> = Keys::with_prefix("limit/");
const CARTS: Keys<PnCounter> = Keys::with_prefix("cart/");
const TTL: Duration = Duration::from_secs(2);
const WAKEUP_DELAY: Duration = Duration::from_millis(100);
/// Warm-up time, until the first keys have expired and been deleted.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const COLUMNS: [Column; 5] = [
    text("node", 10),
    number("questions", "/s", 1),
    number("questions", "B/s", 0),
    number("answers", "B/s", 0),
    number("all frames", "B/s", 0),
];

/// Measure the coordination traffic that nodes need to clean up expired keys and deleted counters
#[derive(Debug, Args)]
pub(crate) struct Ending {
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Keys written per second with a TTL of two seconds. The same number of other keys is deleted
    #[arg(long, default_value_t = 100)]
    keys: usize,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

impl Ending {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "Coordination traffic for cleaning up expired and deleted keys".to_owned(),
            counted: format!(
                "{} in-process nodes over QUIC on loopback. Each second, the first writes {} \
                 counters with a TTL of {} s and deletes as many others. Measured for {} s. \
                 Counts frames, excluding transport and encryption overhead.",
                self.nodes,
                self.keys,
                TTL.as_secs(),
                self.seconds
            ),
            columns: &COLUMNS,
            chart: Chart::bars(&["node"], &["questions", "answers"]),
        });
        for row in super::block_on(self.measure())? {
            report.row(row)?;
        }
        Ok(report)
    }

    async fn measure(&self) -> Result<Vec<Vec<Cell>>> {
        let nodes = Nodes::members(self.nodes, StoreConfig::default()).await?;
        self.write(&nodes.stores[0], SETTLE_TIME).await?;
        let before = sent(&nodes.stores)?;
        let began = Instant::now();
        self.write(&nodes.stores[0], Duration::from_secs(self.seconds))
            .await?;
        let took = began.elapsed().as_secs_f64();
        let rows = sent(&nodes.stores)?
            .into_iter()
            .zip(before)
            .zip(&nodes.stores);
        let rows = rows.map(|(((now, all), (before, all_before)), store)| {
            let rate = |now: u64, before: u64| (now - before) as f64 / took;
            let asked = |kinds: TrafficByKind| kinds.query.bytes + kinds.seal.bytes;
            cells![
                store.node().to_string(),
                rate(now.query.frames, before.query.frames),
                rate(asked(now), asked(before)),
                rate(now.answer.bytes, before.answer.bytes),
                rate(all, all_before),
            ]
        });
        let rows = rows.collect();
        nodes.stop().await?;
        Ok(rows)
    }

    async fn write(&self, store: &Store, span: Duration) -> Result<()> {
        let (end, mut turns, mut at) = (Instant::now() + span, interval(WAKEUP_DELAY), 0);
        while Instant::now() < end {
            turns.tick().await;
            for _ in 0..self.keys.div_ceil(10) {
                let limit = LIMITS.key(format!("{at}"));
                store.update_together(|tx| {
                    tx.edit(&limit).add(1);
                    tx.expire_at(&limit, Some(SystemTime::now() + TTL));
                })?;
                store.update(&CARTS.key(format!("{at}")), |cart| cart.add(1))?;
                if let Some(old) = usize::checked_sub(at, self.keys) {
                    store.delete(&CARTS.key(format!("{old}")))?;
                }
                at += 1;
            }
        }
        sleep(WAKEUP_DELAY).await;
        Ok(())
    }
}

/// Returns the traffic that each store has sent, by frame kind and as total bytes.
fn sent(stores: &[Store]) -> Result<Vec<(TrafficByKind, u64)>> {
    let counts = stores.iter().map(|store| {
        let counts = store.status()?.replica.counts;
        Ok((counts.sent, counts.bytes_sent))
    });
    counts.collect()
}
