//! Raises the open file limit.

/// The log target. Users name it in their filters, so it does not follow the module path.
#[cfg(unix)]
const LOG_TARGET: &str = "dd_node::files";

/// Raises the soft limit on open files to fit the maximum number of Redis clients and change feed
/// clients. Many shells, and systemd, default to 1024.
#[cfg(unix)]
pub(crate) fn raise_limit() {
    use dd_redis::{MAX_CLIENTS, RESERVED_FILES};
    use dd_status_page::MAX_FEEDS;
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let limit = getrlimit(Resource::Nofile);
    let wanted = (MAX_CLIENTS + MAX_FEEDS + RESERVED_FILES) as u64;
    let wanted = limit.maximum.map_or(wanted, |max| max.min(wanted));
    if limit.current.is_none_or(|current| current >= wanted) {
        return;
    }
    let raised = Rlimit {
        current: Some(wanted),
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(
            target: LOG_TARGET,
            %error,
            "failed to raise the open file limit; fewer clients will be able to connect"
        );
    }
}

/// Does nothing: this platform has no such limit.
#[cfg(not(unix))]
pub(crate) fn raise_limit() {}
