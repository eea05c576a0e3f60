//! The log of slow commands, for `SLOWLOG`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use crate::state::clients::Client;
use dd_store::by_bytes::wall;

/// Commands that take at least this long are logged.
pub(crate) const SLOW: Duration = Duration::from_millis(10);
/// Maximum number of entries. Beyond it, the oldest are dropped.
pub(crate) const KEPT: usize = 128;
/// Maximum number of arguments stored per entry, and of bytes stored per argument.
const WORDS: usize = 32;
const BYTES: usize = 128;

/// The most recent slow commands, newest first.
#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    next: u64,
    all: VecDeque<Entry>,
}

/// A logged command.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// When the command was logged, in Unix seconds.
    pub(crate) at: u64,
    pub(crate) took: Duration,
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) address: String,
    pub(crate) name: String,
}

impl SlowLog {
    /// Logs the command `words` if `took` reaches the threshold.
    pub(crate) fn note(&self, took: Duration, words: &[&[u8]], client: &Client) {
        if took < SLOW {
            return;
        }
        let shown = if words.len() > WORDS {
            WORDS - 1
        } else {
            words.len()
        };
        let mut kept: Vec<Vec<u8>> = words[..shown].iter().map(|word| shorten(word)).collect();
        if shown < words.len() {
            let more = words.len() - shown;
            kept.push(format!("... ({more} more arguments)").into_bytes());
        }
        let mut entries = self.0.lock();
        let entry = Entry {
            id: entries.next,
            at: wall() / 1000,
            took,
            words: kept,
            address: client.address(),
            name: client.about().name.clone(),
        };
        entries.next += 1;
        entries.all.push_front(entry);
        entries.all.truncate(KEPT);
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        self.0.lock().all.iter().take(count).cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().all.len()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().all.clear();
    }
}

fn shorten(word: &[u8]) -> Vec<u8> {
    let mut kept = word[..word.len().min(BYTES)].to_vec();
    if let more @ 1.. = word.len() - kept.len() {
        kept.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::clients::Clients;

    #[test]
    fn slow_commands_are_kept_up_to_a_limit() {
        let (log, client) = (SlowLog::default(), Clients::default().connect(1, None));
        log.note(SLOW - Duration::from_micros(1), &[b"GET"], &client);
        assert_eq!(log.len(), 0);
        let long = [b'x'; BYTES + 5];
        log.note(SLOW, &[&long[..]; WORDS + 1], &client);
        let entry = log.newest(1).remove(0);
        assert_eq!((entry.id, entry.words.len()), (0, WORDS));
        assert!(entry.words[0].ends_with(b"x... (5 more bytes)"));
        assert_eq!(entry.words[WORDS - 1], b"... (2 more arguments)");
        (0..KEPT).for_each(|_| log.note(SLOW, &[b"GET"], &client));
        let ids: Vec<u64> = log.newest(KEPT + 1).iter().map(|entry| entry.id).collect();
        assert!(ids.into_iter().eq((1..=KEPT as u64).rev()));
        log.clear();
        assert_eq!(log.len(), 0);
    }
}
