//! A HyperLogLog counts what any node added.

use super::Workload;
use crate::client::{Client, Step};

pub(super) struct HyperLogLog;

impl Workload for HyperLogLog {
    type Session = ();

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let item = client.new_item();
        client
            .write("add", item, &format!("PFADD hll {item}"))
            .await
            .map(drop)
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let history = client.history.clone();
        let count = client.call("PFCOUNT hll").await?.item();
        let most = history.attempted("add").len() as u64;
        // The standard error is 0.81 %.
        client.expect(
            count <= most + most / 25 + 2,
            "counts too many",
            (count, most),
        );

        // An add that changed nothing may rely on a write that a crash was allowed to lose.
        let added = history.surely_changed("add");
        let items: String = added.iter().map(|item| format!(" {item}")).collect();
        let changed = client.call(&format!("PFADD hll{items}")).await?;
        client.expect(changed.integer() == 0, "lost", count);
        Ok(())
    }
}
