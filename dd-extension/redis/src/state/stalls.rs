//! Guards against clients that gave up while this node was paused or partitioned.
//!
//! Such clients have usually moved to another node. Running their buffered commands would
//! overwrite newer values, and serving their blocking pops would lose jobs. So after a stall we
//! discard the input of closed connections, and after a stall or the loss of the majority we
//! disconnect all blocked clients. Those that are still alive reconnect.

use std::io;
use std::time::Duration;

use dd_gossip::Side;
use dd_redis_protocol::Requests;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::unconstrained;
use tokio::time::sleep;

use crate::state::heartbeat::HEARTBEAT_MS;
use crate::state::shared::Shared;

/// Maximum number of bytes to read ahead when checking whether a client has closed its connection.
/// This exceeds the default socket buffer size on Linux.
const MAX_READ_AHEAD: usize = 16 * 1024 * 1024;

/// How long to wait for more input when checking whether a client has closed its connection. The
/// runtime must poll a new socket once before it can tell that the socket is closed.
const CLOSE_WAIT: Duration = Duration::from_millis(1);

impl Shared {
    /// Disconnects blocked clients if the process has just stalled, and returns whether a stall
    /// ended recently. Any task may be the first to run after a stall, so every task calls this
    /// before it acts for a client.
    pub(crate) fn check_stall(&self) -> bool {
        self.heartbeat
            .beat(|| self.disconnect_blocked("this node was paused"))
    }

    /// Runs the heartbeat, and disconnects blocked clients when the majority becomes unreachable.
    pub(crate) async fn watch_for_outages(&self) -> ! {
        let store = &self.raw;
        let mut had_majority = false;
        loop {
            self.check_stall();
            // If no permit is available, a long script holds the replica lock, so skip this check.
            if let Ok(_permit) = store.try_write_permit() {
                let nodes = store.other_nodes() + 1;
                self.pubsub.message_quota.set_nodes(nodes);
                let has_majority = store.is_fed().is_some()
                    || Side::new(store.followers() + 1, nodes).is_majority();
                if had_majority && !has_majority {
                    self.disconnect_blocked("this node cannot reach a majority");
                }
                had_majority = has_majority;
            }
            sleep(Duration::from_millis(HEARTBEAT_MS)).await;
        }
    }

    fn disconnect_blocked(&self, reason: &str) {
        let clients = self.wait_queue.len();
        if clients > 0 {
            log!(target: "stalls", info, clients, reason, "disconnecting blocked Redis clients");
            self.wait_queue.disconnect_all();
        }
    }

    /// After a stall, reads all input that has arrived, and fails if the client has closed the
    /// connection.
    pub(crate) async fn check_abandoned(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        requests: &mut Requests,
    ) -> io::Result<()> {
        if !self.check_stall() {
            return Ok(());
        }
        read_ahead(stream, requests, || sleep(CLOSE_WAIT)).await
    }
}

/// Reads input until `wait` completes before more arrives. Fails if the client has closed the
/// connection.
pub(crate) async fn read_ahead<F: Future>(
    stream: &mut (impl AsyncRead + Unpin),
    requests: &mut Requests,
    wait: impl Fn() -> F,
) -> io::Result<()> {
    while requests.buffered_bytes() < MAX_READ_AHEAD {
        tokio::select! {
            biased;
            read = unconstrained(stream.read_buf(requests.buffer())) => {
                if read? == 0 {
                    return Err(io::Error::other("the client left before its commands could run"));
                }
            }
            _ = wait() => break,
        }
    }
    Ok(())
}
