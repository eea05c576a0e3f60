//! Notices a transport that loses too many frames to deliver a large value.
//!
//! A gap aborts a sync, and the next one repeats the value from its start. With enough frames per
//! value, no attempt ever succeeds, and retrying at once only saturates the network. Syncs of small
//! values make progress despite gaps, and are left alone.

use std::time::Duration;

use dd_gossip_types::MAX_FRAME;

use crate::wire::frame::{Data, Ends, SyncKind};

/// Size in bytes above which a value is large, and what a sync must deliver to count as progress.
const LARGE: usize = MAX_FRAME;
/// Bytes of aborted reconciliations from which we count them as failures. Any gap restarts one, even
/// if its values are small, but a short one succeeds after some cheap attempts.
const MAX_RECONCILED: usize = 32 * 1024 * 1024;
/// Number of consecutive failed syncs from which we report the loss and back off.
const MAX_FAILURES: u32 = 3;
/// The first delay before another sync is requested. It doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Watches the data frames of one connection, including those of aborted syncs. It need not see
/// pushes, because a failed one is repeated as a sync.
#[derive(Clone, Debug, Default)]
pub struct FrameLoss {
    sync: WatchedSync,
    /// Number of syncs that have failed since the last progress.
    failures: u32,
    /// Bytes of reconciliations received since the last progress.
    reconciled: usize,
}

#[derive(Clone, Debug, Default)]
struct WatchedSync {
    number: u64,
    next_frame: u64,
    has_gap: bool,
    /// Bytes received of the current message.
    incomplete: usize,
    /// Bytes of the messages that arrived before any gap, and could be applied.
    delivered: usize,
    /// Whether the sync has been counted as failed, or never will be.
    is_decided: bool,
}

impl FrameLoss {
    /// Records a frame. Returns how long to request no events, if it shows yet another failure.
    pub fn record(&mut self, data: &Data) -> Option<Duration> {
        // Once we know of a large value, don't wait to see it: the first gap triggers the retry.
        let is_hopeless = self.is_persistent() || self.reconciled > MAX_RECONCILED;
        let large = if is_hopeless { 0 } else { LARGE };
        if data.kind == SyncKind::Reconciliation {
            self.reconciled = self.reconciled.saturating_add(data.chunk.len());
        }
        let mut has_failed = false;
        if data.sync > self.sync.number {
            // The end of the previous sync may have been lost.
            has_failed = self.sync.fail(large);
            self.sync = WatchedSync {
                number: data.sync,
                ..WatchedSync::default()
            };
        }
        if data.sync == self.sync.number {
            has_failed |= self.sync.record(data, large);
            if self.sync.delivered > LARGE {
                self.sync.is_decided = true;
                self.reset();
            }
        }
        if !has_failed {
            return None;
        }
        self.failures = self.failures.saturating_add(1);
        let doublings = self.failures.checked_sub(MAX_FAILURES)?;
        let backoff = MIN_BACKOFF.saturating_mul(2u32.saturating_pow(doublings));
        Some(backoff.min(MAX_BACKOFF))
    }

    /// Records that the receiver has chosen to drop the current sync, or that of `data`.
    pub fn excuse(&mut self, data: Option<&Data>) {
        self.sync.number = self.sync.number.max(data.map_or(0, |data| data.sync));
        self.sync.is_decided = true;
    }

    /// Forgets the failures, because the peer's data has arrived.
    pub fn reset(&mut self) {
        self.failures = 0;
        self.reconciled = 0;
    }

    /// Returns `true` if gaps keep a large value from arriving.
    pub fn is_persistent(&self) -> bool {
        self.failures >= MAX_FAILURES
    }
}

impl WatchedSync {
    /// Records a frame of this sync, and returns whether it shows that the sync has failed.
    fn record(&mut self, data: &Data, large: usize) -> bool {
        if data.number < self.next_frame {
            return false;
        }
        self.has_gap |= data.number > self.next_frame;
        self.next_frame = data.number.saturating_add(1);
        if data.ends == Ends::Interleaved {
            return false;
        }
        self.incomplete = self.incomplete.saturating_add(data.chunk.len());
        let has_failed = self.has_gap && self.fail(large);
        if data.ends != Ends::Nothing {
            let bytes = std::mem::take(&mut self.incomplete);
            if !self.has_gap && data.kind == SyncKind::Ordinary {
                self.delivered = self.delivered.saturating_add(bytes);
            }
        }
        has_failed
    }

    /// Returns `true`, at most once, if more than `large` bytes of this sync are incomplete.
    fn fail(&mut self, large: usize) -> bool {
        self.incomplete > large && !std::mem::replace(&mut self.is_decided, true)
    }
}
