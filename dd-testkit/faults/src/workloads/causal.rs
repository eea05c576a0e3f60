//! Reads are causally consistent unless the node reports that it is syncing.
//!
//! Each client increments its counter and writes down the counters that it sees. Any node that
//! shows this record must show counters that are at least as high.

use super::Workload;
use crate::client::{Client, Step};
use crate::resp::Value;

pub(super) struct Causal;

impl Workload for Causal {
    type Session = ();

    const CHECKS: &[&str] = &["effect before its cause"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let node = client.node;
        let nodes = client.world().machines.len();
        client
            .write("cause", 0, &format!("INCR z:cause:{node}"))
            .await?;

        let keys = |prefix| {
            (0..nodes)
                .map(|node| format!(" {prefix}:{node}"))
                .collect::<String>()
        };
        // A pipeline runs without interruption, so the `syncing` field of `INFO` describes the
        // moment of the reads.
        let reads = format!(
            "MGET{}\nMGET{}\nINFO replication",
            keys("z:cause"),
            keys("a:effect")
        );
        let replies = client.pipeline(&reads).await?;
        let causes: Vec<u64> = replies[0].array().iter().map(Value::item).collect();
        client.world().count("causal reads", 1);
        let is_syncing = replies[2].text().contains("syncing:1");
        let excuse = is_syncing.then_some("the node reports that it is syncing");
        for effect in replies[1].array() {
            let needed = effect
                .text()
                .split_terminator(',')
                .flat_map(str::parse::<u64>);
            let is_ordered = needed.zip(&causes).all(|(needed, seen)| needed <= *seen);
            let example = (effect, &causes);
            client.expect_unless(excuse, is_ordered, "effect before its cause", example);
        }
        if is_syncing {
            return Ok(());
        }

        let seen: String = causes.iter().map(|count| format!("{count},")).collect();
        client
            .write("effect", 0, &format!("SET a:effect:{node} {seen}"))
            .await?;
        Ok(())
    }
}
