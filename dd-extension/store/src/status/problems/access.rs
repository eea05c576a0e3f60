//! Problems with who can access the data.

use super::{Diagnosis, ProblemKind, format_duration};
use crate::CertificateState;

impl Diagnosis<'_> {
    pub(super) fn check_redis_certificate(&mut self) {
        let local = self.local();
        let (kind, how) = match self.status.redis_certificate {
            Some((_, CertificateState::Over)) => (
                ProblemKind::CertificateEnded,
                "has expired, so clients refuse to connect".to_owned(),
            ),
            Some((until, CertificateState::EndsSoon)) => {
                let left = format_duration(until.duration_since(self.now).unwrap_or_default());
                (
                    ProblemKind::CertificateEndsSoon,
                    format!("expires in {left}"),
                )
            }
            _ => return,
        };
        let text = format!("the Redis certificate of {local} {how}");
        let remedy = "Replace its certificate and key files. The node loads them within seconds";
        self.report(kind, text, remedy).node = Some(local.clone());
    }

    pub(super) fn check_redis_access(&mut self) {
        let Some(port) = self.status.unprotected_redis_port else {
            return;
        };
        let local = self.local();
        let text = format!(
            "{local} has no Redis password for a user: anyone who can reach port {port} can access \
             data or manage the server"
        );
        let remedy = "Restart the node with --redis-password-file (`RedisConfig::password` in \
            Rust), or with a loopback address for --redis. With --redis-users, replace `nopass` \
            with a password";
        let problem = self.report(ProblemKind::RedisUnprotected, text, remedy);
        problem.node = Some(local.clone());
    }
}
