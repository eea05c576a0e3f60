//! Keeps accepting a client's input while it does not accept our output.
//!
//! Many clients send a whole pipeline before they read, so both sides would wait for each other.
//! The commands only run once the client reads again, because replies can be far larger.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dd_redis_commands::memory::Meter;
use dd_redis_protocol::MAX_REQUEST;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::state::buffer_limit::BufferShare;
use crate::state::clients::Client;
use crate::state::shared::Shared;
use crate::state::shedding::MAX_STALLED_PERCENT;

/// Number of bytes that a backlog allocates at a time.
const CHUNK: usize = 16 * 1024;
/// Interval at which a full backlog checks whether other clients have made room.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A stream that reads ahead while a write is pending, once its client has logged in.
pub(super) struct Backlog<'s, S> {
    shared: &'s Shared,
    client: Arc<Client>,
    chunks: VecDeque<Vec<u8>>,
    meter: Meter,
    buffered: BufferShare<'s>,
    /// Set once the backlog has been full.
    retry: Option<Pin<Box<Sleep>>>,
    stream: S,
}

impl<'s, S: AsyncRead + Unpin> Backlog<'s, S> {
    pub(super) fn new(stream: S, shared: &'s Shared, client: Arc<Client>) -> Self {
        Self {
            shared,
            client,
            chunks: VecDeque::new(),
            meter: Meter::default(),
            buffered: shared.limits.backlogs.share(),
            retry: None,
            stream,
        }
    }

    /// Returns the memory that the backlog takes, in bytes.
    pub(super) fn size(&self) -> usize {
        self.chunks.len() * CHUNK
    }

    /// Reserves room for another chunk. All backlogs together get a share of the memory
    /// limit, because reservations alone would take the process to its ceiling.
    fn reserve_chunk(&mut self) -> bool {
        let size = self.size() + CHUNK;
        let total = self.shared.limits.backlogs.total() as u64;
        let limit = self.shared.raw.data_limit();
        size <= MAX_REQUEST
            && limit.is_none_or(|limit| total < limit / 100 * MAX_STALLED_PERCENT)
            && self.meter.set(&self.shared.memory, size).is_ok()
            && self.buffered.set(size)
    }

    /// Reads all input that has arrived and fits. Only completes with an error.
    #[cold]
    fn poll_fill<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if self.client.login().is_none() {
            return Poll::Pending;
        }
        let mut bytes = [0; CHUNK];
        loop {
            let spare = self.chunks.back().map_or(0, |last| CHUNK - last.len());
            // The first chunk is free, so that a client which sends nothing never counts as full.
            if spare == 0 && !self.chunks.is_empty() && !self.reserve_chunk() {
                ready!(self.poll_room(cx));
                continue;
            }
            let mut read = ReadBuf::new(&mut bytes[..if spare == 0 { CHUNK } else { spare }]);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Pending;
            }
            if spare == 0 {
                self.chunks.push_back(Vec::with_capacity(CHUNK));
                self.client
                    .buffers
                    .input
                    .fetch_add(CHUNK, Ordering::Relaxed);
            }
            if let Some(last) = self.chunks.back_mut() {
                last.extend_from_slice(read.filled());
            }
        }
    }

    /// Makes the client wait. It stays connected, because it may just be reading slowly.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.buffered.set(self.size());
        if self.retry.is_none() {
            log!(
                target: "connection", warn,
                client = self.client.address(), bytes = self.size(),
                "a client sends commands without reading the replies, and has to wait until it \
                 does: use shorter pipelines"
            );
        }
        self.retry
            .insert(Box::pin(sleep(RETRY_INTERVAL)))
            .as_mut()
            .poll(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Backlog<'_, S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(first) = this.chunks.front_mut() else {
            return Pin::new(&mut this.stream).poll_read(cx, buffer);
        };
        let len = first.len().min(buffer.remaining());
        buffer.put_slice(first.drain(..len).as_slice());
        if first.is_empty() {
            this.chunks.pop_front();
            this.buffered.set(this.size());
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Backlog<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Pending => self.poll_fill(cx),
            written => written,
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_flush(cx) {
            Poll::Pending => self.poll_fill(cx),
            flushed => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
