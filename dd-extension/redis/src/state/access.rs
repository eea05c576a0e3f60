//! Who may use the server, and the record of those who were turned away.

use dd_store::Store;
use dd_store::by_bytes::Contribution;

use crate::config::RedisConfig;
use crate::state::exposure::Exposure;
use crate::state::log_throttle::LogThrottle;
use crate::users::Users;
use crate::users::denials::Denials;

/// The access control state of a server.
pub(crate) struct Access {
    pub(crate) users: Users,
    pub(crate) denials: Denials,
    pub(crate) login_warnings: LogThrottle,
    pub(crate) denial_warnings: LogThrottle,
    /// Rate-limits the log warning about clients that send HTTP requests.
    pub(crate) http_warnings: LogThrottle,
    pub(crate) has_tls: bool,
    /// Set if the server listens on TCP.
    pub(crate) exposure: Option<Exposure>,
}

impl Access {
    pub(crate) fn new(store: &Store, config: &RedisConfig) -> Self {
        let users = Users::new(config.users.clone());
        store
            .by_bytes()
            .contribute(Contribution::RedisUsers, &users.digest);
        Self {
            users,
            denials: Denials::default(),
            login_warnings: LogThrottle::default(),
            denial_warnings: LogThrottle::default(),
            http_warnings: LogThrottle::default(),
            has_tls: config.tls.is_some(),
            exposure: None,
        }
    }
}
