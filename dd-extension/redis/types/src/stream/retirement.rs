//! Keeps a stream's bookkeeping from growing with restarts.
//!
//! Once a log is empty and its incarnation is sealed, it can never have entries again. Its record
//! in `ends` is then added to one summary per node, and readers forget their position in it.

use crdt_core::{Context, ReplicaId};

use super::{RedisStreamEdit, RedisStreamView};

impl RedisStreamView<'_> {
    /// Returns the logs (one writer's entries each) that are empty and can never have entries
    /// again, so that their bookkeeping can be dropped. Each comes with the node that wrote it.
    pub fn finished_logs(&self, context: &Context) -> Vec<(u64, u64)> {
        let finished = self.writers().iter().filter_map(|(log, writer)| {
            let (node, incarnation) = writer.get()?;
            let is_finished = context.is_sealed(ReplicaId::new(node, incarnation))
                && self.entries().last_of(log).is_none();
            is_finished.then_some((log, node))
        });
        finished.collect()
    }

    /// Returns false if `log` was retired, or is unknown.
    pub(super) fn has_log(&self, log: u64) -> bool {
        self.writers().contains_key(&log)
            || self.ends().contains_key(&log)
            || self.entries().last_of(log).is_some()
    }
}

impl RedisStreamEdit<'_> {
    /// Retires one of the [finished logs](RedisStreamView::finished_logs).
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
