//! Frames, heartbeats and backpressure on one TCP connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use dd_extension::NodeId;
use dd_extension::transport::{MAX_FRAME, SendError, TransportEvent};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The number of queued bytes from which frames are refused.
const MAX_UNSENT: usize = 4 * MAX_FRAME;
/// How long the peer may send nothing, not even a heartbeat.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

const FRAME: u8 = 0;
const GOODBYE: u8 = 1;
const HEARTBEAT: u8 = 2;

/// One connection. A record consists of its kind, a 32-bit length and that many bytes.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
    was_full: bool,
    heard_at: Instant,
}

impl Connection {
    /// Takes over `stream`, on which `output` is sent first.
    pub(crate) fn new(stream: TcpStream, output: BytesMut) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output,
            was_full: false,
            heard_at: Instant::now(),
        }
    }

    pub(crate) fn queue_frame(&mut self, frame: &[u8]) -> Result<(), SendError> {
        if self.output.len() >= MAX_UNSENT {
            self.was_full = true;
            return Err(SendError::Full);
        }
        self.queue(FRAME, frame);
        Ok(())
    }

    pub(crate) fn queue_heartbeat(&mut self) {
        if self.output.is_empty() {
            self.queue(HEARTBEAT, &[0]);
        }
    }

    pub(crate) fn queue_goodbye(&mut self, reason: &str) {
        self.queue(GOODBYE, reason.as_bytes());
    }

    fn queue(&mut self, kind: u8, bytes: &[u8]) {
        self.output.put_u8(kind);
        self.output.put_u32(bytes.len() as u32);
        self.output.put_slice(bytes);
    }

    /// Writes the queued records, and returns the next event. An error ends the connection.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        peer: &NodeId,
    ) -> Poll<io::Result<TransportEvent>> {
        while !self.output.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.output)? {
                Poll::Ready(written) => self.output.advance(written),
                Poll::Pending => break,
            }
        }
        if self.was_full && self.output.is_empty() {
            self.was_full = false;
            return Poll::Ready(Ok(TransportEvent::Writable { peer: peer.clone() }));
        }
        loop {
            if let Some(mut header) = self.input.get(..5) {
                let (kind, length) = (header.get_u8(), header.get_u32() as usize);
                if length == 0 || length > MAX_FRAME {
                    return Poll::Ready(Err(io::Error::other("invalid length")));
                } else if self.input.len() >= 5 + length {
                    let frame = self.input.split_to(5 + length).split_off(5).freeze();
                    return Poll::Ready(match kind {
                        FRAME => Ok(TransportEvent::Frame {
                            peer: peer.clone(),
                            frame,
                        }),
                        HEARTBEAT => continue,
                        _ => Err(io::Error::other(String::from_utf8_lossy(&frame))),
                    });
                }
            }
            if self.stream.poll_read_ready(cx)?.is_pending() {
                // The transport's `redial` timer makes sure that we are polled again.
                return match self.heard_at.elapsed() < SILENCE_LIMIT {
                    true => Poll::Pending,
                    false => Poll::Ready(Err(io::Error::other("the peer is silent"))),
                };
            }
            self.input.reserve(4096);
            match self.stream.try_read_buf(&mut self.input) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Ok(_) => self.heard_at = Instant::now(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    /// Sends the queued records, and waits for the peer to close the connection.
    pub(crate) async fn finish(mut self) -> io::Result<u64> {
        self.stream.write_all(&self.output).await?;
        self.stream.shutdown().await?;
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
    }
}
