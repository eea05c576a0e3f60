//! All nodes push jobs to a list, and the worker on node 0 takes each job once.

use std::collections::BTreeSet;

use super::{Workload, duplicates};
use crate::client::{Client, Step};
use crate::history::{Write, items};
use crate::resp::Value;

/// Maximum number of jobs in one `LPOP`.
const BATCH_SIZE: usize = 8;

pub(super) struct Queue;

fn jobs(takes: &[Write]) -> impl Iterator<Item = u64> {
    let replies = takes.iter().filter_map(|take| take.reply.as_ref());
    replies.flat_map(Value::array).map(Value::item)
}

impl Workload for Queue {
    type Session = ();

    const CHECKS: &[&str] = &["lost", "taken twice"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let item = client.new_item();
        client
            .write("add", item, &format!("RPUSH queue {item}"))
            .await?;
        if client.node == 0 {
            client
                .write("take", 0, &format!("LPOP queue {BATCH_SIZE}"))
                .await?;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let queue = client.call("LRANGE queue 0 -1").await?;
        let left = || queue.array().iter().map(Value::item);
        let history = client.history.clone();
        let takes = history.attempted("take");
        let found: BTreeSet<u64> = jobs(&takes).chain(left()).collect();
        // A pop whose reply was lost may have taken a whole batch.
        let unknown = BATCH_SIZE * takes.iter().filter(|take| take.reply.is_none()).count();
        let missing = &items(history.durable("add")) - &found;
        client.expect_none("lost", missing.into_iter().skip(unknown));
        client.expect_none(
            "taken twice",
            duplicates(jobs(&history.always_visible("take")).chain(left())),
        );
        Ok(())
    }
}
