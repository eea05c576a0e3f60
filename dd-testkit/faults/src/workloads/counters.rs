//! All nodes increment counters. Node 0 drains the odd ones with `GETDEL`, and a concurrent
//! increment must survive that exactly once.

use super::Workload;
use crate::client::{Client, Step};
use crate::history::Write;

const COUNTERS: usize = 6;

pub(super) struct Counters;

impl Workload for Counters {
    /// The last value that this connection saw of each counter.
    type Session = [i64; COUNTERS];

    const CHECKS: &[&str] = &["went back", "counted twice", "lost increments"];

    async fn step(&self, client: &mut Client, last: &mut Self::Session) -> Step {
        let key = client.rng.below(COUNTERS);
        let is_drained = key % 2 == 1;
        if client.node == 0 && is_drained && client.rng.chance(30) {
            client
                .write("drain", key as u64, &format!("GETDEL count:{key}"))
                .await?;
            return Ok(());
        }
        let total = client
            .write("count", key as u64, &format!("INCR count:{key}"))
            .await?;
        let total = total.integer();
        client.expect(is_drained || total > last[key], "went back", (key, total));
        last[key] = total;
        Ok(())
    }

    async fn check(&self, client: &mut Client, _: &mut Self::Session) -> Step {
        let history = client.history.clone();
        for key in 0..COUNTERS as u64 {
            let left = client.call(&format!("GET count:{key}")).await?.item();
            let of_key = |writes: Vec<Write>| writes.into_iter().filter(|write| write.item == key);
            let drained = |writes| {
                of_key(writes)
                    .filter_map(|write| write.reply)
                    .map(|reply| reply.item())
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
