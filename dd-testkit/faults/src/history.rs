//! The writes of a workload, and which of them the manual allows a crash to lose.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use crate::checks::Excuse;
use crate::resp::Value;
use crate::world::World;

/// A write that was sent and not refused.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) node: usize,
    pub(crate) kind: &'static str,
    pub(crate) item: u64,
    /// From sending the command to receiving the reply, or to the end of time without one.
    pub(crate) during: RangeInclusive<Duration>,
    /// `None` if the connection failed, in which case the write may or may not have happened.
    pub(crate) reply: Option<Value>,
    /// `WAIT` confirmed that a majority has the write.
    pub(crate) is_replicated: bool,
    /// `SAVE` confirmed that the write is on the node's disk.
    pub(crate) is_saved: bool,
}

/// A crash, and the writes that it may have lost according to `docs/data-loss.md`.
#[derive(Clone, Debug)]
pub(crate) struct Loss {
    pub(crate) node: usize,
    pub(crate) excuse: Excuse,
    /// Writes on `node` during this period are at risk.
    pub(crate) during: RangeInclusive<Duration>,
    /// Writes that a majority confirmed survive.
    pub(crate) keeps_replicated: bool,
    /// Writes on the node's disk survive.
    pub(crate) keeps_saved: bool,
    /// Writes from this time on may not have reached every member. The node may serve clients again
    /// before those that survive have returned to it.
    pub(crate) hides_from: Duration,
}

impl Loss {
    pub(crate) fn overlaps(&self, write: &Write) -> bool {
        self.during.start() <= write.during.end() && write.during.start() <= self.during.end()
    }

    fn hides(&self, write: &Write) -> bool {
        let is_recent = self.hides_from <= *write.during.end();
        self.node == write.node && is_recent && write.during.start() <= self.during.end()
    }
}

pub(crate) struct History {
    pub(crate) name: &'static str,
    pub(crate) world: Rc<World>,
    pub(crate) writes: RefCell<Vec<Write>>,
}

impl History {
    /// Returns an excuse if a crash was allowed to lose `write`.
    pub(crate) fn risk(&self, write: &Write) -> Option<Excuse> {
        let is_kept = |loss: &Loss| {
            (write.is_replicated && loss.keeps_replicated) || (write.is_saved && loss.keeps_saved)
        };
        let loses =
            |loss: &&Loss| loss.node == write.node && loss.overlaps(write) && !is_kept(loss);
        let losses = self.world.losses.borrow();
        losses.iter().find(loses).map(|loss| loss.excuse)
    }

    /// Returns `true` if `write` was acknowledged and no crash was allowed to lose it.
    pub(crate) fn is_durable(&self, write: &Write) -> bool {
        write.reply.is_some() && self.risk(write).is_none()
    }

    /// Returns the writes of `kind` that may have happened.
    pub(crate) fn attempted(&self, kind: &str) -> Vec<Write> {
        let writes = self.writes.borrow();
        let of_kind = writes.iter().filter(|write| write.kind == kind);
        of_kind.cloned().collect()
    }

    /// Returns the writes of `kind` that must have survived.
    pub(crate) fn durable(&self, kind: &str) -> Vec<Write> {
        let mut writes = self.attempted(kind);
        writes.retain(|write| self.is_durable(write));
        writes
    }

    /// Returns the durable writes of `kind` that were visible to all subsequent commands on their
    /// node. Excludes writes that a crash may have hidden temporarily, because the node could serve
    /// clients again before it had recovered them.
    pub(crate) fn always_visible(&self, kind: &str) -> Vec<Write> {
        let mut writes = self.durable(kind);
        let losses = self.world.losses.borrow();
        writes.retain(|write| !losses.iter().any(|loss| loss.hides(write)));
        writes
    }

    /// Returns the items that a write of `kind` certainly changed: its reply was 1.
    pub(crate) fn surely_changed(&self, kind: &str) -> BTreeSet<u64> {
        let writes = self.durable(kind).into_iter();
        items(writes.filter(|write| write.reply == Some(Value::Integer(1))))
    }

    /// Returns the items that a write of `kind` may have changed: its reply was not 0.
    pub(crate) fn maybe_changed(&self, kind: &str) -> BTreeSet<u64> {
        let writes = self.attempted(kind).into_iter();
        items(writes.filter(|write| write.reply != Some(Value::Integer(0))))
    }
}

pub(crate) fn items(writes: impl IntoIterator<Item = Write>) -> BTreeSet<u64> {
    writes.into_iter().map(|write| write.item).collect()
}
