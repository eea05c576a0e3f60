//! Prepares the automatic removal of a member that is down.
//!
//! A write may be on a bare majority that includes that member. After one removal, every majority
//! still has a copy, but after the next one it need not. So the node that wants to remove a member
//! first fetches the data of every member that is up, and then waits until a majority of the
//! remaining members has it. As in any confirmation, a node that keeps its vote through a crash only
//! counts once the data is on its disk.

use std::num::NonZeroUsize;
use std::time::Duration;

use dd_gossip_types::{Side, Time};

use crate::consistency::Consistency;
use crate::core::Core;
use crate::quorum::{Confirm, Quorum, Refresh};

/// Interval at which a preparation checks its progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The preparation of one [pending removal](dd_membership::NodeState::pending_removal).
#[derive(Clone, Copy, Debug)]
pub(super) struct Preparation {
    number: u64,
    step: Step,
    check_at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Fetching(Refresh),
    /// Waits until this many nodes have confirmed.
    Spreading(Confirm, usize),
    Done,
}

impl Quorum {
    /// Begins to prepare the removal with this `number`, unless it has begun, and ends any other.
    pub(crate) fn set_pending_removal(&mut self, core: &mut Core, now: Time, number: Option<u64>) {
        if self.removal.map(|it| it.number) == number {
            return;
        }
        match self.removal.map(|it| it.step) {
            Some(Step::Fetching(refresh)) => self.end_refresh(refresh),
            Some(Step::Spreading(confirm, _)) => self.end_confirm(core, confirm),
            Some(Step::Done) | None => {}
        }
        self.removal = number.map(|number| Preparation {
            number,
            step: Step::Fetching(self.query_all(core)),
            check_at: now + CHECK_INTERVAL,
        });
    }

    /// Returns the number of the pending removal, if it is prepared.
    pub(crate) fn prepared_removal(&self) -> Option<u64> {
        let done = self.removal.filter(|it| it.step == Step::Done);
        done.map(|it| it.number)
    }

    pub(crate) fn removal_timeout(&self) -> Option<Time> {
        let under_way = self.removal.filter(|it| it.step != Step::Done);
        under_way.map(|it| it.check_at)
    }

    /// Takes the next step of the preparation, if the current one is complete.
    pub(crate) fn advance_removal(&mut self, core: &mut Core, now: Time) {
        let Some(preparation) = self.removal.filter(|it| it.check_at <= now) else {
            return;
        };
        let step = match preparation.step {
            Step::Fetching(refresh) => self.spread_if_fetched(core, refresh),
            Step::Spreading(confirm, needed) => {
                let is_done = self.confirmed_by(core, confirm).len() >= needed;
                is_done.then(|| {
                    self.end_confirm(core, confirm);
                    Step::Done
                })
            }
            Step::Done => None,
        };
        self.removal = Some(Preparation {
            step: step.unwrap_or(preparation.step),
            check_at: now + CHECK_INTERVAL,
            ..preparation
        });
    }

    /// Begins the confirmation once we have what all running members have reported for `refresh`.
    fn spread_if_fetched(&mut self, core: &mut Core, refresh: Refresh) -> Option<Step> {
        let fetched = Vec::from_iter(self.caught_up_with(refresh, &core.peers).map(|it| it.0));
        let has_all = (core.peers.values())
            .filter(|peer| peer.member && peer.is_presumed_alive() && peer.foreign.is_none())
            .all(|peer| fetched.contains(&&peer.node));
        if !has_all {
            return None;
        }
        let needed = Side::majority_of(core.peers.member_count() - 1);
        // A fixed number also counts members without a vote, which may need the removal to get one.
        let level = Consistency::Nodes(NonZeroUsize::new(needed)?);
        let events = core.keys.context().clone();
        // If too many confirmations are open, the next check tries again.
        let confirm = self.begin_confirm_at(core, level, events).ok()?;
        self.end_refresh(refresh);
        Some(Step::Spreading(confirm, needed))
    }
}
