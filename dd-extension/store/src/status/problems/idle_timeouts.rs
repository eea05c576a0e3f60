//! Idle timeouts that an earlier release has stored, and that no longer expire keys.

use super::{Diagnosis, ProblemKind, format_duration};
use crate::key::text::{key_in_message, key_of_text};

impl Diagnosis<'_> {
    pub(super) fn check_idle_timeouts(&mut self) {
        for (prefix, timeout) in &self.status.idle_timeouts {
            let text = format!(
                "the keys under {} have an idle timeout of {}, which this release does not apply",
                key_in_message(&key_of_text(prefix)),
                format_duration(*timeout),
            );
            let remedy = "Write these keys with a TTL. Then give the existing ones a TTL, and remove \
                the timeout, with `dd-node expire-all PREFIX SECONDS` (`Store::expire_all` in Rust)";
            self.report(ProblemKind::IdleTimeoutIgnored, text, remedy);
        }
    }
}
