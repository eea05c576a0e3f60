//! Logs a session in, and records what it is denied.

use tokio::time::Instant;

use crate::state::session::Session;
use crate::users::DEFAULT_USER;
use crate::users::denials::{Denial, Entry};

impl Session {
    /// Logs in as the user `name`. Returns `false`, and changes nothing, if that fails.
    pub(crate) fn log_in(&mut self, name: &[u8], password: Option<&[u8]>) -> bool {
        let Some(login) = self.shared.access.users.log_in(name, password) else {
            return false;
        };
        self.client.set_login(Some(login.clone()));
        // A reload may have looked at this client before it had the login.
        if !self.shared.access.users.is_valid(&login) {
            self.client.kill();
        }
        if *self.cursors.user != login.user.name {
            // These were allowed for the previous user, whose removal no longer affects this client.
            self.subscriber = None;
            self.tracker = None;
            self.monitor = None;
            self.cursors.user = login.user.name.as_str().into();
        }
        self.login = Some(login);
        true
    }

    /// Logs out, and in as the default user if that needs no password.
    pub(crate) fn reset_login(&mut self) {
        self.login = None;
        self.client.set_login(None);
        self.log_in(DEFAULT_USER.as_bytes(), None);
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.login.is_some()
    }

    /// Adds a denial of `user` to `ACL LOG`, and to the node's log. The latter omits the key or
    /// channel, whose name may be a secret such as a session ID.
    pub(crate) fn report_denial(
        &self,
        user: &str,
        command: &str,
        denial: Denial,
        context: &'static str,
    ) {
        let (shared, reason) = (&self.shared, denial.reason);
        if reason == "auth" {
            if shared.access.login_warnings.try_acquire() {
                log!(target: "users", warn, user, address = %self.client.address(), "a Redis client failed to log in; ACL LOG lists further failures");
            }
        } else if shared.access.denial_warnings.try_acquire() {
            log!(target: "users", warn, user, address = %self.client.address(), command, reason, "denied a Redis command; ACL LOG lists further denials");
        }
        shared.access.denials.record(Entry {
            denial,
            context,
            user: user.to_owned(),
            count: 1,
            latest: (Instant::now(), self.client.to_string()),
        });
    }
}
