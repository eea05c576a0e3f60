//! Keeps a member that is catching up from getting the same backlog twice.
//!
//! After a long sync, its receiver asks the next peer for what has been written meanwhile. That
//! sync carries the events of all origins. If we pushed our own backlog beside it, everything would
//! cross the link twice, and a member whose link is half full would never catch up.
//!
//! The same happens after a long push, if the member has meanwhile turned to another peer for our
//! events. Each of the two transfers then gets half of the link.
//!
//! We therefore hold our data back until the member asks, which it does of one peer at a time.
//! Digests prompt it to. It may be busy with a slow member, so we wait no longer than our transfer
//! took. The member normally asks within a round trip. Otherwise a majority call that needs it waits
//! too.
//!
//! Two rules elsewhere serve the same purpose. Pushes that were queued before a request don't repeat
//! it, which would restart the sync. Buffered pushes wait twice as long for their dependencies while
//! another peer is sending.
//!
//! Two rules are left out on purpose, because each would stall healthy members
//! (`dd-testkit/sim/tests/it/healthy_nodes.rs`). A sender does not pause when an acknowledgement is
//! late. A node does not fetch less often through a third one while its direct link is slow.

use std::time::Duration;

use crdt_core::{ReplicaId, holds};
use dd_gossip_sync::wire::frame::SyncKind;
use dd_gossip_types::Time;

use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Process, PushScope};

/// Interval at which the digest is repeated, in case it was lost or the peer was busy.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// A wait for the peer's request, during which we send it no data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holdback {
    /// When to send the next digest, or to end the wait.
    pub(crate) due_at: Time,
    until: Time,
}

impl Process {
    /// Decides whether to hold back the backlog of our events, those of `own`, that a long transfer
    /// of `kind` has left. Call this before the base advances.
    pub(crate) fn hold_back_after(&mut self, now: Time, kind: SyncKind, own: ReplicaId) {
        // A push is applied at its end, so the peer can only have got these events elsewhere.
        let base = self.outgoing.base.as_ref();
        let uses_detour = base.is_some_and(|base| self.known.max(own) > base.max(own));
        if self.push_scope() == PushScope::Own
            && (kind != SyncKind::Push || uses_detour && holds!("bypassed-push-awaits-request"))
            && holds!("long-sync-awaits-request")
        {
            let until = now + now.since(self.outgoing.began);
            let due_at = until.min(now + DIGEST_INTERVAL);
            self.outgoing.holdback = Some(Holdback { due_at, until });
            self.control.add(ControlFrame::Digest);
        }
    }

    /// Sends a digest and schedules the next one, unless the wait is over.
    pub(crate) fn handle_holdback_timeout(&mut self, now: Time) {
        match &mut self.outgoing.holdback {
            Some(holdback) if now < holdback.until => {
                holdback.due_at = holdback.until.min(now + DIGEST_INTERVAL);
                self.control.add(ControlFrame::Digest);
            }
            _ => self.end_holdback(),
        }
    }

    /// Stops waiting for the peer's request, if we are, and sends the backlog unasked.
    pub(crate) fn end_holdback(&mut self) {
        self.push.is_due |= self.outgoing.holdback.take().is_some();
    }
}
