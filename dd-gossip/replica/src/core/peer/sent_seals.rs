//! Tracks which of our seals a peer has been sent, so that reports and syncs don't repeat them.
//!
//! The peer keeps the union of the contexts that we have sent on this connection, and restores the
//! omitted seals from it. A frame can be lost or refused, which the two uses handle differently:
//!
//! * A context report has no checksum, and a conflict that is decided on only some of the seals
//!   could reset the wrong replica. It therefore only omits seals that the peer has confirmed.
//! * The end of a sync has the sum of all seals, so it also omits those that were merely reported.
//!   If the sum is wrong, the peer requests another sync.

use std::collections::VecDeque;

use crdt_core::Context;
use dd_gossip_sync::wire::{context_chunks, known_seals};

use crate::core::peer::{Process, RECALLS_SEALS};

/// Number of unacknowledged syncs after which we assume that the peer can't restore the seals. One
/// is not enough, because on a slow link a repeated request often crosses the end of a sync.
const MAX_UNACKNOWLEDGED_SYNCS: u8 = 2;

#[derive(Clone, Debug, Default)]
pub(crate) struct SentSeals {
    /// The seals of the last context that the peer has acknowledged, or found equal to its own.
    /// Empty unless the peer has [`RECALLS_SEALS`].
    confirmed: Context,
    /// The number of syncs and reconciliations that have ended since the last acknowledgement.
    unacknowledged_syncs: u8,
}

impl SentSeals {
    pub(crate) fn record_end_of_sync(&mut self) {
        self.unacknowledged_syncs = self.unacknowledged_syncs.saturating_add(1);
    }

    pub(crate) fn record_acknowledgement(&mut self) {
        self.unacknowledged_syncs = 0;
    }
}

impl Process {
    /// Records that the peer has stored `context` as one of ours.
    pub(crate) fn confirm_seals(&mut self, context: &Context) {
        if self.features & RECALLS_SEALS != 0
            && self.sent_seals.confirmed.seals() != context.seals()
        {
            self.sent_seals.confirmed = Context::new().with_seals_of(context);
            self.comparison.reported = known_seals::restore(&self.comparison.reported, context);
        }
    }

    /// Makes the next report repeat everything except the confirmed seals.
    pub(crate) fn forget_reports(&mut self) {
        self.comparison.reported = self.sent_seals.confirmed.clone();
        self.comparison.unreported.clear();
    }

    /// Returns the chunks of the next report of our context `here`.
    pub(crate) fn next_report(&self, here: &Context) -> VecDeque<Context> {
        let reported = &self.comparison.reported;
        let known = match reported.seals() == here.seals() {
            true => reported,
            false => &self.sent_seals.confirmed,
        };
        context_chunks::parts(&known_seals::omit(here, known), reported)
    }

    /// Returns a context with the seals that the end of the current sync may omit. `here` is our
    /// context.
    pub(crate) fn seals_to_omit(&self, here: &Context) -> Option<Context> {
        let sync = self.outgoing.sync.as_ref()?;
        // If we have sealed since the snapshot, the peer may restore more seals than the sync has.
        if sync.is_encoded()
            || sync.context().seals() != here.seals()
            || self.features & RECALLS_SEALS == 0
            || self.sent_seals.unacknowledged_syncs >= MAX_UNACKNOWLEDGED_SYNCS
        {
            return None;
        }
        Some(self.comparison.reported.clone()).filter(|it| !it.seals().is_empty())
    }
}
