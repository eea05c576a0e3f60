//! Remembers which events the cluster really had when it sealed their origin.
//!
//! A context contains every event of a sealed process, including those that a crash has lost. So it
//! can't tell whether a write has survived. Asking at each convergence is not enough either,
//! because the nodes may seal before it, or lose an event after it.

use dd_store::types::Context;
use dd_store::types::kernel::Dot;

use crate::process::Process;
use crate::world::World;

#[derive(Default)]
pub(crate) struct Ledger {
    /// The context of each running process at the last update.
    contexts: Vec<Context>,
    /// The events from which the digests of the seals were made.
    sealed: Context,
}

fn context(process: &Process) -> Option<Context> {
    Some(process.store()?.by_bytes().context())
}

/// Returns the events of `old` that `new` has sealed. A seal only counts if its digest matches
/// them, because a node that has further events is reset, and loses those.
fn sealed_events(old: &Context, new: &Context) -> Context {
    let origins = || old.iter().map(|(origin, _)| origin);
    let mut adopted = old.clone();
    if origins().any(|origin| new.is_sealed(origin)) {
        adopted.adopt_seals(new);
    }
    old.unsealed()
        .restrict(origins().filter(|origin| adopted.is_sealed(*origin)))
}

impl World {
    /// Updates the ledger. Call this regularly, and whenever a process has loaded its disk or is
    /// about to end.
    pub(crate) fn update_ledger(&self) {
        let nodes = 0..self.machines.len();
        let processes = nodes.filter_map(|node| self.process(node).or(self.stray(node)));
        let current = Vec::from_iter(processes.filter_map(|it| context(&it)));
        let Ledger { contexts, sealed } = &mut *self.ledger.borrow_mut();
        for old in contexts.iter().chain(&current) {
            for new in &current {
                sealed.union(&sealed_events(old, new));
            }
        }
        *contexts = current;
    }

    /// Returns `true` if the converged cluster has `event`, or had it when it sealed its origin.
    pub(crate) fn has_survived(&self, event: Dot) -> bool {
        let context = self.process(0).and_then(|it| context(&it));
        context.is_some_and(|context| match context.is_sealed(event.replica) {
            true => self.ledger.borrow().sealed.contains(event),
            false => context.contains(event),
        })
    }
}
