//! Measures a ticket sale on three node processes, while one is killed and another is partitioned.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_testkit::Relay;
use dd_testkit::process::{Process, signal};

use super::report::{About, Column, Output, Report, cells, number, text};
use super::threads;

const NODES: usize = 3;
const ALL: [usize; NODES] = [0, 1, 2];

const COLUMNS: [Column; 4] = [
    text("", 62),
    number("tickets", "", 0),
    number("took", "s", 3),
    number("a second", "", 0),
];

/// Sell tickets on three nodes through a crash and a partition: how many are sold, and how many are
/// unavailable for how long
#[derive(Debug, Args)]
pub(crate) struct Budget {
    /// Number of tickets
    #[arg(long, default_value_t = 10_000)]
    tickets: u64,
    /// Buyers per second at each node
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Run this older sell-tickets binary on the third node, for a cluster of mixed versions
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
}

/// The seller processes and the relays that connect them.
struct Shop {
    program: PathBuf,
    /// An older seller binary to run on the last node instead of `program`, to test mixed versions.
    before: Option<PathBuf>,
    relays: Vec<(SocketAddr, Relay)>,
    sellers: Vec<Process>,
}

/// The number of tickets sold and the time of the last sale.
type Sold = (u64, Instant);

impl Budget {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!("{} tickets, sold on three nodes", self.tickets),
            counted: format!(
                "Three node processes over QUIC on loopback, each with {} buyers per second who \
                 record their purchases. One node is killed while selling and restarts. Later, \
                 one is partitioned and its buyers leave after ten more tickets. Locked: tickets \
                 that nobody can buy, and for how long. At the end, the stock is recounted from \
                 the buyers' records. The partition is then repeated with a plain counter. The \
                 last rows show sequential calls per second on one node.",
                self.rate
            ),
            columns: &COLUMNS,
        });
        let mut shop = Shop::open(self.before.clone())?;
        let total = self.tickets;
        shop.count(0, total)?;
        let pause = Duration::from_secs(1) / self.rate.max(1);

        let began = Instant::now();
        let (mut sold, _) = shop.sell(&ALL, "buy", total / 10, pause)?;
        let victim = shop.sellers[1].child.id();
        let killed = spawn(move || {
            sleep(pause * u32::try_from(total / 20).unwrap_or(u32::MAX));
            signal(victim, "KILL").map(|()| Instant::now())
        });
        sold += shop.sell(&ALL, "buy", total / 10, pause)?.0;
        let Ok(killed) = killed.join() else {
            bail!("no node was killed")
        };
        let killed = killed?;
        shop.sellers[1] = shop.start(1)?;
        shop.await_ready(1)?;

        shop.cut_off(2, true);
        let cut = Instant::now();
        let (alone, _) = shop.sell(&[2], "buy", 10, pause)?;
        sold += alone + shop.sell_out(&[0, 1], pause)?.0;
        shop.cut_off(2, false);
        let (late, locked) = shop.sell_out(&ALL, pause)?;
        sold += late;
        ensure!(sold <= total, "{sold} of {total} tickets are sold");

        let (lost, counting) = (total - sold, Instant::now());
        shop.count(0, lost)?;
        let counted = Instant::now();
        sold += shop.sell_out(&ALL, pause)?.0;
        let took = Some(began.elapsed().as_secs_f64());
        ensure!(sold == total, "{sold} of {total} tickets are sold");
        let none = None::<f64>;
        let seconds = |from, to: Instant| Some(to.duration_since(from).as_secs_f64());
        report.row(cells!["sold in total", sold, took, none])?;
        let what = "leased by the killed process: locked until the recount";
        report.row(cells![what, lost, seconds(killed, counted), none])?;
        report.row(cells![
            "the recount",
            lost,
            seconds(counting, counted),
            none
        ])?;
        let what = "sold by the partitioned node";
        report.row(cells![what, alone, none, none])?;
        let what = "the rest of its lease: locked until healing";
        report.row(cells![what, late, seconds(cut, locked), none])?;

        shop.ask(0, &format!("put plain {total}"))?;
        // Let the stock replicate to all nodes before the partition.
        sleep(Duration::from_secs(1));
        let (mut sold, _) = shop.sell(&ALL, "buy plain", total / 10, Duration::ZERO)?;
        shop.cut_off(2, true);
        sold += shop.sell(&ALL, "buy plain", total, Duration::ZERO)?.0;
        shop.cut_off(2, false);
        let what = "sold with a plain `PnCounter` in the same partition";
        report.row(cells![what, sold, none, none])?;

        let rates = shop.ask(0, "rates")?;
        let rates = rates.split_once(' ').context("expected two rates")?;
        let row =
            |what: &str, rate: &str| anyhow::Ok(cells![what, none, none, rate.parse::<f64>()?]);
        report.row(row("spends on one node", rates.0)?)?;
        report.row(row(
            "increments of a plain `PnCounter` on one node",
            rates.1,
        )?)?;
        Ok(report)
    }
}

