//! What readiness probes need to know about the store. None of it has a stable API.

use crate::api::Store;

#[doc(hidden)]
impl Store {
    /// Returns `true` if the store is [ready](Self::is_ready), but should not report that to an
    /// orchestrator yet, because it has no vote. This lasts at most 10 s, and only after a start.
    pub fn awaits_first_vote(&self) -> bool {
        let store = &self.inner;
        self.is_ready()
            && store.lifecycle.first_vote.is_awaited(store.now(), || {
                let replica = store.replica.read();
                !replica.votes() && !replica.is_reader()
            })
    }
}
