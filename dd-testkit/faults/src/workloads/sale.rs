//! Through the Rust API: a stock is never oversold, and a healthy cluster sells all of it.

use std::cell::Cell;
use std::time::Duration;

use dd_store::{Budgets, OpenBudgets, ReserveError, Store};
use tokio::time::sleep;

use super::Workload;
use crate::client::{Client, Interrupted, Step};

const TICKETS: Budgets = Budgets::stock("sale/");
/// The stocks and their sizes. The first two sell out during the faults, and the last does not.
const STOCKS: [(&str, u64); 3] = [("small", 60), ("medium", 250), ("large", 5000)];
/// Time after which a cluster without faults must not refuse an order that fits.
const HEALTHY_AFTER: Duration = Duration::from_secs(15);

/// The application's own records of one stock.
#[derive(Default)]
struct Books {
    sold: Cell<u64>,
    /// Reserved units whose sale was neither recorded nor cancelled, because the client gave up or
    /// its node stopped. They stay unavailable until the stock is recounted.
    abandoned: Cell<u64>,
}

#[derive(Default)]
pub(super) struct Sale {
    books: [Books; STOCKS.len()],
}

fn open(store: &Store) -> Option<OpenBudgets> {
    store.budgets(&TICKETS).ok()
}

impl Sale {
    fn unsold(&self, stock: usize) -> u64 {
        STOCKS[stock].1.saturating_sub(self.books[stock].sold.get())
    }

    /// Reserves `units`, and after `delay` either records the sale or cancels it.
    async fn order(
        &self,
        client: &Client,
        store: &Store,
        (stock, units): (usize, u64),
        delay: Duration,
        is_cancelled: bool,
    ) -> Result<(), ReserveError> {
        let ((name, size), books) = (STOCKS[stock], &self.books[stock]);
        let permit = store.budgets(&TICKETS)?.reserve(name, units).await?;
        books.abandoned.update(|abandoned| abandoned + units);
        sleep(delay).await;
        // A service finishes no more sales once its node has stopped or left.
        store.token()?;
        if is_cancelled {
            permit.cancel()?;
        } else {
            books.sold.update(|sold| sold + units);
            permit.commit();
            let sold = books.sold.get();
            client.expect(sold <= size, "oversold", (name, sold));
            client.world().count("tickets sold", units);
        }
        books.abandoned.update(|abandoned| abandoned - units);
        Ok(())
    }

    /// Recounts `stock` from the application's sales records, or with a closure that fails. Returns
    /// `true` on success.
    async fn count(&self, client: &Client, stock: usize, has_books: bool) -> Step<bool> {
        let count = async |store: &Store| {
            let books = async || has_books.then(|| self.unsold(stock)).ok_or(());
            open(store)?.try_count(STOCKS[stock].0, books).await.ok()
        };
        let is_counted = client.with_store(count).await?.is_some();
        client.world().count("stock counts", u64::from(is_counted));
        Ok(is_counted)
    }

    /// Buys all but `unavailable` units of `stock`, on all nodes in turn. No order may be refused.
    async fn sell_out(&self, client: &mut Client, stock: usize, unavailable: u64) -> Step {
        while let left @ 1.. = self.unsold(stock).saturating_sub(unavailable) {
            client.node = (client.node + 1) % client.world().size;
            let order = (stock, left.div_ceil(2));
            let buy = async |store: &Store| {
                self.order(client, store, order, Duration::ZERO, false)
                    .await
            };
            let outcome = client.with_store(buy).await?;
            let failure = "a healthy cluster refused an order that fits";
            let example = (STOCKS[stock].0, order.1, left, &outcome);
            client.expect(outcome.is_ok(), failure, example);
            if outcome.is_err() {
                break;
            }
        }
        Ok(())
    }
}

impl Workload for Sale {
    /// Whether the client's process has created the stocks.
    type Session = bool;

    const CHECKS: &[&str] = &[
        "oversold",
        "a healthy cluster refused an order that fits",
        "units are unreachable in a healthy cluster",
        "a healthy cluster failed to count",
        "an empty stock is not sold out",
    ];

    async fn step(&self, client: &mut Client, has_created: &mut bool) -> Step {
        if !*has_created {
            let create = async |store: &Store| {
                for (name, size) in STOCKS {
                    open(store)?.create(name, size).await.ok()?;
                }
                Some(())
            };
            *has_created = client.with_store(create).await?.is_some();
            return Ok(());
        }
        let stock = client.rng.below(STOCKS.len());
        if client.rng.chance(2) {
            let has_books = client.rng.chance(70);
            return self.count(client, stock, has_books).await.map(drop);
        }
        let units = match client.rng.chance(5) {
            true => STOCKS[stock].1 + 1,
            false => client.rng.range(1, 4) as u64,
        };
        let delay = Duration::from_millis(client.rng.below(300) as u64);
        let is_cancelled = client.rng.chance(15);
        let buy = async |store: &Store| {
            self.order(client, store, (stock, units), delay, is_cancelled)
                .await
        };
        // Any refusal is allowed during the faults.
        client.with_store(buy).await.map(drop)
    }

    async fn check(&self, client: &mut Client, _: &mut bool) -> Step {
        // One client buys on all nodes, so that it knows exactly how many units are left.
        if client.node != 0 {
            return Ok(());
        }
        sleep(HEALTHY_AFTER).await;
        let status = client.with_store(async |store| store.status()).await?;
        let stocks = status
            .map_err(|error| Interrupted::Refused(error.to_string()))?
            .stocks;
        client.expect_none(
            "units are unreachable in a healthy cluster",
            &stocks.unreachable,
        );
        for (stock, (name, _)) in STOCKS.iter().enumerate() {
            let key = format!("sale/{name}");
            if !stocks.uncounted.contains(&key) {
                let written_off = stocks.written_off.iter().find(|(of, _)| *of == key);
                let written_off = written_off.map_or(0, |(_, units)| *units);
                let unavailable = written_off + self.books[stock].abandoned.get();
                self.sell_out(client, stock, unavailable).await?;
                client.world().count("stocks sold out without a count", 1);
            }
            let is_counted = self.count(client, stock, true).await?;
            client.expect(is_counted, "a healthy cluster failed to count", name);
            self.sell_out(client, stock, 0).await?;
            let buy = async |store: &Store| {
                self.order(client, store, (stock, 1), Duration::ZERO, false)
                    .await
            };
            let last = client.with_store(buy).await?;
            let is_sold_out = last == Err(ReserveError::SoldOut { until: None });
            client.expect(is_sold_out, "an empty stock is not sold out", last);
        }
        Ok(())
    }
}
