//! Idle timeouts that restarts may keep from ever running out.

use std::time::Duration;

use super::{Diagnosis, ProblemKind, format_duration};
use crate::key::text::{key_in_message, key_of_text};

/// The longest idle timeout that gets no note. Most services run for a day between two deploys, at
/// least at weekends.
const MAX_UNREMARKABLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

impl Diagnosis<'_> {
    pub(super) fn check_idle_timeouts(&mut self) {
        let status = self.status;
        // A read replica deletes no keys, so its uptime does not matter.
        if status.is_reader {
            return;
        }
        for (prefix, timeout) in &status.idle_timeouts {
            if *timeout > status.uptime.max(MAX_UNREMARKABLE_TIMEOUT) {
                let text = format!(
                    "the idle timeout of {} is {}, but the timers of {} only started {} ago",
                    key_in_message(&key_of_text(prefix)),
                    format_duration(*timeout),
                    self.local(),
                    format_duration(status.uptime),
                );
                let remedy = "Idle timers start at zero in each process, so these keys never expire \
                    if every node restarts more often than that. Give the keys a TTL instead: see \
                    \"Replacing an idle timeout with a TTL\" in the manual";
                self.report(ProblemKind::IdleTimeoutExceedsUptime, text, remedy)
                    .node = Some(status.replica.node.clone());
            }
        }
    }
}
