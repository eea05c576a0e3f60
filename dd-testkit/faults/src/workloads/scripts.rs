//! A Lua script stores a document, indexes it and counts it. Every node sees these writes together,
//! and the increments and entries of all nodes are kept.

use std::collections::BTreeSet;

use super::Workload;
use super::deliveries::Deliveries;
use super::payload::{item_of, payload};
use crate::client::{Client, Step};
use crate::history::items;
use crate::resp::Value;

/// The keys are spread over the key space, so that a sync reaches them at different times.
const KEYS: &str = "3 a:script:count m:script:documents z:script:index";
/// Returns the stored size of the document, which shows that the script reads its own writes.
const STORE: &str = "
    redis.call('INCR', KEYS[1])
    redis.call('HSET', KEYS[2], ARGV[1], ARGV[2])
    redis.call('SADD', KEYS[3], ARGV[1])
    return redis.call('HSTRLEN', KEYS[2], ARGV[1])";
/// Returns the number of documents according to each key.
const COUNT: &str = "
    local count = tonumber(redis.call('GET', KEYS[1]) or 0)
    return {count, redis.call('HLEN', KEYS[2]), redis.call('SCARD', KEYS[3])}";

#[derive(Default)]
pub(super) struct Scripts(Deliveries);

/// Returns `script` as one argument of a command.
fn argument(script: &str) -> String {
    let digits = script.bytes().map(|byte| format!("{byte:02x}"));
    format!("hex:{}", digits.collect::<String>())
}

/// The digests of [`STORE`] and [`COUNT`], once the node has been sent them.
type Digests = Option<[String; 2]>;

async fn load(client: &mut Client, digests: &mut Digests) -> Step<[String; 2]> {
    if let Some(digests) = digests {
        return Ok(digests.clone());
    }
    let [store, count] = [STORE, COUNT].map(argument);
    let commands = format!("SCRIPT LOAD {store}\nSCRIPT LOAD {count}");
    let replies = client.pipeline(&commands).await?;
    let loaded = [0, 1].map(|script| replies[script].text().to_owned());
    Ok(digests.insert(loaded).clone())
}

async fn check_counts(client: &mut Client, digest: &str) -> Step {
    let counts = client.call(&format!("EVALSHA_RO {digest} {KEYS}")).await?;
    let are_equal = counts.array().windows(2).all(|pair| pair[0] == pair[1]);
    client.expect(are_equal, "half a script", &counts);
    Ok(())
}

impl Workload for Scripts {
    type Session = Digests;

    const CHECKS: &[&str] = &[
        "a script did not read its own write",
        "a script's write did not arrive",
        "half a script",
        "lost",
    ];

    async fn step(&self, client: &mut Client, digests: &mut Digests) -> Step {
        let [store, count] = load(client, digests).await?;
        if client.rng.chance(40) {
            let (item, start) = (client.new_item(), client.world().now());
            let document = payload(item);
            let command = format!("EVALSHA {store} {KEYS} {item} {document}");
            let size = client.write("add", item, &command).await?.item();
            let failure = "a script did not read its own write";
            client.expect(size == document.len() as u64, failure, (item, size));
            self.0.record(client, item, start);
        }
        for write in self.0.take_due(client) {
            let find = format!("SISMEMBER z:script:index {}", write.item);
            let has_arrived = client.call(&find).await? == Value::Integer(1);
            let excuse = write.excuse(client, client.node);
            let failure = "a script's write did not arrive";
            client.expect_unless(excuse, has_arrived, failure, write);
        }
        check_counts(client, &count).await
    }

    async fn check(&self, client: &mut Client, digests: &mut Digests) -> Step {
        let [_, count] = load(client, digests).await?;
        check_counts(client, &count).await?;
        let documents = client.call("HVALS m:script:documents").await?;
        let stored = documents.array().iter().map(|it| item_of(it.text()));
        let stored: BTreeSet<u64> = stored.collect();
        client.expect_none("lost", &items(client.history.durable("add")) - &stored);
        Ok(())
    }
}
