//! All nodes change one sorted set and one consumer group. Replies that come from a node's cached
//! indexes must always agree with the stored values.

use std::collections::BTreeMap;

use super::Workload;
use crate::client::{Client, Step};
use crate::resp::Value;

/// Number of possible members of the sorted set. It is well above the size at which the server
/// starts to cache an index.
const MEMBERS: usize = 200;
const CONSUMERS: usize = 4;
/// Starts a transaction that first creates the consumer group. If the group exists, only that
/// command fails, and the transaction still runs.
const BEGIN: &str = "MULTI\nXGROUP CREATE backlog group 0 MKSTREAM\n";

pub(super) struct Indexes;

/// Returns the members and scores in a flat reply, which alternates between them.
fn scores(reply: &Value) -> Vec<(u64, &str)> {
    let pairs = reply.array().chunks(2);
    pairs.map(|pair| (pair[1].item(), pair[0].text())).collect()
}

async fn compare(client: &mut Client) -> Step {
    let commands = format!(
        "{BEGIN}ZRANGE ranking 0 -1 WITHSCORES\nZSCAN ranking 0 COUNT 1000\n\
         XPENDING backlog group\nXPENDING backlog group - + 100000\nEXEC"
    );
    let replies = client.call(&commands).await?;
    let replies = &replies.array()[1..];

    let (ranked, mut stored) = (scores(&replies[0]), scores(&replies[1].array()[1]));
    stored.sort_unstable();
    client.expect(ranked == stored, "a stale ranking", (&ranked, &stored));

    let counts = replies[2].array()[3].array().iter().map(Value::array);
    let counts: BTreeMap<_, _> = counts
        .map(|pair| (pair[0].text(), pair[1].item()))
        .collect();
    let mut stored = BTreeMap::new();
    for entry in replies[3].array() {
        *stored.entry(entry.array()[1].text()).or_insert(0) += 1;
    }
    client.expect(counts == stored, "stale pending counts", (&counts, &stored));
    Ok(())
}

impl Workload for Indexes {
    type Session = ();

    const CHECKS: &[&str] = &["a stale ranking", "stale pending counts"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let mut commands = BEGIN.to_owned();
        for _ in 0..2 {
            let member = client.rng.below(MEMBERS);
            commands += &format!("ZINCRBY ranking 1 m{member}\nXADD backlog * item 0\n");
        }
        let (member, consumer) = (client.rng.below(MEMBERS), client.rng.below(CONSUMERS));
        commands += &format!("XREADGROUP GROUP group c{consumer} COUNT 10 STREAMS backlog >\n");
        commands += &match client.rng.below(40) {
            0 => format!("XGROUP DELCONSUMER backlog group c{consumer}"),
            1..10 => format!("XAUTOCLAIM backlog group c{consumer} 0 0 COUNT 3 JUSTID"),
            _ => format!("ZREM ranking m{member}"),
        };
        client.call(&(commands + "\nEXEC")).await?;
        match client.rng.chance(4) {
            true => compare(client).await,
            false => Ok(()),
        }
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        compare(client).await
    }
}
