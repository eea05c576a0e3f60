//! All nodes increment counters, by 1 or by a computed float. Node 0 drains the odd ones with
//! `GETDEL`, and a concurrent increment must survive that exactly once.

use super::Workload;
use crate::client::{Client, Step};
use crate::history::Write;
use crate::resp::Value;

/// A number that always grows by the same amount.
struct Counter {
    /// The command that increments it, with `{}` in place of `amount` if it takes one.
    add: &'static str,
    read: &'static str,
    amount: f64,
}

const COUNTERS: [Counter; 6] = [
    Counter::new("INCR count:0", "GET count:0", 1.0),
    Counter::new("INCR count:1", "GET count:1", 1.0),
    Counter::new("HINCRBYFLOAT count:2 f {}", "HGET count:2 f", 0.1 + 0.2),
    Counter::new("INCRBYFLOAT count:3 {}", "GET count:3", 1.0 / 3.0),
    Counter::new("ZINCRBY count:4 {} m", "ZSCORE count:4 m", 1.0 / 7.0),
    Counter::new("INCRBYFLOAT count:5 {}", "GET count:5", 2.0 / 3000.0),
];
/// The documented maximum for the rounding error of one increment.
const MAX_ERROR: f64 = 5e-10;

impl Counter {
    const fn new(add: &'static str, read: &'static str, amount: f64) -> Self {
        Self { add, read, amount }
    }

    /// Returns the number of increments that add up to `total`.
    fn increments(&self, client: &Client, total: &Value) -> u64 {
        let total = match total {
            Value::Text(text) => text.parse().expect("expected a number"),
            other => other.integer() as f64,
        };
        let count = (total / self.amount).round();
        let is_sum = (total - count * self.amount).abs() <= count * MAX_ERROR;
        client.expect(is_sum, "not a sum of increments", (self.read, total));
        count as u64
    }
}

pub(super) struct Counters;

impl Workload for Counters {
    /// The number of increments that this connection last saw in each counter.
    type Session = [u64; COUNTERS.len()];

    const CHECKS: &[&str] = &[
        "went back",
        "counted twice",
        "lost increments",
        "not a sum of increments",
    ];

    async fn step(&self, client: &mut Client, last: &mut Self::Session) -> Step {
        let key = client.rng.below(COUNTERS.len());
        let is_drained = key % 2 == 1;
        if client.node == 0 && is_drained && client.rng.chance(30) {
            client
                .write("drain", key as u64, &format!("GETDEL count:{key}"))
                .await?;
            return Ok(());
        }
        let counter = &COUNTERS[key];
        let add = counter.add.replace("{}", &counter.amount.to_string());
        let total = client.write("count", key as u64, &add).await?;
        let total = counter.increments(client, &total);
        client.expect(is_drained || total > last[key], "went back", (key, total));
        last[key] = total;
        Ok(())
    }

    async fn check(&self, client: &mut Client, _: &mut Self::Session) -> Step {
        let history = client.history.clone();
        for (key, counter) in (0..).zip(&COUNTERS) {
            let left = client.call(counter.read).await?;
            let left = counter.increments(client, &left);
            let of_key = |writes: Vec<Write>| writes.into_iter().filter(|write| write.item == key);
            let drained = |writes| {
                of_key(writes)
                    .filter_map(|write| write.reply)
                    .map(|reply| counter.increments(client, &reply))
                    .sum::<u64>()
            };

            let most = of_key(history.attempted("count")).count() as u64;
            let total = left + drained(history.always_visible("drain"));
            client.expect(total <= most, "counted twice", (key, total, most));

            // A drain without a reply may have taken any amount.
            let is_unknown = of_key(history.attempted("drain")).any(|drain| drain.reply.is_none());
            let excuse = is_unknown.then_some("a GETDEL got no reply");
            let least = of_key(history.durable("count")).count() as u64;
            let total = left + drained(history.attempted("drain"));
            let example = (key, total, least);
            client.expect_unless(excuse, total >= least, "lost increments", example);
        }
        Ok(())
    }
}
