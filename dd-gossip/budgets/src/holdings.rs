//! A replicated record of the units of each stock (inventory) that each process holds.
//!
//! Spends are not written, so a record is an upper bound. It never decides whether units are
//! granted. It tells a node that is short of units whether asking for them can help, tells an
//! inventory recount which permits to wait for, and explains where missing units are.

use std::sync::LazyLock;

use crdt_core::{Crdt, LwwMap, OrMap, OrSet, ReplicaId, Shape, Timestamp};
use dd_gossip_keyspace::key_names::{HOLDINGS, STOCKS};
use dd_gossip_replica::{Liveness, Replica, UpdateError};
use dd_gossip_types::{NodeId, Time};

use crate::{Budget, Period, StockPeriod, Supply};

/// Maximum number of inventory budgets that [`Budget::stocks`] lists. This bounds the cost of a
/// status report.
const MAX_LISTED_STOCKS: usize = 4096;

/// A placeholder replica ID that does not belong to any process.
pub(super) const NOBODY: [u8; ReplicaId::LEN] = [0; ReplicaId::LEN];

/// One process's share of an inventory budget: the budget's period, the units that the process has
/// leased or is acquiring, and the units in its unfinished reservations. This is the stored form.
pub(super) type Holding = (StockPeriod, u64, u64);

/// The units of one period that a process holds.
pub(super) struct Held {
    pub(super) holder: ReplicaId,
    pub(super) leased: u64,
    pub(super) reserved: u64,
}

/// Maps the key of each inventory budget to the units that each replica holds.
type Table = OrMap<Vec<u8>, LwwMap<[u8; ReplicaId::LEN], Holding>>;
type Stocks = OrSet<Vec<u8>>;

static TABLE_SHAPE: LazyLock<Shape> = LazyLock::new(Shape::of::<Table>);
static STOCKS_SHAPE: LazyLock<Shape> = LazyLock::new(Shape::of::<Stocks>);

/// Upper bounds for the units of a stock that other processes hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holdings {
    /// Units leased by connected nodes, which return them on request.
    pub reachable: u64,
    /// Units held by nodes that are down or partitioned.
    pub unreachable: u64,
    /// The nodes that hold the `unreachable` units.
    pub unreachable_nodes: Vec<NodeId>,
    /// Units that were held by processes that have since exited. The unsold ones can only be
    /// recovered by recounting the inventory.
    pub written_off: u64,
}

impl Budget {
    /// Lists the first 4096 inventory budgets in the store.
    pub fn stocks(replica: &Replica) -> impl Iterator<Item = Self> {
        let keys = Stocks::view(replica.value(STOCKS, &STOCKS_SHAPE)).iter();
        keys.take(MAX_LISTED_STOCKS).map(|key| Self {
            key,
            supply: Supply::Stock,
        })
    }

    /// Returns the units that other processes hold. Empty for a rate limit, and on a read replica,
    /// which does not know which processes are running.
    pub fn holdings(&self, replica: &Replica, now: Time) -> Holdings {
        let mut all = Holdings::default();
        let period = self.period(replica, now).filter(|_| !replica.is_reader());
        let Some(Period::Stock(current)) = period else {
            return all;
        };
        for Held {
            holder,
            leased,
            reserved,
        } in self.held_in(replica, current)
        {
            let both = leased.saturating_add(reserved);
            match replica.liveness(holder) {
                Liveness::Up(node) if node == replica.node() => {}
                Liveness::Up(_) => all.reachable = all.reachable.saturating_add(leased),
                Liveness::Unreachable(node) => {
                    all.unreachable = all.unreachable.saturating_add(both);
                    all.unreachable_nodes.push(node.clone());
                }
                Liveness::Ended => all.written_off = all.written_off.saturating_add(both),
            }
        }
        all.unreachable_nodes.dedup();
        all
    }

    /// Returns the leased and reserved units of each process that belong to `period`. Reservations
    /// outlast a failed count, which has already written off the leases.
    pub(super) fn held_in(&self, replica: &Replica, period: StockPeriod) -> Vec<Held> {
        let origin = self.origin(replica, period);
        let held = |(holder, holding): (ReplicaId, Option<Holding>)| match holding? {
            (of, leased, reserved) if of == period => Some(Held {
                holder,
                leased,
                reserved,
            }),
            (of, _, reserved @ 1..) if self.origin(replica, of) == origin => Some(Held {
                holder,
                leased: 0,
                reserved,
            }),
            _ => None,
        };
        self.holders(replica).into_iter().filter_map(held).collect()
    }

    /// Returns each process that has a record for this stock, and the record if it can be decoded.
    pub(super) fn holders(&self, replica: &Replica) -> Vec<(ReplicaId, Option<Holding>)> {
        let table = Table::view(replica.value(HOLDINGS, &TABLE_SHAPE));
        let holders = table.get(&self.key).into_iter().flat_map(|map| map.iter());
        holders
            .map(|(holder, holding)| (ReplicaId::from_bytes(holder), holding.ok()))
            .collect()
    }

    /// Records `units` of `period` as lost, by giving them to a process that does not exist.
    pub(super) fn write_off(
        &self,
        replica: &mut Replica,
        now: Time,
        period: StockPeriod,
        units: u64,
    ) -> Result<(), UpdateError> {
        let nobody = ReplicaId::from_bytes(NOBODY);
        self.record_holding(replica, now, nobody, Some((period, units, 0)))
    }

    /// Replaces the record of `holder`, or removes it if `holding` is `None`.
    pub(super) fn record_holding(
        &self,
        replica: &mut Replica,
        now: Time,
        holder: ReplicaId,
        holding: Option<Holding>,
    ) -> Result<(), UpdateError> {
        replica.write_at::<Table, _, _>(now, Timestamp::ZERO, HOLDINGS, |table| {
            let mut holders = table.entry(&self.key);
            match &holding {
                Some(holding) => holders.insert(&holder.to_bytes(), holding),
                None => _ = holders.remove(&holder.to_bytes()),
            }
            Ok(())
        })
    }

    /// Adds this stock to the stored index that [`stocks`](Self::stocks) reads, or removes it from
    /// that index.
    pub(super) fn set_listed(
        &self,
        replica: &mut Replica,
        now: Time,
        is_listed: bool,
    ) -> Result<(), UpdateError> {
        if Stocks::view(replica.value(STOCKS, &STOCKS_SHAPE)).contains(&self.key) == is_listed {
            return Ok(());
        }
        replica.write_at::<Stocks, _, _>(now, Timestamp::ZERO, STOCKS, |stocks| {
            match is_listed {
                true => stocks.insert(&self.key),
                false => stocks.remove(&self.key),
            };
            Ok(())
        })
    }
}
