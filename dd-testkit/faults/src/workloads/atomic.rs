//! Transactions of up to 256 keys are never seen half-applied, on any node.
//!
//! Transfers keep the sum of the accounts at 0, and each `MSET` gives all its keys one value.

use super::Workload;
use crate::client::{Client, Step};
use crate::resp::Value;

/// Accounts are spread over the key space, so that a sync reaches them at different times.
const ACCOUNTS: [&str; 4] = ["a:account", "k:account", "p:account", "z:account"];
/// Number of keys in an `MSET`. The command has more than 256 arguments.
const GROUP_SIZE: usize = 130;

pub(super) struct Atomic;

fn group() -> impl Iterator<Item = String> {
    (0..GROUP_SIZE).map(|index| format!("{}:group:{index}", ["b", "y"][index % 2]))
}

impl Workload for Atomic {
    type Session = ();

    const CHECKS: &[&str] = &["half a transfer", "half an MSET"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let item = client.new_item();
        if client.rng.chance(2) {
            let pairs: String = group().map(|key| format!(" {key} {item}")).collect();
            client.write("mset", item, &format!("MSET{pairs}")).await?;
        } else if client.rng.chance(50) {
            let mut accounts = ACCOUNTS;
            client.rng.shuffle(&mut accounts);
            let [from, to, ..] = accounts;
            // A few transactions have more than 256 commands, still on two keys.
            let repeats = if client.rng.chance(3) { 130 } else { 1 };
            let transfer = format!("DECRBY {from} {item}\nINCRBY {to} {item}\n").repeat(repeats);
            client
                .write("transfer", item, &format!("MULTI\n{transfer}EXEC"))
                .await?;
        }
        self.check(client, &mut ()).await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let balances = client.call(&format!("MGET {}", ACCOUNTS.join(" "))).await?;
        let sum: i64 = balances.array().iter().map(Value::integer).sum();
        client.expect(sum == 0, "half a transfer", &balances);

        // Every 13th key, which includes both prefixes.
        let keys: Vec<String> = group().step_by(13).collect();
        let values = client.call(&format!("MGET {}", keys.join(" "))).await?;
        let are_equal = values.array().windows(2).all(|pair| pair[0] == pair[1]);
        client.expect(are_equal, "half an MSET", &values);
        Ok(())
    }
}
