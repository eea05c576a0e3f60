//! Finds out whether new connections to the primary work, after a client's has failed.
//!
//! The link can't tell, because it outlasts an expired certificate, a wrong clock or a new firewall
//! rule. A *probe* is a connection like a client's that sends no command. Its result only changes
//! this node's status, so the link and the forwarded clients stay.

use std::time::Duration;

use dd_store::PrimaryOutage;
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::header::{DialError, Purpose};
use crate::{DIAL_TIMEOUT, Primary, Remote};

/// Minimum delay between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Probes {
    pub(super) is_wanted: Notify,
    /// Why the latest probe of the current primary failed, unless a dial has succeeded since.
    pub(super) failure: Mutex<Option<PrimaryOutage>>,
}

impl Primary {
    /// After each failed dial, probes `remote` until it accepts a connection. The link reports the
    /// result with its next echo.
    pub(super) async fn keep_probing(&self, remote: &Remote) -> ! {
        let mut failure = None;
        loop {
            if failure.is_none() {
                self.probes.is_wanted.notified().await;
            }
            failure = self.probe(remote).await;
            self.probes.failure.lock().clone_from(&failure);
            self.link.beat_now.notify_one();
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn probe(&self, remote: &Remote) -> Option<PrimaryOutage> {
        match self.connect(remote, Purpose::Client(None)).await {
            Ok((mut stream, _)) => {
                let close = async {
                    stream.shutdown().await?;
                    copy(&mut stream, &mut sink()).await
                };
                // The probe has succeeded however this ends. It only spares the primary a reset.
                let _ = timeout(DIAL_TIMEOUT, close).await;
                None
            }
            Err(DialError::Declined) => None,
            Err(DialError::Failed(error)) => Some(remote.unreachable(&error)),
        }
    }
}
