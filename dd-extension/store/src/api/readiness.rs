//! The answer to a readiness probe.

use crate::api::Store;
use crate::state::readiness::Readiness;

impl Store {
    /// Returns the state that a readiness probe should report. This never blocks.
    ///
    /// ```
    /// use dd_extension::{Readiness, Store};
    ///
    /// fn probe(store: &Store) -> (u16, String) {
    ///     let readiness = store.readiness();
    ///     let status = if readiness == Readiness::Ready { 200 } else { 503 };
    ///     (status, readiness.to_string())
    /// }
    /// ```
    pub fn readiness(&self) -> Readiness {
        self.inner.readiness()
    }
}
