//! Keeps a stream's metadata from growing with every node restart.
//!
//! Each incarnation of a node appends to its own log. Once a log is empty and its incarnation is
//! sealed (closed to further events), the log can never have entries again, so it is *retired*: its
//! record in `ends` is folded into one summary per node, and readers forget their position in it.

use crdt_core::{Context, ReplicaId};

use super::{RedisStreamEdit, RedisStreamView};

impl RedisStreamView<'_> {
    /// Returns the per-writer logs that are empty and can never have entries again, so that their
    /// metadata can be dropped. Each item is a log's key and the node that wrote the log.
    pub fn finished_logs(&self, context: &Context) -> Vec<(u64, u64)> {
        // Both are sorted by log.
        let mut filled = self.entries().logs().map(|(log, _)| log).peekable();
        let finished = self.writers().iter().filter_map(|(log, writer)| {
            while filled.next_if(|it| *it < log).is_some() {}
            let writer = (filled.peek() != Some(&log)).then_some(writer);
            let (node, incarnation) = writer?.get()?;
            let is_finished = context.is_sealed(ReplicaId::new(node, incarnation));
            is_finished.then_some((log, node))
        });
        finished.collect()
    }

    /// Returns whether the stream still has entries or metadata for `log`.
    pub(super) fn has_log(&self, log: u64) -> bool {
        self.writers().contains_key(&log)
            || self.ends().contains_key(&log)
            || self.entries().last_of(log).is_some()
    }
}

impl RedisStreamEdit<'_> {
    /// Drops the metadata of `log`, one of the [finished logs](RedisStreamView::finished_logs), and
    /// folds its last ID and entry count into a summary for its writer `node`.
    ///
    /// If two nodes concurrently retire different logs of `node`, only one summary survives. The
    /// last ID stays exact, but the number of entries that were ever added can be off.
    pub fn retire(&mut self, log: u64, node: u64) {
        // `node` itself may be the key of a log, so the summary uses its bitwise complement.
        let summary = !node;
        let [retired, earlier] = [log, summary].map(|key| {
            let end = self.view().ends().get(&key);
            end.and_then(|end| end.get()).unwrap_or_default()
        });
        let sum = (
            retired.0.max(earlier.0),
            retired.1.saturating_add(earlier.1),
        );
        self.ends().entry(&summary).raise(&sum);
        self.ends().remove(&log);
        self.writers().remove(&log);
    }
}
