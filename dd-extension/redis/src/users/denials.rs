//! The log of failed logins and denied commands, for `ACL LOG`.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of entries. Beyond it, the oldest are dropped.
pub(crate) const MAX_DENIALS: usize = 128;
/// Maximum number of bytes that an entry keeps of a key or channel.
const MAX_OBJECT_LEN: usize = 128;

/// What a user was not allowed to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Denial {
    /// `auth`, `command`, `key`, `channel` or `database`.
    pub(crate) reason: &'static str,
    pub(crate) object: Vec<u8>,
}

impl Denial {
    pub(crate) fn new(reason: &'static str, object: &[u8]) -> Self {
        let object = object[..object.len().min(MAX_OBJECT_LEN)].to_vec();
        Self { reason, object }
    }
}

/// Equal denials of one user.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) denial: Denial,
    /// `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    pub(crate) user: String,
    pub(crate) count: u64,
    /// The time of the latest denial, and its client's line of `CLIENT LIST`.
    pub(crate) latest: (Instant, String),
}

/// The most recent denials, newest first.
#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<VecDeque<Entry>>);

impl Denials {
    pub(crate) fn record(&self, mut entry: Entry) {
        let mut entries = self.0.lock();
        let same = entries.iter().position(|it| {
            it.denial == entry.denial && it.context == entry.context && it.user == entry.user
        });
        let earlier = same.and_then(|index| entries.remove(index));
        entry.count += earlier.map_or(0, |it| it.count);
        entries.push_front(entry);
        entries.truncate(MAX_DENIALS);
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        self.0.lock().iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
