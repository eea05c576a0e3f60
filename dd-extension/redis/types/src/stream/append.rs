//! A fast path for appending to a stream, which reads the stream's metadata only once.

use crdt_core::{Context, PayloadError, ReplicaId};

use super::{Entry, Id, RedisStreamEdit, RedisStreamView, found};
use crate::Blob;

/// The last entry and the writer of each of a stream's logs. The default describes a new stream.
#[derive(Clone, Debug, Default)]
pub struct Tails {
    logs: Vec<Tail>,
    writers: Vec<(u64, ReplicaId)>,
}

/// The last entry that was ever added to a log.
#[derive(Clone, Copy, Debug)]
struct Tail {
    log: u64,
    id: Id,
    number: u64,
    /// Whether the log has any entries left.
    has_entries: bool,
}

impl Tails {
    /// Returns the greatest ID ever added.
    pub fn last_id(&self) -> Id {
        let ids = self.logs.iter().map(|tail| tail.id);
        ids.max().unwrap_or_default()
    }

    /// Returns true if the stream has any [finished logs](RedisStreamView::finished_logs).
    pub fn has_finished_log(&self, context: &Context) -> bool {
        self.writers.iter().any(|(log, writer)| {
            !self.of(*log).is_some_and(|tail| tail.has_entries) && context.is_sealed(*writer)
        })
    }

    fn of(&self, log: u64) -> Option<&Tail> {
        self.logs.iter().find(|tail| tail.log == log)
    }

    /// Returns the log that [`claim_log`](RedisStreamEdit::claim_log) would choose for `replica`,
    /// or `None` if `replica` would first have to be recorded as the log's writer.
    fn claimed_by(&self, replica: ReplicaId) -> Option<u64> {
        let node = replica.node();
        if self.of(node).is_some_and(|tail| tail.number > 0) {
            return Some(node);
        }
        let (log, writer) = self.writers.iter().find(|(_, by)| by.node() == node)?;
        (*writer == replica).then_some(*log)
    }
}

impl RedisStreamView<'_> {
    /// Reads what is needed to [append](RedisStreamEdit::append) an entry.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the last entry of a log is malformed.
    pub fn tails(&self) -> Result<Tails, PayloadError> {
        let removed = self.ends().iter().filter_map(|(log, end)| {
            let (id, number) = end.get()?;
            Some(Tail {
                log,
                id: Id(id),
                number,
                has_entries: false,
            })
        });
        let mut logs: Vec<Tail> = removed.collect();
        for (log, entries) in self.entries().logs() {
            let Some(last) = entries.last().and_then(|entry| found(log, entry)) else {
                continue;
            };
            let stored = Tail {
                log,
                id: last.id,
                number: last.number()?,
                has_entries: true,
            };
            match logs.iter_mut().find(|tail| tail.log == log) {
                Some(tail) if tail.id >= stored.id => tail.has_entries = true,
                Some(tail) => *tail = stored,
                None => logs.push(stored),
            }
        }
        let writers = self.writers().iter().filter_map(|(log, writer)| {
            let (node, incarnation) = writer.get()?;
            Some((log, ReplicaId::new(node, incarnation)))
        });
        let writers = writers.collect();
        Ok(Tails { logs, writers })
    }
}

impl RedisStreamEdit<'_> {
    /// Appends an entry to `log`, or to the [claimed](Self::claim_log) log if that is `None`.
    /// `tails` must describe the current state of the stream.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the last entry of the log is malformed.
    pub fn append(
        &mut self,
        tails: &Tails,
        log: Option<u64>,
        id: Id,
        fields: Vec<Blob>,
    ) -> Result<(), PayloadError> {
        let mut entries = self.entries();
        let known = log.or_else(|| tails.claimed_by(entries.0.replica()));
        let tail = known.and_then(|log| tails.of(log));
        if let Some(tail) = tail.filter(|tail| tail.number > 0) {
            let number = tail.number + 1;
            entries.put(tail.log, id, &Entry { number, fields });
            return Ok(());
        }
        let log = log.map_or_else(|| self.claim_log(), Ok)?;
        self.add_to(log, id, fields)
    }
}
