//! The per-connection task, which writes queued frames, reads incoming frames and handles shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dd_gossip::{MAX_FRAME, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::state::{LinkId, Slot};
use crate::tcp::{GOODBYE, Shared};

/// Maximum length of a disconnect reason, in bytes.
const MAX_REASON: usize = 1024;
/// How long to keep a connection open so that the peer can read the disconnect reason.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// An established connection. Dropping it closes the connection.
pub(crate) struct Admitted {
    guard: Guard,
    outbox: mpsc::Receiver<bytes::Bytes>,
    goodbye: watch::Receiver<Option<String>>,
    inbox: Arc<Semaphore>,
}

/// Unregisters the connection when its task ends, even if the task is cancelled or panics.
struct Guard {
    shared: Arc<Shared>,
    peer: NodeId,
    id: LinkId,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.shared.with(|state| state.finish(&self.peer, self.id));
    }
}

impl Admitted {
    pub(crate) fn new(shared: Arc<Shared>, peer: NodeId, slot: Slot) -> Self {
        let id = slot.id;
        Self {
            guard: Guard { shared, peer, id },
            outbox: slot.outbox,
            goodbye: slot.goodbye,
            inbox: slot.inbox,
        }
    }

    /// Sends and receives frames until the connection closes.
    pub(crate) async fn run(self, mut stream: TcpStream) {
        let Self {
            guard,
            outbox,
            goodbye,
            inbox,
        } = self;
        let (reading, writing) = stream.split();
        let reason = tokio::select! {
            result = read(&guard, BufReader::new(reading), inbox) => match result {
                Ok(reason) => reason,
                Err(error) => format!("the connection is lost: {error}"),
            },
            error = write(&guard, BufWriter::new(writing), outbox, goodbye.clone()) => {
                format!("the connection is lost: {error}")
            }
            () = grace_period_elapsed(goodbye) => return,
        };
        let Guard { shared, peer, id } = &guard;
        shared.with(|state| state.end(peer, *id, &reason));
    }
}

/// Reads frames until the peer disconnects or sends an invalid length, and returns the reason.
async fn read(
    guard: &Guard,
    mut stream: BufReader<ReadHalf<'_>>,
    inbox: Arc<Semaphore>,
) -> io::Result<String> {
    loop {
        // Apply backpressure: don't read a frame until the application has room for it.
        let place = Arc::clone(&inbox).acquire_owned().await;
        let place = place.map_err(io::Error::other)?;
        let length = match stream.read_u32().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Ok("the peer closed the connection".to_owned());
            }
            length => length?,
        };
        if length == GOODBYE {
            let length = usize::from(stream.read_u16().await?).min(MAX_REASON);
            let mut reason = vec![0; length];
            stream.read_exact(&mut reason).await?;
            return Ok(String::from_utf8_lossy(&reason).into_owned());
        }
        let length = length as usize;
        if length == 0 || length > MAX_FRAME {
            return Ok(format!("the peer sent a frame of {length} bytes"));
        }
        let mut frame = vec![0; length];
        stream.read_exact(&mut frame).await?;
        let Guard { shared, peer, id } = guard;
        shared.with(|state| state.receive(peer, *id, frame.into(), place));
    }
}

/// Writes frames until the outbox closes or we disconnect, then shuts down the write half.
///
/// Returns only on error. The peer must close the connection, because closing it while the peer is
/// still sending could discard data in flight.
async fn write(
    guard: &Guard,
    mut stream: BufWriter<WriteHalf<'_>>,
    mut outbox: mpsc::Receiver<bytes::Bytes>,
    mut goodbye: watch::Receiver<Option<String>>,
) -> io::Error {
    let written = async {
        loop {
            let frame = tokio::select! {
                biased;
                Some(reason) = disconnect_reason(&mut goodbye) => {
                    let reason = &reason.as_bytes()[..reason.len().min(MAX_REASON)];
                    stream.write_u32(GOODBYE).await?;
                    stream.write_u16(reason.len() as u16).await?;
                    stream.write_all(reason).await?;
                    break;
                }
                frame = outbox.recv() => frame,
            };
            let Some(frame) = frame else { break };
            let Guard { shared, peer, id } = guard;
            shared.with(|state| state.taken(peer, *id));
            stream.write_u32(frame.len() as u32).await?;
            stream.write_all(&frame).await?;
            if outbox.is_empty() {
                stream.flush().await?;
            }
        }
        stream.shutdown().await
    };
    match written.await {
        Ok(()) => std::future::pending().await,
        Err(error) => error,
    }
}

/// Waits for a local disconnect and returns its reason, or `None` if the sender was dropped without
/// one.
async fn disconnect_reason(goodbye: &mut watch::Receiver<Option<String>>) -> Option<String> {
    let reason = goodbye.wait_for(Option::is_some).await;
    reason.ok().and_then(|reason| reason.clone())
}

/// Completes when the grace period after a local disconnect has elapsed.
async fn grace_period_elapsed(mut goodbye: watch::Receiver<Option<String>>) {
    match disconnect_reason(&mut goodbye).await {
        Some(_) => tokio::time::sleep(CLOSE_GRACE_PERIOD).await,
        None => std::future::pending().await,
    }
}
