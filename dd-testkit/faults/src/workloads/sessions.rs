//! Sessions expire after a short TTL, and not earlier, unless any node extends them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Workload;
use crate::checks::Excuse;
use crate::client::{Client, Step};
use crate::health::DELIVERY_TIME;
use crate::world::World;

pub(crate) const SESSION_TTL_SECS: u64 = 10;
/// Nodes only correct a clock that is off by more than a second.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Sessions {
    /// The item, node and time of each extension that is not due on the other nodes yet.
    in_flight: RefCell<Vec<(u64, usize, Duration)>>,
    /// The items whose extensions may have stayed on a minority, next to a full cache.
    at_risk: RefCell<BTreeMap<u64, Excuse>>,
}

impl Sessions {
    /// Finds the extensions that a majority need not have received.
    fn update_risks(&self, world: &World) {
        let mut in_flight = self.in_flight.borrow_mut();
        let due = in_flight.extract_if(.., |(.., at)| *at + DELIVERY_TIME <= world.now());
        for (item, node, at) in due {
            if let Some(excuse) = world.missed_extension(node, at) {
                self.at_risk.borrow_mut().insert(item, excuse);
            }
        }
    }
}

impl Workload for Sessions {
    type Session = ();

    const CHECKS: &[&str] = &["expired early", "lost", "did not expire"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        self.update_risks(client.world());
        let Some(added) = client.recent("add").filter(|_| client.rng.chance(70)) else {
            // The marker never expires. It shows that the session has reached a node.
            let item = client.new_item();
            let session = format!("SET session:{item} value EX {SESSION_TTL_SECS}");
            let commands = format!("MULTI\n{session}\nSET marker:{item} value\nEXEC");
            return client.write("add", item, &commands).await.map(drop);
        };
        let item = added.item;
        let found = client
            .pipeline(&format!("EXISTS marker:{item}\nEXISTS session:{item}"))
            .await?;
        let created = *added.during.start();
        let age = client.world().now() - created;
        let is_fresh = age + CLOCK_TOLERANCE < Duration::from_secs(SESSION_TTL_SECS);
        if is_fresh {
            let wrong_clock = |node, during| client.world().wrong_clock(node, &during);
            let now = created + age;
            let excuse =
                wrong_clock(added.node, created..=now).or(wrong_clock(client.node, now..=now));
            client.expect_unless(excuse, found[0] == found[1], "expired early", (&added, age));
        }
        if client.rng.chance(20) {
            let now = client.world().now();
            self.in_flight.borrow_mut().push((item, client.node, now));
            client
                .write("extend", item, &format!("EXPIRE session:{item} 864000"))
                .await?;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let keys = client.call("KEYS session:*").await?;
        let numbers = keys
            .array()
            .iter()
            .map(|key| &key.text()["session:".len()..]);
        let present: BTreeSet<u64> = numbers.flat_map(str::parse).collect();
        let history = client.history.clone();
        for item in history.surely_changed("extend") {
            let excuse = self.at_risk.borrow().get(&item).copied();
            client.expect_unless(excuse, present.contains(&item), "lost", item);
        }

        let extended = history.maybe_changed("extend");
        for add in history.attempted("add") {
            if !extended.contains(&add.item) {
                // A TTL that was set by an uncorrected clock may be too long.
                let sent = *add.during.start();
                let excuse = client.world().wrong_clock(add.node, &(sent..=sent));
                let has_expired = !present.contains(&add.item);
                client.expect_unless(excuse, has_expired, "did not expire", &add);
            }
        }
        Ok(())
    }
}
