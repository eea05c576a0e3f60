//! Limits the number of clients for which a forwarder is connecting to the primary.
//!
//! Each connection costs both nodes a TLS handshake. If thousands run at once on a slow CPU, they
//! time out together, and delay the failure detector. So clients take turns, and wait for as long
//! as the queue advances. The link and the probes don't queue.

use std::future::pending;
use std::io::{self, Cursor};

use dd_store::PrimaryStatus;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, join, split};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use crate::Upstream;

/// Maximum number of concurrent dials. With a tenth of a core, the primary completes those of four
/// forwarders in half of the dial timeout.
const MAX_DIALS: usize = 32;
/// Number of bytes after which we stop reading to see whether a queued client has left.
const MAX_EARLY_INPUT: usize = 8 * 1024;

pub(crate) struct DialQueue {
    permits: Semaphore,
    /// When the primary last accepted a client.
    advanced_at: Mutex<Instant>,
}

/// A client that no primary has accepted yet.
pub(super) struct WaitingClient {
    stream: Box<dyn Upstream>,
    /// What we have read from `stream` in the queue.
    input: Vec<u8>,
    /// The start of its timeout. Time in an advancing queue does not count.
    pub(super) since: Instant,
}

impl DialQueue {
    pub(crate) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_DIALS),
            advanced_at: Mutex::new(Instant::now()),
        }
    }

    pub(super) fn record_success(&self) {
        *self.advanced_at.lock() = Instant::now();
    }

    /// Waits for the turn of `client`. Returns `None` if the queue has stopped advancing, or if the
    /// client has left. Clients that time out and reconnect would otherwise fill the queue.
    pub(super) async fn wait_for_turn(
        &self,
        client: &mut WaitingClient,
    ) -> Option<SemaphorePermit<'_>> {
        if let Ok(permit) = self.permits.try_acquire() {
            return Some(permit);
        }
        let began = client.since;
        let since = || began.max(*self.advanced_at.lock());
        let stuck = async {
            while since().elapsed() < PrimaryStatus::HANDOVER_TIME {
                client.since = since();
                sleep_until(client.since + PrimaryStatus::HANDOVER_TIME).await;
            }
        };
        let permit = tokio::select! {
            biased;
            _ = read_until_closed(&mut client.stream, &mut client.input) => None,
            permit = self.permits.acquire() => permit.ok(),
            () = stuck => None,
        };
        client.since = since();
        permit
    }
}

impl WaitingClient {
    pub(super) fn new(stream: Box<dyn Upstream>) -> Self {
        Self {
            stream,
            input: Vec::new(),
            since: Instant::now(),
        }
    }

    /// Returns the connection, with all of its input.
    pub(super) fn into_stream(self) -> Box<dyn Upstream> {
        if self.input.is_empty() {
            return self.stream;
        }
        let (reader, writer) = split(self.stream);
        Box::new(join(Cursor::new(self.input).chain(reader), writer))
    }
}

async fn read_until_closed(stream: &mut Box<dyn Upstream>, input: &mut Vec<u8>) -> io::Result<()> {
    while input.len() < MAX_EARLY_INPUT {
        if stream.read_buf(input).await? == 0 {
            return Ok(());
        }
    }
    pending().await
}
