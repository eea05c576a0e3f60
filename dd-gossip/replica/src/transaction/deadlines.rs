//! Setting and clearing deadlines, and protecting the keys that another node may have extended.

use crdt_core::{Name, Shape, holds};
use dd_gossip_keyspace::expiry_record::{NEVER, write_expiry};
use dd_gossip_keyspace::is_document;
use dd_gossip_keyspace::key_names::DEADLINES;

use super::{OpenEdit, Transaction};
use crate::expiry::context::ExpiryContext;

impl Transaction<'_> {
    /// Sets the deadline of `key`, in milliseconds since the Unix epoch, or clears it if `deadline`
    /// is `None`. This creates an event even if nothing changes here, so that it overrides an earlier
    /// deadline that has not arrived yet.
    ///
    /// Returns `true` if the key has a value, including one written by this transaction. Otherwise
    /// does nothing and creates no event. A key that holds a document of `dd-extension` takes no
    /// deadline either.
    #[doc(alias = "TTL")]
    pub fn expire_at(&mut self, key: &[u8], deadline: Option<u64>) -> bool {
        self.set_deadline(key, deadline, holds!("deadline-is-always-written"))
    }

    /// Like [`expire_at`](Self::expire_at), but creates no event if the key has that `deadline`
    /// here. An earlier deadline from another node can then still take effect.
    pub fn change_deadline(&mut self, key: &[u8], deadline: Option<u64>) -> bool {
        self.set_deadline(key, deadline, false)
    }

    fn set_deadline(&mut self, key: &[u8], deadline: Option<u64>, always_writes: bool) -> bool {
        self.finish_edit(deadline.and(Some(key)));
        let place = self.inner.store().key(key);
        let state = self.state_of(key, place);
        let is_document = place.is_some_and(|place| is_document(place.children()));
        let is_exempt = deadline.is_some() && is_document && holds!("documents-take-no-deadline");
        let exists = self.check(key)
            && !is_exempt
            && state.is_visible()
            && !state.is_hidden
            && !self.bookkeeping.hidden_prefixes.covers(key);
        if !exists {
            return false;
        }
        // If we only removed the record, a deadline in flight would expire the key anyway.
        let record = deadline.map_or(NEVER, |at| self.cluster_deadline(key, at));
        if always_writes && !is_document || state.record.unwrap_or(NEVER) != record {
            self.write_record(key, record);
        }
        true
    }

    /// Makes the transaction fail with [`ExpiryUnconfirmed`](crate::UpdateError::ExpiryUnconfirmed)
    /// if a later [`edit`](Self::edit) meets an [unconfirmed deadline](Self::unconfirmed_deadline).
    /// A register is exempt if it is the key's only value, because a write replaces that anyway.
    pub fn protect_extended_keys(&mut self) {
        self.bookkeeping.protects_extended_keys = holds!("update-spares-extended-key");
    }

    /// Returns whether an edit of the value of `shape` must not clear the expired `key`.
    pub(super) fn is_protected(&self, key: &[u8], shape: fn() -> Shape) -> bool {
        let is_only_register = || {
            let shape = shape().into_name();
            let place = self.inner.store().key(key);
            matches!(shape.as_bytes(), b"lww_register" | b"mv_register")
                && place.is_some_and(|it| it.children().contains(&shape))
                && !self.has_several_values(key)
        };
        self.bookkeeping.protects_extended_keys
            && self.unconfirmed_deadline(key).is_some()
            && !is_only_register()
    }

    /// Returns the deadline of `key`, by the local clock, if it holds an expired value that another
    /// node may have extended. An edit or a deletion would clear that value on all nodes. See
    /// [`Replica::renew_horizon`](crate::Replica::renew_horizon).
    #[inline]
    pub fn unconfirmed_deadline(&self, key: &[u8]) -> Option<u64> {
        let expiry = self.bookkeeping.expiry.filter(|expiry| expiry.is_used)?;
        let extensions = self.bookkeeping.extensions.as_ref()?;
        let place = self.inner.store().key(key)?;
        let state = self.state_of(key, Some(place));
        let passed = state
            .record
            .filter(|_| state.has_value && state.is_hidden)?;
        let is_believed = extensions.rules_out(expiry, key, place.children(), passed);
        (!is_believed).then(|| expiry.clock.to_local_time(passed))
    }

    /// Marks the value that this transaction wrote at `key` as a replacement, overriding any
    /// earlier expiry. It expires at `deadline`, in milliseconds since the Unix epoch, or never if
    /// that is `None`.
    pub fn begin_life(&mut self, key: &[u8], deadline: Option<u64>) {
        let Some(at) = deadline else {
            return self.override_expiry(key, ExpiryContext::may_have_missed_deadline);
        };
        self.finish_edit(Some(key));
        if self.check(key) && self.state(key).is_visible() {
            // Write a new expiry record even if the deadline is unchanged. The existing record is
            // older than the value, and could be overridden by one that has not arrived yet.
            let at = self.cluster_deadline(key, at);
            self.write_record(key, at);
        }
    }

    /// Marks the value that this transaction wrote at `key` as never expiring. Unlike
    /// [`begin_life`](Self::begin_life) without a deadline, this also overrides an earlier deadline
    /// that a connected node wrote concurrently, within the
    /// [cap](crate::MemoryPolicy::max_never_bytes). Costs one event, or none in a store that has
    /// never had a deadline.
    pub fn begin_endless_life(&mut self, key: &[u8]) {
        self.override_expiry(key, |expiry| expiry.has_room_for_never);
    }

    /// Writes `NEVER` for the new value at `key`. If the key had no expiry record, only does so if
    /// `takes_precaution` returns `true`.
    fn override_expiry(&mut self, key: &[u8], takes_precaution: fn(ExpiryContext) -> bool) {
        let Some(expiry) = self.bookkeeping.expiry.filter(|expiry| expiry.is_used) else {
            return;
        };
        // The current edit may have cleared the record, along with an expired value.
        let had_record = |open: &OpenEdit| open.key.as_bytes() == key && open.record.is_some();
        let is_needed = takes_precaution(expiry)
            || self.bookkeeping.open.as_ref().is_some_and(had_record)
                && holds!("replaced-expired-value-writes-never");
        self.finish_edit(Some(key));
        let bookkeeping = &self.bookkeeping;
        if !is_needed && bookkeeping.is_last_key_plain && bookkeeping.paths.is_last_key(key) {
            return;
        }
        let state = self.state(key);
        if self.check(key) && state.is_visible() && (is_needed || state.record.is_some()) {
            self.write_record(key, NEVER);
        }
    }

    /// Writes `record` as the expiry record of `key`.
    pub(super) fn write_record(&mut self, key: &[u8], record: u64) {
        self.touch(key);
        write_expiry(&mut self.inner, key, record);
        if let Some(expiry) = &mut self.bookkeeping.expiry
            && !std::mem::replace(&mut expiry.is_used, true)
        {
            write_expiry(&mut self.inner, DEADLINES, NEVER);
        }
    }

    /// Converts the deadline `own` of `key` from the local clock to cluster time.
    pub(super) fn cluster_deadline(&mut self, key: &[u8], own: u64) -> u64 {
        let expiry = self.bookkeeping.expiry;
        let clock = expiry.map(|expiry| expiry.clock).unwrap_or_default();
        let at = clock.to_cluster_time(own);
        // Remember the deadline, so that it can be rewritten if the clock is corrected.
        if expiry.is_some_and(ExpiryContext::may_be_wrong) {
            self.bookkeeping.new_deadlines.push((Name::new(key), at));
        }
        at
    }
}
