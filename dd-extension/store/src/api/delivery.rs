//! A confirmation of all that this node has seen, in two stages, for the fences of `dd-primary`.

use dd_gossip::{Confirm, Consistency, KeyVersions, Replica, Witnesses};

use crate::api::Store;
use crate::api::quorum::{BarrierError, BarrierGuard};
use crate::state::barriers::Barrier;

/// Writes that a quorum has received, but may not have on disk yet. This is internal and has no
/// stable API.
pub struct Delivered<'s> {
    guard: BarrierGuard<'s>,
    confirm: Confirm,
    level: Consistency,
    witnesses: Witnesses,
}

#[doc(hidden)]
impl Store {
    /// Returns the versions of the keys.
    pub fn key_versions(&self) -> &KeyVersions {
        &self.inner.key_versions
    }

    /// Begins [`confirmed_seen`](Self::confirmed_seen), and waits until enough members have the
    /// writes in memory.
    ///
    /// # Errors
    ///
    /// Fails like that function.
    pub async fn delivered(&self, level: Consistency) -> Result<Delivered<'_>, BarrierError> {
        self.check()?;
        self.check_write_level(level).await?;
        let begin = |replica: &mut Replica| replica.begin_confirm_seen(level).map(Barrier::Confirm);
        let guard = BarrierGuard::begin(&self.inner, begin, self.inner.barriers.timeout).await?;
        let Barrier::Confirm(confirm) = guard.barrier else {
            unreachable!("the barrier is a confirmation");
        };
        let witnesses = guard.found(|it| it.witnesses_of(confirm)).await?;
        Ok(Delivered {
            guard,
            confirm,
            level,
            witnesses,
        })
    }
}

impl Delivered<'_> {
    /// Returns true if a majority read may begin before the writes are confirmed.
    pub fn has_witnesses(&self) -> bool {
        !self.witnesses.is_empty()
    }

    /// Waits until the writes are confirmed.
    ///
    /// # Errors
    ///
    /// Fails if that takes too long.
    pub async fn confirmed(&self) -> Result<(), BarrierError> {
        self.guard.answered(|it| it.needed(self.level)).await
    }

    /// Waits until the writes are confirmed in such a way that any majority read which began after
    /// their delivery counts as a later one.
    ///
    /// # Errors
    ///
    /// Fails if that takes too long.
    pub async fn witnessed(&self) -> Result<(), BarrierError> {
        let is_witnessed = |it: &Replica| it.is_witnessed(self.confirm, &self.witnesses);
        self.guard.holds(is_witnessed).await
    }
}
