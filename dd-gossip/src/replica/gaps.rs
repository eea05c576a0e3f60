//! Gaps in the memory of the cluster: moments at which so many processes had lost what their nodes acknowledged that nobody
//! knows what was confirmed before. Stores with [budgets](crate::budgets) remember them.

use std::sync::LazyLock;

use crdt_core::{Crdt, MaxRegister, Shape, Timestamp, holds};

use crate::keyspace::key_names::GAPS;
use crate::replica::{Replica, UpdateError};
use crate::time::Time;

/// How many there were, and when the last one was, by the members' clock.
type Gaps = MaxRegister<(u64, u64)>;

impl Replica {
    /// How many gaps there were since somebody follows them, and when the last one was, by the members' clock.
    pub(crate) fn gaps(&self) -> Option<(u64, u64)> {
        // Each unit of a budget that is spent asks for it.
        static SHAPE: LazyLock<Shape> = LazyLock::new(Shape::of::<Gaps>);
        Gaps::view(self.value(GAPS, &SHAPE)).get()
    }

    /// From now on gaps are noted.
    pub(crate) fn follow_gaps(&mut self, now: Time) -> Result<(), UpdateError> {
        if self.gaps().is_some() {
            return Ok(());
        }
        self.raise_gaps(now, (0, 0))
    }

    /// This process votes, and too few others had kept their memory. That is noted in the same step: others must not count on
    /// its vote before.
    pub(super) fn note_gap(&mut self, now: Time) {
        let Some((count, _)) = self.gaps().filter(|_| holds!("budgetgap")) else {
            return;
        };
        let at = self
            .members_wall(now)
            .or_else(|| self.cluster_clock.wall(now));
        if let Err(error) = self.raise_gaps(now, (count.saturating_add(1), at.unwrap_or(0))) {
            tracing::warn!(%error, "a gap in the memory of the cluster is not noted: count the stocks of budgets");
        }
    }

    fn raise_gaps(&mut self, now: Time, gaps: (u64, u64)) -> Result<(), UpdateError> {
        self.write_at::<Gaps, _, _>(now, Timestamp::ZERO, GAPS, |known| {
            known.raise(&gaps);
            Ok(())
        })
    }
}
