//! Keeps the late writes of a deposed primary out of its successors' data.
//!
//! An *epoch* is a term whose primary has begun to serve, and its *basis* is that primary's context
//! at that moment. The basis has every acknowledged write. Data never flows into a later epoch: a
//! replica enters one by merging, if the basis has all its events from the old primary. Otherwise it
//! *discards* its data, and loads the later epoch.
//!
//! Only a *strict* process starts epochs, and only it or a read replica discards. None of this has any
//! effect while the data has no epoch. `docs/design/epochs.md` has the reasons.

pub(crate) mod exchange;
mod records;
mod verdict;

use crdt_core::holds;
use dd_gossip_sync::wire::epoch::{Epoch, EpochReport};
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::events::Event;

const LOG_TARGET: &str = "dd_gossip::replica::epochs";

/// This replica's place among the epochs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Epochs {
    /// The greatest epoch in our data.
    own: EpochReport,
    /// Whether this process has had an epoch, or has heard of one.
    are_used: bool,
    /// Whether this process is the primary of `own`, and may still change the keys of clients.
    is_open: bool,
    /// Whether this process has listed itself as strict.
    is_listed: bool,
    /// The last of our events that needs no new record of confirmed events.
    recorded_until: u64,
    /// Set from the decision to discard until a later epoch is loaded.
    discard: Option<Discard>,
    /// Whether the files on disk belong to a replica that has begun to discard its data.
    replaces_files: bool,
}

#[derive(Clone, Copy, Debug)]
struct Discard {
    /// The epoch of the discarded data. Only a later one is known to have its acknowledged writes.
    floor: Epoch,
    /// When the driver is told to give up, unless a peer with a later epoch is heard before.
    gives_up_at: Time,
}

impl Epochs {
    pub(crate) fn is_discarding(&self) -> bool {
        self.discard.is_some()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn replaces_files(&self) -> bool {
        self.replaces_files
    }

    /// Records that this replica has returned to the files of an abandoned discard.
    pub(crate) fn return_to_files(&mut self) {
        self.replaces_files = true;
    }

    /// Returns true if a sync must be applied in one step. A successor could otherwise begin with
    /// half a command, and a replica could have an epoch without its basis.
    pub(crate) fn need_whole_syncs(&self) -> bool {
        self.are_used && holds!("epochs-need-whole-syncs")
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.discard.map(|it| it.gives_up_at)
    }
}

impl Core {
    /// Returns false if this process may only change reserved and owned keys.
    #[inline]
    pub(crate) fn may_change_keys(&self) -> bool {
        !self.settings.is_strict || self.epochs.is_open || !holds!("only-open-epoch-changes-keys")
    }

    /// Rereads our epoch if the data that `node` has just delivered can have changed it.
    #[inline]
    pub(crate) fn follow_epoch(&mut self, node: &NodeId) {
        let is_settled = |own: &EpochReport| own.basis.is_some() && own.is_confirmed;
        // An older version passes an epoch on without announcing it.
        let may_have_changed = match self.epochs.are_used {
            true => !is_settled(&self.epochs.own) || !self.is_level_with(node),
            false => self.peers.any_lacks_epochs,
        };
        if may_have_changed {
            self.read_epoch();
        }
    }

    /// Updates our epoch from the data.
    pub(crate) fn read_epoch(&mut self) {
        let own = self.stored_epoch();
        if own == self.epochs.own {
            return;
        }
        let is_loaded = |discard: &mut Discard| {
            (own.whole())
                .is_some_and(|(it, _)| it > discard.floor || !holds!("discard-has-a-floor"))
        };
        self.epochs.discard.take_if(is_loaded);
        (self.epochs.own, self.epochs.are_used) = (own, true);
        self.peers.touch_all();
    }

    /// Continues the discard that `previous` has begun, if any.
    pub(crate) fn continue_discard(&mut self, now: Time, previous: &Self) {
        let gives_up_at = now + self.config.timing.retry;
        self.epochs.discard = (previous.epochs.discard).map(|it| Discard { gives_up_at, ..it });
        self.epochs.are_used |= self.epochs.is_discarding();
        // After another kind of reset, the files may have the only copy of some writes.
        let owns_files = previous.epochs.replaces_files || !previous.disk.written().is_empty();
        self.epochs.replaces_files = self.epochs.is_discarding() && owns_files;
    }

    /// Tells the driver if no peer has been left to load the later epoch from.
    pub(crate) fn handle_discard_timeout(&mut self, now: Time) {
        let discard = self.epochs.discard.as_mut();
        if let Some(discard) = discard.filter(|it| it.gives_up_at <= now) {
            discard.gives_up_at = now + self.config.timing.retry;
            if holds!("discard-without-source-ends") {
                self.emit(Event::DiscardStalled);
            }
        }
    }
}
