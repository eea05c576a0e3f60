//! Tells peers how long ago each departed node left or was removed.
//!
//! A node without [notes](crate::MemberNotes) counts from zero after every start. If all nodes
//! restarted more often than [`remove_after`](crate::SwimTiming::remove_after), no grace period
//! would ever end. Each node therefore continues from the greatest age that it hears of. No age
//! exceeds the time since the departure, so the greatest does not either.
//!
//! ```text
//! ages = 11 count milliseconds* entries
//! ```
//!
//! `entries` are roster entries, one for each age. They identify the departures, and are not
//! merged. Releases that don't know this message ignore it.

use std::time::Duration;

use crdt_core::holds;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::{FrameError, NodeId, Time};

use super::Swim;
use crate::roster::{self, Departure, RosterUpdate};

pub(super) const AGES: u8 = 11;

impl Swim {
    /// Sends the ages of the running grace periods to a newly connected node. It may have restored
    /// their entries without notes, in which case we never send it those.
    pub(super) fn send_grace_periods(&mut self, to: &NodeId) {
        let awaited: Vec<RosterUpdate> = self
            .roster
            .iter()
            .filter(|(_, entry)| entry.gone == Some(Departure::Removed))
            .map(|(node, entry)| RosterUpdate {
                node: node.clone(),
                entry: entry.clone(),
                is_alive: false,
            })
            .collect();
        self.send_ages(to, awaited);
    }

    /// Sends the ages of the departures among `updates`.
    pub(super) fn send_ages(&mut self, to: &NodeId, mut updates: Vec<RosterUpdate>) {
        updates.retain(|update| self.age_in_millis(&update.node) > 0);
        for part in roster::messages(&updates) {
            let mut w = Writer::new();
            w.byte(AGES);
            w.count(part.len());
            for update in part {
                w.varint(self.age_in_millis(&update.node));
            }
            roster::encode(part, &mut w);
            self.send(to, w);
        }
    }

    fn age_in_millis(&self, node: &NodeId) -> u64 {
        let age = self.roster.departure_age(node);
        let millis = age.map_or(0, |age| age.at(self.now).as_millis());
        u64::try_from(millis).unwrap_or(u64::MAX)
    }

    pub(super) fn handle_ages(&mut self, now: Time, bytes: &[u8]) -> Result<(), FrameError> {
        let mut r = Reader::new(bytes);
        let ages = (0..r.count()?).map(|_| r.varint());
        let ages = ages.collect::<Result<Vec<u64>, _>>()?;
        let updates = roster::decode(r.rest())?;
        if ages.len() != updates.len() {
            return Err(DecodeError::Invalid("number of departure ages").into());
        }
        for (update, millis) in updates.iter().zip(ages) {
            let is_same_departure = self.roster.get(&update.node) == Some(&update.entry)
                || !holds!("reported-age-belongs-to-one-removal");
            if is_same_departure && holds!("removal-age-is-learned-from-peers") {
                let age = Duration::from_millis(millis);
                self.roster.raise_departure_age(now, &update.node, age);
            }
        }
        Ok(())
    }
}
