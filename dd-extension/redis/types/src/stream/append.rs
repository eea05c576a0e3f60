//! A fast path for appending to a stream, which decodes only the newest entry. A stream has one log
//! for every process that has an entry in it, so all other logs must cost as little as possible.

use crdt_core::{Context, PayloadError, ReplicaId};

use super::{Entry, Found, Id, RedisStreamEdit, RedisStreamView};
use crate::Blob;

/// What an append needs to know about the ends of a stream's logs. The default describes a new
/// stream.
#[derive(Clone, Debug, Default)]
pub struct Tails {
    newest: Tail,
    /// The writer of the log of `newest`, if the stream records no other writer.
    only_writer: Option<ReplicaId>,
    /// The writers of the logs that have no entries left.
    of_empty_logs: Vec<ReplicaId>,
}

/// The last entry that was ever added to a log. Its `number` is 0 if there is none.
#[derive(Clone, Copy, Debug, Default)]
struct Tail {
    log: u64,
    id: Id,
    number: u64,
}

impl Tails {
    /// Returns the greatest ID ever added.
    pub fn last_id(&self) -> Id {
        self.newest.id
    }

    /// Returns true if the stream has any [finished logs](RedisStreamView::finished_logs).
    pub fn has_finished_log(&self, context: &Context) -> bool {
        (self.of_empty_logs.iter()).any(|writer| context.is_sealed(*writer))
    }

    /// Returns true if `replica` has [claimed](RedisStreamEdit::claim_log) the log of the newest
    /// entry.
    fn is_claimed_by(&self, replica: ReplicaId) -> bool {
        self.newest.log == replica.node() || self.only_writer == Some(replica)
    }
}

impl RedisStreamView<'_> {
    /// Reads what is needed to [append](RedisStreamEdit::append) an entry.
    ///
    /// # Errors
    ///
    /// [`PayloadError`] if the newest entry is malformed.
    pub fn tails(&self) -> Result<Tails, PayloadError> {
        let (mut stored, mut of_empty_logs) = (None, Vec::new());
        // Logs of the oldest format have no writer, so this can miss an empty log until the next
        // trim.
        let has_empty_log = self.writers().len() > self.entries().log_count();
        let writers = has_empty_log.then(|| self.writers().keys());
        let mut writers = writers.into_iter().flatten().peekable();
        for last in self.entries().last_entries() {
            // Both are sorted by log.
            while let Some(log) = writers.next_if(|log| *log <= last.node) {
                if log != last.node {
                    of_empty_logs.extend(self.writer_of(log));
                }
            }
            if stored.as_ref().is_none_or(|it: &Found<'_>| it.id < last.id) {
                stored = Some(last);
            }
        }
        of_empty_logs.extend(writers.filter_map(|log| self.writer_of(log)));
        let mut newest = self.newest_removed();
        if let Some(stored) = stored.filter(|it| it.id > newest.id) {
            newest = Tail {
                log: stored.node,
                id: stored.id,
                number: stored.number()?,
            };
        }
        let has_one_writer = self.writers().len() == 1;
        Ok(Tails {
            newest,
            only_writer: has_one_writer.then(|| self.writer_of(newest.log)).flatten(),
            of_empty_logs,
        })
    }

    /// Returns the greatest ID of the logs whose last entry has been removed.
    pub(super) fn last_removed_id(&self) -> Id {
        self.newest_removed().id
    }

    fn newest_removed(&self) -> Tail {
        let removed = self.ends().iter().filter_map(|(log, end)| {
            let (id, number) = end.get()?;
            let id = Id(id);
            Some(Tail { log, id, number })
        });
        removed.max_by_key(|tail| tail.id).unwrap_or_default()
    }

    fn writer_of(&self, log: u64) -> Option<ReplicaId> {
        let (node, incarnation) = self.writers().get(&log)?.get()?;
        Some(ReplicaId::new(node, incarnation))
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
        let (mut entries, newest) = (self.entries(), tails.newest);
        let is_newest = match log {
            Some(log) => log == newest.log,
            None => tails.is_claimed_by(entries.0.replica()),
        };
        if is_newest && newest.number > 0 {
            let number = newest.number + 1;
            entries.put(newest.log, id, &Entry { number, fields });
            return Ok(());
        }
        let log = log.map_or_else(|| self.claim_log(), Ok)?;
        self.add_to(log, id, fields)
    }
}
