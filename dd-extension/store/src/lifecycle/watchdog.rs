//! Notices that nobody polls the store's current-thread runtime.
//!
//! Such a store would serve outdated data for ever. Calls could find that out from the clock, but
//! reading it takes longer than many of them. So a thread tells them when to look.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::state::Inner;

/// Interval at which the thread looks at the driver.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Watches a store's driver until it is dropped.
pub(super) struct Watchdog {
    _stop: Sender<()>,
}

impl Watchdog {
    /// Returns `None` if `runtime` runs by itself, or does not follow the real clock.
    pub(super) fn start(store: &Arc<Inner>, runtime: &Handle) -> io::Result<Option<Self>> {
        let is_simulated = dd_host::current().is_some() || dd_host::is_paused();
        if runtime.runtime_flavor() != RuntimeFlavor::CurrentThread || is_simulated {
            return Ok(None);
        }
        let (store, (stop, stopped)): (Weak<Inner>, _) = (Arc::downgrade(store), channel());
        let watch = move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && let Some(store) = store.upgrade()
            {
                store.set_driver_late(store.driver_delay() >= CHECK_INTERVAL);
            }
        };
        let thread = thread::Builder::new().name("dd-watchdog".to_owned());
        thread.spawn(watch)?;
        Ok(Some(Self { _stop: stop }))
    }
}
