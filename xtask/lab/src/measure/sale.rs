//! Sells a stock on three node processes through kills, pauses, oversized orders, redeploys and
//! recounts, and checks that exactly the whole stock is sold.
//!
//! The sellers use only `create`, `reserve` and `try_count`. Their records are one file to which
//! each sale appends a byte per ticket. Nothing locks it.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use dd_testkit::Rng;
use dd_testkit::process::signal;

use super::budget::{NODES, Shop};
use super::chart::Chart;
use super::report::{About, Column, Output, Report, cells, number, text};

const COLUMNS: [Column; 2] = [text("", 40), number("number", "", 0)];
/// Time for which the sale runs undisturbed between two events.
const CALM: Duration = Duration::from_millis(700);
/// Maximum duration of the sale.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Time for which buyers keep trying after the last ticket is sold.
const AFTERMATH: Duration = Duration::from_secs(3);

/// Sell tickets on three nodes through kills, pauses, oversized orders, redeploys and recounts, and
/// check that each is sold exactly once
#[derive(Debug, Args)]
pub(crate) struct Sale {
    /// Number of tickets
    #[arg(long, default_value_t = 10_000)]
    tickets: u64,
    /// Seed that picks the nodes that are disturbed
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

#[derive(Clone, Copy)]
enum Event {
    Kill,
    Pause,
    Redeploy,
    Recount,
    /// A recount whose closure fails.
    FailedRecount,
}

const EVENTS: [(Event, &str); 5] = [
    (Event::Kill, "kills"),
    (
        Event::FailedRecount,
        "recounts that could not read the records",
    ),
    (Event::Pause, "pauses"),
    (Event::Redeploy, "redeploys"),
    (Event::Recount, "recounts"),
];

impl Sale {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!("A sale of {} tickets under faults", self.tickets),
            counted: "Three node processes over QUIC on loopback. Each creates the stock at every \
                      start. Its buyers order one to four tickets, cancel some orders, and \
                      sometimes order more than the whole stock."
                .to_owned(),
            columns: &COLUMNS,
            chart: Chart::bars(&[""], &["number"]),
        });
        let books = tempfile::NamedTempFile::new()?;
        let sold = || self.sold(books.path());
        let open = format!("open {} {}", self.tickets, books.path().display());
        let mut shop = Shop::open(None)?;
        for at in 0..NODES {
            shop.expect(at, &open, "open")?;
        }

        let (began, mut rng) = (Instant::now(), Rng::new(self.seed));
        let mut counts = [0_u64; EVENTS.len()];
        for index in (0..EVENTS.len()).cycle() {
            sleep(CALM);
            if sold()? == self.tickets && !counts.contains(&0) {
                break;
            }
            ensure!(
                began.elapsed() < TIMEOUT,
                "only {} tickets are sold",
                sold()?
            );
            disturb(&mut shop, EVENTS[index].0, rng.below(NODES), &open)?;
            counts[index] += 1;
        }
        // Check that neither a redeploy nor a recount makes sold tickets available again.
        disturb(&mut shop, Event::Redeploy, 0, &open)?;
        disturb(&mut shop, Event::Recount, 1, &open)?;
        sleep(AFTERMATH);

        report.row(cells!["tickets sold", sold()?])?;
        for ((_, name), count) in EVENTS.into_iter().zip(counts) {
            report.row(cells![name, count])?;
        }
        report.row(cells!["seconds", began.elapsed().as_secs()])?;
        Ok(report)
    }

    /// Returns the number of tickets in the records. Fails if it exceeds the stock.
    fn sold(&self, books: &Path) -> Result<u64> {
        let (sold, total) = (books.metadata()?.len(), self.tickets);
        ensure!(sold <= total, "{sold} of {total} tickets are sold");
        Ok(sold)
    }
}

/// Applies `event` to node `at`. `open` is the command that makes a new process start selling.
fn disturb(shop: &mut Shop, event: Event, at: usize, open: &str) -> Result<()> {
    let seller = &mut shop.sellers[at];
    match event {
        Event::Kill => drop(seller.kill()?),
        Event::Redeploy => {
            drop(seller.child.stdin.take());
            ensure!(seller.end()?.success(), "a seller failed to stop");
        }
        Event::Pause => {
            signal(seller.child.id(), "STOP")?;
            sleep(Duration::from_secs(2));
            return Ok(signal(seller.child.id(), "CONT")?);
        }
        // A recount may fail while a node is reconnecting. The next one then makes up for it.
        Event::Recount => return shop.ask(at, "recount").map(drop),
        Event::FailedRecount => return shop.ask(at, "recount without records").map(drop),
    }
    shop.sellers[at] = shop.start(at)?;
    shop.await_ready(at)?;
    shop.expect(at, open, "open")
}
