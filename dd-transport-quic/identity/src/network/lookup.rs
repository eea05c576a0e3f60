//! DNS resolution.
//!
//! The system resolver cannot be cancelled and may outlast any timeout, so each lookup runs on its
//! own thread. A runtime waits for its blocking pool at shutdown, so using that pool would hang the
//! process for as long as DNS hangs.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::oneshot;

/// Maximum number of concurrent lookups. Abandoned lookups count until the resolver gives up.
const MAX_LOOKUPS: usize = 64;

static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// A permit for one running lookup.
struct Slot;

impl Slot {
    fn take() -> io::Result<Self> {
        let more = |running| (running < MAX_LOOKUPS).then_some(running + 1);
        let taken = RUNNING.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        let busy = || io::Error::other("earlier DNS lookups are still pending");
        taken.map(|_| Self).map_err(|_| busy())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Resolves `host`, which may be an IP address. Dropping the future does not cancel the lookup.
pub(super) async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    run(move || Ok((host.as_str(), port).to_socket_addrs()?.collect())).await
}

async fn run<T: Send + 'static>(
    query: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let slot = Slot::take()?;
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("dd-lookup".to_owned())
        .spawn(move || {
            let result = query();
            drop(slot);
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        })?;
    let gone = |_| Err(io::Error::other("the DNS lookup was aborted"));
    receiver.await.unwrap_or_else(gone)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_hanging_resolver_does_not_block_runtime_shutdown() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        let (release, hangs) = mpsc::channel::<()>();
        let hanging = run(move || hangs.recv().map_err(io::Error::other));
        let waited = runtime
            .block_on(async { tokio::time::timeout(Duration::from_millis(1), hanging).await });
        assert!(waited.is_err());
        // This would deadlock if the lookup ran on the runtime's blocking pool.
        drop(runtime);
        release.send(()).unwrap();
    }

    #[tokio::test]
    async fn resolves_ip_addresses_and_host_names() {
        let v6 = lookup("::1", 7).await.unwrap();
        assert_eq!(v6, ["[::1]:7".parse().unwrap()]);
        let local = lookup("localhost", 7).await.unwrap();
        assert!(local.iter().all(|address| address.ip().is_loopback()));
        assert!(!local.is_empty());
    }
}
