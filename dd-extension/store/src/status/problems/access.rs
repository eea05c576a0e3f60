//! Problems with who can access the data.

use crdt_core::advice;

use super::{Diagnosis, ProblemKind};

impl Diagnosis<'_> {
    pub(super) fn check_redis_access(&mut self) {
        let Some(port) = self.status.unprotected_redis_port else {
            return;
        };
        let local = self.local();
        let text = format!(
            "{local} has no Redis password: anyone who can reach port {port} can read and write \
             all data"
        );
        let remedy = advice(
            "Set `RedisConfig::password`, or listen on a loopback address",
            "Restart the node with --redis-password-file, or with a loopback address for --redis",
        );
        let problem = self.report(ProblemKind::RedisUnprotected, text, remedy);
        problem.node = Some(local.clone());
    }
}