impl Shop {
    fn open(before: Option<PathBuf>) -> Result<Self> {
        let mut shop = Self {
            program: build("sell-tickets", Profile::current())?,
            before,
            relays: threads::relays(NODES, None)?,
            sellers: Vec::new(),
        };
        for at in 0..NODES {
            let seller = shop.start(at)?;
            shop.sellers.push(seller);
        }
        (0..NODES).try_for_each(|at| shop.await_ready(at))?;
        Ok(shop)
    }

    fn start(&self, at: usize) -> Result<Process> {
        let before = self.before.as_ref().filter(|_| at == NODES - 1);
        let program: &Path = before.unwrap_or(&self.program);
        let (listen, relay) = &self.relays[at];
        let mut command = Command::new(program);
        command.arg(threads::name(at)).arg(listen.to_string());
        command.arg(relay.address.to_string());
        for (other, (_, relay)) in self.relays.iter().enumerate().filter(|(o, _)| *o != at) {
            command.arg(format!("{}={}", threads::name(other), relay.address));
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Process::start(&mut command, Some).context("starting a seller")
    }

    fn await_ready(&mut self, at: usize) -> Result<()> {
        let output_text = self.sellers[at].line()?;
        ensure!(
            output_text == "ready",
            "unexpected response from a seller: {output_text}"
        );
        Ok(())
    }

    fn ask(&mut self, at: usize, line: &str) -> Result<String> {
        self.sellers[at].say(line)?;
        Ok(self.sellers[at].line()?)
    }

    /// Sends `line` to node `at`, and fails unless it responds with `expected`.
    fn expect(&mut self, at: usize, line: &str, expected: &str) -> Result<()> {
        let response = self.ask(at, line)?;
        ensure!(
            response == expected,
            "unexpected response from a seller: {response}"
        );
        Ok(())
    }

    fn cut_off(&self, at: usize, cut: bool) {
        for other in (0..NODES).filter(|other| *other != at) {
            self.relays[at].1.set_cut(other, cut);
            self.relays[other].1.set_cut(at, cut);
        }
    }

    /// Recounts the stock on node `at`. No sales are in progress, so `left` is exact.
    fn count(&mut self, at: usize, left: u64) -> Result<()> {
        self.expect(at, "count", "left?")?;
        self.expect(at, &left.to_string(), "counted")
    }

    /// Sends `buyers` sequential purchases to each node in `at`. Stops at a node as soon as it
    /// refuses one.
    fn sell(&mut self, at: &[usize], line: &str, buyers: u64, pause: Duration) -> Result<Sold> {
        let sellers = self.sellers.iter_mut().enumerate();
        let sellers = sellers.filter(|(seller, _)| at.contains(seller));
        let sales = std::thread::scope(|scope| {
            let sales = sellers.map(|(_, seller)| scope.spawn(|| buy(seller, line, buyers, pause)));
            let sales: Vec<_> = sales.collect();
            let sales = sales.into_iter().map(|sale| sale.join().ok());
            sales.collect::<Option<Vec<_>>>()
        });
        let sales = sales.context("a buyer panicked")?;
        let last = sales.iter().map(|(_, last)| *last).max();
        let sold = sales.iter().map(|(sold, _)| sold).sum();
        Ok((sold, last.context("no sellers")?))
    }

    /// Sells until none of the nodes in `at` can sell another ticket.
    fn sell_out(&mut self, at: &[usize], pause: Duration) -> Result<Sold> {
        let mut all = (0, Instant::now());
        loop {
            let (sold, last) = self.sell(at, "buy", u64::MAX, pause)?;
            if sold == 0 {
                return Ok(all);
            }
            all = (all.0 + sold, last);
        }
    }
}

fn buy(seller: &mut Process, line: &str, buyers: u64, pause: Duration) -> Sold {
    let mut last = Instant::now();
    let mut next = last;
    for sold in 0..buyers {
        sleep(next.saturating_duration_since(Instant::now()));
        next += pause;
        let output_text = seller.say(line).and_then(|()| seller.line());
        if output_text.is_ok_and(|output_text| output_text == "sold") {
            last = Instant::now();
        } else {
            return (sold, last);
        }
    }
    (buyers, last)
}
