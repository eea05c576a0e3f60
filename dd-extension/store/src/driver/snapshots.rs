//! Decides which changes must wait for a snapshot while the process is short of memory.
//!
//! A disk commit and a transfer to a peer both work on a snapshot of the store. While it exists,
//! every change copies the block that it touches and frees nothing. Random overwrites, or one
//! garbage collection pass, can therefore double the size of the process in under a second.

use std::time::Duration;

use dd_gossip::Time;

/// Maximum time that local changes wait for transfers to peers, unless memory is critical. A slow
/// or stopped peer may never let its transfer end.
const MAX_TRANSFER_WAIT: Duration = Duration::from_secs(1);
/// Time after a disk commit during which nothing waits for the next append. Appends may follow each
/// other without a gap, and would then block changes forever.
const MIN_COMMIT_GAP: Duration = Duration::from_millis(50);

/// The snapshots in use, while the process has no memory left for clients to reserve.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shortage {
    /// The process is so close to its ceiling that it rejects its clients' writes.
    pub(super) is_critical: bool,
    pub(super) is_compacting: bool,
    pub(super) is_appending: bool,
    /// When the previous disk commit ended.
    pub(super) committed_at: Time,
    /// A transfer to a peer is in progress.
    pub(super) is_sending: bool,
    /// A reconciliation is being received.
    pub(super) is_staging: bool,
}

/// The changes that must wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pause {
    /// Slow writers to the minimum rate, and don't remove expired keys or tombstones.
    pub(super) local: bool,
    /// Ignore the writes of peers.
    pub(super) intake: bool,
}

/// Tracks how long changes have waited for snapshots.
#[derive(Debug, Default)]
pub(super) struct SnapshotWait {
    /// Since when transfers to peers have been in progress while memory was short.
    sending_since: Option<Time>,
}

impl SnapshotWait {
    /// Returns the changes that must wait. `shortage` is `None` if there is enough memory.
    pub(super) fn update(&mut self, now: Time, shortage: Option<Shortage>) -> Pause {
        let shortage = shortage.unwrap_or_default();
        let since = self.sending_since.unwrap_or(now);
        self.sending_since = shortage.is_sending.then_some(since);

        let for_append = shortage.is_appending && now >= shortage.committed_at + MIN_COMMIT_GAP;
        let for_transfer =
            shortage.is_sending && (shortage.is_critical || now < since + MAX_TRANSFER_WAIT);
        Pause {
            local: shortage.is_compacting || for_append || for_transfer,
            // Ignoring one frame restarts a reconciliation, which may take longer than the interval
            // between two appends. Transfers never pause the intake, because two nodes that send to
            // each other would both wait forever.
            intake: shortage.is_compacting || for_append && !shortage.is_staging,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Pause = Pause {
        local: false,
        intake: false,
    };
    const LOCAL: Pause = Pause {
        local: true,
        intake: false,
    };
    const ALL: Pause = Pause {
        local: true,
        intake: true,
    };

    fn at(millis: u64) -> Time {
        Time::from_start(Duration::from_millis(millis))
    }

    fn append_after(committed_at: Time) -> Shortage {
        Shortage {
            is_appending: true,
            committed_at,
            ..Shortage::default()
        }
    }

    #[test]
    fn changes_proceed_between_consecutive_appends() {
        let (mut wait, append) = (SnapshotWait::default(), append_after(at(1000)));
        assert_eq!(wait.update(at(1010), Some(append)), NOTHING);
        assert_eq!(wait.update(at(1100), Some(append)), ALL);
        assert_eq!(wait.update(at(1100), None), NOTHING);
    }

    #[test]
    fn only_a_compaction_interrupts_a_reconciliation() {
        let (mut wait, mut shortage) = (SnapshotWait::default(), append_after(at(0)));
        shortage.is_staging = true;
        assert_eq!(wait.update(at(1000), Some(shortage)), LOCAL);
        shortage.is_compacting = true;
        assert_eq!(wait.update(at(1000), Some(shortage)), ALL);
    }

    #[test]
    fn wait_for_a_transfer_is_bounded_until_memory_is_critical() {
        let mut wait = SnapshotWait::default();
        let mut shortage = Shortage {
            is_sending: true,
            ..Shortage::default()
        };
        assert_eq!(wait.update(at(5000), Some(shortage)), LOCAL);
        assert_eq!(wait.update(at(5900), Some(shortage)), LOCAL);
        assert_eq!(wait.update(at(6000), Some(shortage)), NOTHING);
        shortage.is_critical = true;
        assert_eq!(wait.update(at(7000), Some(shortage)), LOCAL);

        shortage.is_critical = false;
        assert_eq!(wait.update(at(8000), Some(Shortage::default())), NOTHING);
        assert_eq!(wait.update(at(8001), Some(shortage)), LOCAL);
    }
}
