//! Transactions of up to 256 keys are never seen half-applied, on any node.
//!
//! Transfers keep the sum of the accounts at 0, and each `MSET` gives all its keys one value.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dd_store::types::PnCounter;
use dd_store::{Key, Store};
use dd_testkit::Rng;
use tokio::time::sleep;

use super::export::exported_strings;
use super::handles::interruption;
use super::{Workload, write_burst};
use crate::client::{Client, Step};
use crate::resp::Value;
use crate::world::Phase;

/// Accounts are spread over the key space, so that a sync reaches them at different times.
const ACCOUNTS: [&str; 4] = ["a:account", "k:account", "p:account", "z:account"];
/// Number of keys in an `MSET`. The command has more than 256 arguments.
const GROUP_SIZE: usize = 130;
/// Number of writes between two exports.
const WRITES_PER_EXPORT: usize = 32;
/// How long a peer is watched while it receives a burst. The slowest network needs this long.
const SYNC_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Atomic {
    /// Whether a burst was written. Every run has one, because only a long sync can split a
    /// transaction.
    has_burst: Cell<bool>,
}

fn group() -> impl Iterator<Item = String> {
    (0..GROUP_SIZE).map(|index| format!("{}:group:{index}", ["b", "y"][index % 2]))
}

fn wallet(index: usize) -> Key<PnCounter> {
    Key::of(format!("wallet:{index}"))
}

/// Moves one unit from the first wallet to the wallet `to`, through the Rust API.
async fn pay(client: &Client, to: usize) -> Step {
    let transfer = async |store: &Store| {
        store.update_together(|tx| {
            tx.edit(&wallet(0)).add(-1);
            tx.edit(&wallet(to)).add(1);
        })
    };
    client.with_store(transfer).await?.map_err(interruption)
}

async fn check_wallets(client: &Client) -> Step {
    let read = async |store: &Store| {
        store.update_together(|tx| [0, 1, 2].map(|index| tx.view(&wallet(index)).value()))
    };
    let balances = client.with_store(read).await?.map_err(interruption)?;
    let sum: i128 = balances.iter().sum();
    client.expect(sum == 0, "half a transfer during a sync", balances);
    Ok(())
}

/// Checks that an export has whole transactions, and the accounts that a client has just seen.
async fn check_export(client: &Client, has_accounts: bool) -> Step {
    let strings = exported_strings(client).await?;
    let balances = ACCOUNTS.map(|key| strings.get(key.as_bytes())?.parse::<i64>().ok());
    let values: BTreeSet<_> = group().map(|key| strings.get(key.as_bytes())).collect();
    let is_whole = balances.iter().flatten().sum::<i64>() == 0
        && (!has_accounts || balances.iter().any(Option::is_some))
        && values.len() == 1;
    client.expect(
        is_whole,
        "half a transaction in an export",
        (balances, values),
    );
    Ok(())
}

impl Workload for Atomic {
    type Session = ();

    const CHECKS: &[&str] = &[
        "half a transfer",
        "half a transfer during a sync",
        "half an MSET",
        "half a transaction in an export",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let world = client.world();
        if client.node == 0
            && !self.has_burst.get()
            && world.separation(0, 1, world.now()).is_none()
        {
            return self.burst(client, &mut ()).await;
        }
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

    /// Writes a burst between two transactions that share a key, and watches a peer receive them. A
    /// sync sends the oldest changes first, so it would tear one of the two apart if it could.
    async fn burst(&self, client: &mut Client, (): &mut ()) -> Step {
        pay(client, 1).await?;
        write_burst(client).await?;
        pay(client, 2).await?;
        self.has_burst.set(true);

        let peer = (client.node + 1) % client.world().size;
        let rng = Rng::new(client.rng.next_u64());
        let reader = Client::new(Rc::clone(&client.history), peer, rng);
        // The sync takes between milliseconds and seconds, depending on the network.
        let mut pause = Duration::from_millis(1);
        while pause < SYNC_TIME / 2 && check_wallets(&reader).await.is_ok() {
            sleep(pause).await;
            pause += pause / 2;
        }
        Ok(())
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

        // An export visits every key, so only do it now and then.
        let is_last = client.world().phase.get() == Phase::Checking;
        if is_last
            || client
                .history
                .writes
                .borrow()
                .len()
                .is_multiple_of(WRITES_PER_EXPORT)
        {
            let has_accounts = balances.array().iter().any(|it| *it != Value::Null);
            check_export(client, is_last && has_accounts).await?;
        }
        Ok(())
    }
}
