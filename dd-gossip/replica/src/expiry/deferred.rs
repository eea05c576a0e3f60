//! The key prefixes that an application registers while its node is a candidate.
//!
//! Programs register owned keys right after the start. A candidate must create no event,
//! so it stores them once it is a member, before it becomes ready.

use std::collections::BTreeSet;

use crdt_core::Name;
use dd_gossip_types::Time;

use crate::core::Core;
use crate::core::update_error::{UpdateError, check_prefix};
use crate::expiry::Expiry;
use crate::expiry::owned::MAX_FAMILIES;

#[derive(Clone, Debug, Default)]
pub(super) struct Deferred {
    owned: BTreeSet<Name>,
}

impl Deferred {
    pub(super) fn own(&mut self, prefix: &[u8]) -> Result<(), UpdateError> {
        let others = self.owned.len() - usize::from(self.owned.contains(prefix));
        check_prefix(prefix, others, MAX_FAMILIES)?;
        self.owned.insert(Name::new(prefix));
        Ok(())
    }
}

impl Expiry {
    /// Makes the writes that this node had to put off as a candidate.
    pub(crate) fn handle_admitted(&mut self, core: &mut Core, now: Time) {
        let deferred = std::mem::take(&mut self.deferred);
        // The loaded data may have so many prefixes that these exceed the limit.
        for prefix in deferred.owned {
            if let Err(error) = self.own(core, now, &prefix) {
                tracing::error!(?prefix, %error, "failed to register an owned key prefix");
            }
        }
        self.delete_stale_owned_keys(core, now);
        self.restore_owned_keys(core, now);
    }
}
