//! Checks that a HyperLogLog counts the items added on every node, even while it is converted to
//! its packed format.

use super::Workload;
use crate::client::{Client, Step};
use crate::history::Write;

/// Number of items per write. It is high enough that each chunk of registers is rewritten many
/// times in a run.
const BATCH: u64 = 16;

pub(super) struct HyperLogLog;

/// Returns the elements to add in the write identified by `item`, each preceded by a space.
fn batch(item: u64) -> String {
    (0..BATCH).map(|n| format!(" {item}.{n}")).collect()
}

impl Workload for HyperLogLog {
    type Session = ();

    const CHECKS: &[&str] = &["counts too many", "lost"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.rng.chance(2) {
            return client.call("PFMERGE hll").await.map(drop);
        }
        let item = client.new_item();
        let command = format!("PFADD hll{}", batch(item));
        client.write("add", item, &command).await.map(drop)
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let history = client.history.clone();
        let items = |writes: Vec<Write>| -> String {
            writes.iter().map(|write| batch(write.item)).collect()
        };
        let (attempted, durable) = (history.attempted("add"), history.durable("add"));
        let all = format!("hll:all:{}", client.node);
        let count_all = format!("PFADD {all}{}\nPFCOUNT {all}", items(attempted));
        let most = client.call(&count_all).await?.item();
        let with_all = client.call(&format!("PFCOUNT hll {all}")).await?.item();
        client.expect(with_all == most, "counts too many", (with_all, most));

        let count = client.call("PFCOUNT hll").await?.item();
        let add_again = format!("PFADD hll{}\nPFCOUNT hll", items(durable));
        let after = client.call(&add_again).await?.item();
        client.expect(after == count, "lost", (count, after));
        Ok(())
    }
}
