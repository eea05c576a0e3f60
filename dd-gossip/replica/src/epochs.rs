//! What a primary and its driver need for [epochs](crate::core::epochs). None of it has a stable API.

use crdt_core::{ReplicaId, holds};
use dd_gossip_disk::Restored;
use dd_gossip_types::Time;

use crate::Replica;
use crate::core::update_error::UpdateError;
use crate::term::Term;

#[doc(hidden)]
impl Replica {
    /// Makes this process strict: it only changes the keys of clients while it has an open epoch, and
    /// discards late writes. Call this before the first write or connection.
    pub fn set_strict(&mut self, now: Time) {
        self.core.settings.is_strict = true;
        self.list_earlier_events_as_strict(now);
    }

    /// Starts the epoch of `term`. A fence of that term must have passed, and another one must pass
    /// before any reply.
    ///
    /// # Errors
    ///
    /// Returns [`UpdateError::NotPrimary`] if this process no longer holds `term`.
    pub fn open_epoch(&mut self, now: Time, term: &Term) -> Result<(), UpdateError> {
        match term.process == self.replica_id() && self.term(now).term.as_ref() == Some(term) {
            true => self.core.open_epoch(now, term.number),
            false => Err(UpdateError::NotPrimary),
        }
    }

    /// Records that a fence of the open epoch has covered this process's events up to `last`. No node
    /// that knows this discards them.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if this replica accepts no writes.
    pub fn record_confirmed(&mut self, now: Time, last: u64) -> Result<(), UpdateError> {
        self.core.record_confirmed(now, last)
    }

    /// Ends this process's epoch, if it has an open one.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the end can't be recorded. The epoch is closed regardless.
    pub fn close_epoch(&mut self, now: Time) -> Result<(), UpdateError> {
        self.core.close_epoch(now)
    }

    /// Returns true from the decision to discard until a later epoch is loaded. The files on disk must
    /// not change meanwhile.
    pub fn is_discarding(&self) -> bool {
        self.core.epochs.is_discarding()
    }

    /// Returns true if this replica has taken the place of a discarded one, and may replace its files.
    pub fn has_discarded(&self) -> bool {
        self.core.epochs.replaces_files() && !self.is_discarding()
    }

    /// Returns the replica that replaces this one after [`Event::DiscardStalled`], as a restart would.
    /// It has the state `restored` from disk, if any. Otherwise this is like [`reset`](Self::reset).
    ///
    /// [`Event::DiscardStalled`]: crate::Event::DiscardStalled
    pub fn abandon_discard(
        &self,
        restored: Option<Restored>,
        replica: ReplicaId,
        nonce: u64,
        now: Time,
    ) -> Self {
        let votes = restored.as_ref().is_some_and(Restored::votes) && self.quorum.regains_vote();
        let has_files = restored.is_some();
        let mut next = self.successor(restored, false, (replica, nonce), now);
        if has_files {
            next.core.epochs.return_to_files();
        }
        if votes {
            next.quorum.regain_vote(&mut next.core);
            next.quorum.record_restored_vote(&next.core);
        }
        next
    }
}

impl Replica {
    /// Takes over what `previous`, whose data is being discarded, has promised to its peers.
    pub(crate) fn inherit_promises(&mut self, now: Time, previous: &Self) {
        let carried = previous.discarded_term.clone().flatten();
        self.discarded_term = Some(carried.or(previous.term(now).term));
        if (previous.votes() || previous.quorum.regains_vote()) && holds!("discard-keeps-the-vote")
        {
            self.quorum.suspend_vote();
        }
    }

    /// Ends a discard once the later epoch is loaded. That has every acknowledged write for which this
    /// node was counted, but it may lack a claim, so the node writes its term again before it votes.
    #[inline]
    pub(crate) fn finish_discard(&mut self, now: Time) {
        let is_loaded = !self.is_discarding();
        let Some(term) = self.discarded_term.take_if(|_| is_loaded) else {
            return;
        };
        let term = term.filter(|_| holds!("discard-keeps-the-term"));
        let has_term = term.is_none_or(|it| self.raise_term(now, &it).is_ok());
        if self.quorum.take_suspended_vote() && has_term && !self.is_candidate() {
            self.quorum.regain_vote(&mut self.core);
        }
        self.expiry.handle_admitted(&mut self.core, now);
    }

    /// Lists a strict process that has created events before it knew that it is one.
    pub(crate) fn list_earlier_events_as_strict(&mut self, now: Time) {
        if self.core.settings.is_strict
            && self.events_written() > 0
            && let Err(error) = self.core.list_as_strict(now)
        {
            tracing::warn!(target: "dd_gossip::replica::epochs", %error, "failed to record that this node's writes may be discarded");
        }
    }
}
