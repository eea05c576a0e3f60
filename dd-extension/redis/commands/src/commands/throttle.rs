//! `CL.THROTTLE` from the redis-cell module, implemented as a rate limit shared by all nodes.

use std::collections::BTreeMap;

use dd_gossip::Database;
use dd_redis_protocol::{ErrorReply, Reply};
use dd_store::SpendError;
use dd_store::by_bytes::{Budget, ByteStore, MAX_UNITS, Supply};

use crate::arguments::{Arguments, to_integer};
use crate::keyspace::names::limit_key_of;
use crate::store_errors::store_error;

/// Minimum window length in milliseconds, because the nodes have to coordinate in every window.
const MIN_WINDOW_MS: u128 = 1000;

/// A client's request for units of a rate limit.
pub struct Throttle {
    budget: Budget,
    limit: u64,
    units: u64,
}

impl Throttle {
    /// Parses `key burst count period [quantity]`.
    ///
    /// In redis-cell, a bucket holds `burst + 1` units and refills at `count` units per `period`
    /// seconds. We approximate it with a fixed window that has the same capacity and lasts as long
    /// as the bucket takes to fill. A window shorter than `MIN_WINDOW_MS` is scaled up at the same
    /// rate.
    pub fn parse(database: Database, args: Arguments<'_>) -> Result<Self, ErrorReply> {
        let at_least = |min: i64, arg: &[u8]| match to_integer(arg)? {
            number if number >= min => Ok(u128::from(number.unsigned_abs())),
            _ => Err(ErrorReply::NOT_POSITIVE),
        };
        let (burst, count) = (at_least(0, args[1])?, at_least(1, args[2])?);
        let millis = at_least(1, args[3])? * 1000;
        let units = match args[4..] {
            [] => 1,
            [units] => at_least(0, units)?,
            _ => return Err(ErrorReply::SYNTAX),
        };
        let limit = (count * MIN_WINDOW_MS).div_ceil(millis).max(burst + 1);
        let limit = limit.min(MAX_UNITS.into());
        let window = limit.saturating_mul(millis).div_ceil(count);
        let limit = limit as u64;
        Ok(Self {
            budget: Budget {
                key: limit_key_of(database, args[0]).into_owned(),
                supply: Supply::Every {
                    millis: u64::try_from(window).unwrap_or(u64::MAX),
                    limit,
                    forgives: true,
                },
            },
            limit,
            units: u64::try_from(units).unwrap_or(u64::MAX),
        })
    }

    /// Grants the call from this node's lease (its share of the limit), or denies it if the limit
    /// is known to be used up. Returns `self` without replying if other nodes must be asked.
    pub fn spend(self, store: &ByteStore, reply: &mut Reply) -> Option<Self> {
        let is_granted = match self.units {
            0 => Some(true),
            units if units > self.limit => Some(false),
            units => store.spend_locally(&self.budget, units),
        };
        let Some(is_granted) = is_granted else {
            return Some(self);
        };
        self.write_reply(store, !is_granted, reply);
        None
    }

    /// Starts requesting units of the shared rate limit for this call, and for the calls that
    /// `pipelined` finds after it, so that they share round trips to other nodes. The calls
    /// themselves still run in order.
    pub fn claim_ahead(&self, store: &ByteStore, pipelined: impl FnOnce() -> Vec<Self>) {
        // Skip the lookahead if units are already being requested, in which case an earlier call
        // has already scanned the pipeline.
        if !store.claim_ahead(&self.budget, self.units, self.units) {
            return;
        }
        let mut calls = BTreeMap::from([(self.budget.clone(), vec![self.units])]);
        for call in pipelined() {
            if (1..=call.limit).contains(&call.units) {
                calls.entry(call.budget).or_default().push(call.units);
            }
        }
        for (budget, orders) in calls {
            let needed = orders.iter().copied().min().unwrap_or(1);
            let (left, _) = store.left(&budget).unwrap_or_default();
            // Request no units for calls that would exceed what is left of the limit.
            let wanted = orders.into_iter().fold(0, |sum: u64, units| {
                sum.checked_add(units)
                    .filter(|sum| *sum <= left)
                    .unwrap_or(sum)
            });
            store.claim_ahead(&budget, needed, wanted.max(needed));
        }
    }

    /// Spends the units, waiting for other nodes to release them if necessary, and writes the
    /// reply.
    pub async fn wait(self, store: &ByteStore, reply: &mut Reply) {
        match store.spend(&self.budget, self.units).await {
            Ok(()) => self.write_reply(store, false, reply),
            Err(SpendError::Spent { .. }) => self.write_reply(store, true, reply),
            Err(SpendError::Store(error)) => reply.error(&store_error(error)),
            Err(error) => reply.error(&ErrorReply::new(format!("ERR {error}"))),
        }
    }

    /// Writes the five-element reply: whether the request was limited, the limit, the remaining
    /// units, the seconds until a retry, and the seconds until the limit resets.
    fn write_reply(&self, store: &ByteStore, is_limited: bool, reply: &mut Reply) {
        let (left, reset_in) = store.left(&self.budget).unwrap_or_default();
        let left = left.min(self.limit);
        // Round up, or the client would retry before the window has ended.
        let reset_in = reset_in.as_millis().div_ceil(1000) as i64;
        reply.array(5);
        reply.flag(is_limited);
        reply.integer(self.limit as i64);
        reply.integer(left as i64);
        reply.integer(if is_limited && self.units <= self.limit {
            reset_in
        } else {
            -1
        });
        reply.integer(if left == self.limit { 0 } else { reset_in });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(args: &str) -> Result<(u64, u64), ErrorReply> {
        let args: Vec<&[u8]> = args.split(' ').map(str::as_bytes).collect();
        match Throttle::parse(Database::ZERO, &args)?.budget.supply {
            Supply::Every { millis, limit, .. } => Ok((limit, millis)),
            Supply::Stock => panic!("expected a windowed supply"),
        }
    }

    #[test]
    fn window_lasts_as_long_as_the_bucket_takes_to_fill() {
        assert_eq!(window("k 15 30 60"), Ok((16, 32_000)));
        assert_eq!(window("k 0 30 60"), Ok((1, 2_000)));
        assert_eq!(window("k 999 1000 60 5"), Ok((1000, 60_000)));
        // The 1 ms window is scaled up to one second, because it would end before the nodes could
        // coordinate.
        assert_eq!(window("k 0 1000 1"), Ok((1000, 1000)));
        assert_eq!(window("k 0 7 2"), Ok((4, 1143)));
        let max = i64::MAX;
        let longest = window(&format!("k {max} 1 {max}"));
        assert_eq!(longest, Ok((MAX_UNITS, u64::MAX)));
        let fastest = window(&format!("k {max} {max} 1"));
        assert_eq!(fastest, Ok((MAX_UNITS, 501)));
    }

    #[test]
    fn invalid_rates_are_rejected() {
        for args in ["k -1 1 1", "k 1 0 1", "k 1 1 0", "k 1 1 1 -1"] {
            assert_eq!(window(args), Err(ErrorReply::NOT_POSITIVE), "{args}");
        }
        assert_eq!(window("k 1 x 1"), Err(ErrorReply::NOT_AN_INTEGER));
        assert_eq!(window("k 1 1 1 1 1"), Err(ErrorReply::SYNTAX));
    }
}
