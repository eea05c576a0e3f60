//! Measures the replication of large values and its effect on concurrent small writes.

use anyhow::Result;
use clap::Args;
use dd_extension::types::LwwRegister;
use dd_extension::{Keys, StoreConfig};

use super::report::{About, Cell, Output, Report, processors};
use super::small_writes::{COLUMNS, SmallWrites, row};
use super::threads::{self, Node, equal, until};
use super::times::Times;

const LARGE: Keys<LwwRegister<String>> = Keys::with_prefix("large/");

/// Replicate large values to three nodes, optionally over slow links: time, traffic, and the
/// latency of concurrent small writes
#[derive(Debug, Args)]
pub(crate) struct Large {
    /// Size of each value in bytes
    #[arg(long, default_value_t = 100_000_000)]
    value: usize,
    /// Number of large values written at once
    #[arg(long, default_value_t = 1)]
    keys: usize,
    /// Bandwidth of each link in bytes per second [default: unlimited]
    #[arg(long, value_parser = clap::value_parser!(u32).range(10_000..))]
    wire: Option<u32>,
    #[command(flatten)]
    small: SmallWrites,
}

impl Large {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!(
                "{} values of {} bytes on three nodes",
                self.keys, self.value
            ),
            counted: format!(
                "Three in-process nodes over QUIC on loopback, each with its own runtime and \
                 thread ({} processors). One writes the values and a second receives them; the \
                 third then joins empty. Received: frames at the last receiver. Meanwhile, one \
                 node makes {} small writes per second and another measures their latency. \
                 Delivery is causal, so a small write waits for earlier large writes by the same \
                 node.",
                processors(),
                self.small.rate
            ),
            columns: &COLUMNS,
        });
        let mut config = StoreConfig::default();
        config.limits.payload = self.value.saturating_add(1024).max(config.limits.payload);
        let relays = self.wire.map(|rate| threads::relays(3, Some(rate)));
        let (relays, addresses) = (relays.transpose()?, threads::addresses(3)?);
        let start = |at| match &relays {
            Some(relays) => Node::start_behind(at, relays, config),
            None => Node::start_with(at, &addresses, config),
        };
        // Empty nodes are only ready once all their peers have started. The third returns later.
        let (a, b, c) = (start(0)?, start(1)?, start(2)?);
        threads::ready([&a, &b, &c])?;
        c.stop()?;
        let small = self.small.begin();
        report.row(row("a to b: no other load", &small.alone((&a, &b))?))?;

        let value = |letter: &str| letter.repeat(self.value);
        let overwrite = |letter| {
            let value = value(letter);
            for at in 0..self.keys {
                let key = LARGE.key(format!("{at:08}"));
                a.store.update(&key, |large| large.set(&value))?;
            }
            self.arrive(&b, letter)
        };
        let times = small.measure_during((&a, &b), || overwrite("x"))?;
        self.row(&mut report, "a to b: a writes the values", &times, None)?;
        let times = small.measure_during((&b, &a), || overwrite("y"))?;
        self.row(&mut report, "b to a: a rewrites the values", &times, None)?;

        let c = start(2)?;
        let times = small.measure_during((&a, &c), || self.arrive(&c, "y"))?;
        let received = c.store.status()?.replica.counts.bytes_received;
        self.row(&mut report, "a to c: c joins", &times, Some(received))?;
        equal([&a, &b, &c])?;
        [a, b, c].into_iter().try_for_each(Node::stop)?;
        Ok(report)
    }

    fn arrive(&self, node: &Node, letter: &str) -> Result<()> {
        threads::ready([node])?;
        let mut keys = (0..self.keys)
            .map(|at| LARGE.key(format!("{at:08}")))
            .peekable();
        until("the values have arrived", || {
            while let Some(key) = keys.peek() {
                let large = node.store.get(key)?;
                let large = large.view().get()?;
                if !large.is_some_and(|text| text.len() == self.value && text.starts_with(letter)) {
                    return Ok(false);
                }
                keys.next();
            }
            Ok(true)
        })
    }

    fn row(
        &self,
        report: &mut Report<'_>,
        what: &str,
        times: &Times,
        received: Option<u64>,
    ) -> Result<()> {
        let mut row = row(what, times);
        let payload = (self.keys * self.value) as f64;
        row[5] = Cell::from(times.span().as_secs_f64());
        row[6] = Cell::from(payload / 1e6);
        if let Some(received) = received {
            row[7] = Cell::from(received as f64 / 1e6);
            row[8] = Cell::from(received as f64 / payload);
        }
        report.row(row)
    }
}
