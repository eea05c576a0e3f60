//! Counts and logs the commands that need the primary port, but arrive on an ordinary one.
//!
//! A pop, `WATCH` or lock only excludes the clients of one node. It appears to work on the ordinary
//! port of the primary, until a failover. Some uses are harmless, so we refuse none.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

/// A way in which a command may coordinate clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coordination {
    /// Takes an element that no other client should get.
    Pop,
    Watch,
    /// Writes a string only if it is missing, or has a given value.
    Lock,
}

const KINDS: usize = Coordination::ALL.len();

impl Coordination {
    const ALL: [Self; 3] = [Self::Pop, Self::Watch, Self::Lock];

    fn name(self) -> &'static str {
        match self {
            Self::Pop => "pop",
            Self::Watch => "watch",
            Self::Lock => "lock",
        }
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// The uncoordinated commands of all clients.
#[derive(Debug, Default)]
pub(crate) struct Uncoordinated {
    has_primary: AtomicBool,
    counts: [AtomicU64; KINDS],
    /// Whether each kind has been logged since the last [sweep](Self::sweep). Unlike a
    /// `LogThrottle`, this needs neither a lock nor the clock, which every pop would pay for.
    is_logged: [AtomicBool; KINDS],
}

/// The uncoordinated commands of one client, as sets of [`Coordination::bit`]. The fields are only
/// atomic because commands run on a shared reference to their session.
#[derive(Debug, Default)]
pub(crate) struct ClientCalls {
    /// What the current command has done. A script or transaction that is rolled back and rerun
    /// sets the same bits again, so it counts once.
    current: AtomicU8,
    /// What this client has been logged for, so that a busy client does not hide the others.
    logged: AtomicU8,
}

impl ClientCalls {
    /// Records that the current command coordinates clients.
    pub(crate) fn note(&self, kind: Coordination) {
        insert(&self.current, kind);
    }
}

fn insert(set: &AtomicU8, kind: Coordination) {
    set.store(set.load(Ordering::Relaxed) | kind.bit(), Ordering::Relaxed);
}

impl Uncoordinated {
    /// Returns `true` if this node or another one has a primary port.
    pub(crate) fn has_primary(&self) -> bool {
        self.has_primary.load(Ordering::Relaxed)
    }

    pub(crate) fn set_has_primary(&self, has_primary: bool) {
        self.has_primary.store(has_primary, Ordering::Relaxed);
    }

    /// Counts what a command that has just finished noted in `calls`. Calls `log` with the name of
    /// each kind that is due to be logged.
    #[inline]
    pub(crate) fn count(&self, calls: &ClientCalls, mut log: impl FnMut(&'static str)) {
        let current = calls.current.load(Ordering::Relaxed);
        if current == 0 {
            return;
        }
        calls.current.store(0, Ordering::Relaxed);
        let kinds = Coordination::ALL.into_iter();
        for kind in kinds.filter(|kind| current & kind.bit() != 0) {
            self.counts[kind as usize].fetch_add(1, Ordering::Relaxed);
            let is_logged = &self.is_logged[kind as usize];
            if calls.logged.load(Ordering::Relaxed) & kind.bit() == 0
                && !is_logged.load(Ordering::Relaxed)
                && !is_logged.swap(true, Ordering::Relaxed)
            {
                insert(&calls.logged, kind);
                log(kind.name());
            }
        }
    }

    /// Allows one more log message of each kind.
    pub(crate) fn sweep(&self) {
        for is_logged in &self.is_logged {
            is_logged.store(false, Ordering::Relaxed);
        }
    }

    /// Returns the name of each kind, with its number of commands.
    pub(crate) fn counts(&self) -> [(&'static str, u64); KINDS] {
        let count = |kind| self.counts[kind as usize].load(Ordering::Relaxed);
        Coordination::ALL.map(|kind| (kind.name(), count(kind)))
    }

    pub(crate) fn reset_counts(&self) {
        for count in &self.counts {
            count.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Coordination::{Lock, Pop};
    use super::*;

    #[test]
    fn each_sweep_lets_one_more_client_be_logged_per_kind() {
        let all = Uncoordinated::default();
        let (busy, quiet) = (ClientCalls::default(), ClientCalls::default());
        let is_logged = |client: &ClientCalls, kind| {
            let mut is_logged = false;
            client.note(kind);
            all.count(client, |_| is_logged = true);
            is_logged
        };
        assert!(is_logged(&busy, Lock));
        assert!(!is_logged(&quiet, Lock));
        assert!(is_logged(&quiet, Pop));
        all.sweep();
        assert!(!is_logged(&busy, Lock));
        assert!(is_logged(&quiet, Lock));
        assert_eq!(all.counts(), [("pop", 1), ("watch", 0), ("lock", 4)]);
    }
}
