//! Presents the channels of a [`PacketLink`] to quinn as a UDP socket.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dd_gossip_types::ConfigError;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{OwnedPermit, Receiver};

use super::{Packet, PacketLink, is_address, lock};

/// One transport's use of a link.
#[derive(Debug)]
pub(crate) struct LinkSocket {
    link: PacketLink,
    /// Empty once the transport has released the link.
    incoming: Mutex<Option<Receiver<Packet>>>,
    /// Places in the outgoing channel that a [`Poller`] has obtained for the next `try_send`.
    reserved: Mutex<Vec<OwnedPermit<Packet>>>,
}

impl LinkSocket {
    /// Takes `link` for one transport, until [`release`](Self::release) is called.
    pub(crate) fn attach(link: &PacketLink) -> Result<Arc<Self>, ConfigError> {
        let mut incoming = lock(&link.0.incoming).take().ok_or(ConfigError {
            setting: "link",
            rule: "is in use by another node; close that one, or create a link for each",
        })?;
        // These packets were meant for an earlier transport.
        for _ in 0..incoming.len() {
            drop(incoming.try_recv());
        }
        Ok(Arc::new(Self {
            link: link.clone(),
            incoming: Mutex::new(Some(incoming)),
            reserved: Mutex::default(),
        }))
    }

    /// Hands the link back, although quinn's tasks may still hold this socket.
    pub(crate) fn release(&self) {
        if let Some(incoming) = lock(&self.incoming).take() {
            *lock(&self.link.0.incoming) = Some(incoming);
        }
        lock(&self.reserved).clear();
    }

    fn is_attached(&self) -> bool {
        lock(&self.incoming).is_some()
    }
}

impl Drop for LinkSocket {
    fn drop(&mut self) {
        self.release();
    }
}

impl AsyncUdpSocket for LinkSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller {
            socket: self,
            reservation: None,
        })
    }

    /// Drops a packet that can't be delivered, as UDP does. An error would end quinn's task.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let reserved = lock(&self.reserved).pop();
        let to = self.link.address_of(transmit.destination);
        let Some(to) = to.filter(|_| self.is_attached()) else {
            return Ok(());
        };
        let reserve = || self.link.0.outgoing.clone().try_reserve_owned();
        match reserved.map_or_else(reserve, Ok) {
            Ok(place) => drop(place.send((to, Bytes::copy_from_slice(transmit.contents)))),
            Err(TrySendError::Full(_)) => return Err(io::ErrorKind::WouldBlock.into()),
            Err(TrySendError::Closed(_)) => {}
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        while let Some(incoming) = &mut *lock(&self.incoming)
            && let Some((from, packet)) = ready!(incoming.poll_recv(cx))
        {
            if let Some(buffer) = buffers[0].get_mut(..packet.len())
                && !packet.is_empty()
                && is_address(&from)
                && !self.link.handle_group_packet(&from, &packet)
            {
                buffer.copy_from_slice(&packet);
                meta[0].addr = self.link.stand_in(&from);
                meta[0].len = packet.len();
                meta[0].stride = packet.len();
                return Poll::Ready(Ok(1));
            }
        }
        // The link has been released or its pump has ended, so nothing arrives any more.
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.link.stand_in(self.link.address()))
    }

    /// Lets quinn return to large packets after it has fallen back to small ones.
    fn may_fragment(&self) -> bool {
        false
    }
}

type Reservation = Pin<Box<dyn Future<Output = Option<OwnedPermit<Packet>>> + Send + Sync>>;

/// Holds one connection back while the outgoing channel is full. Connections get places in turn.
struct Poller {
    socket: Arc<LinkSocket>,
    reservation: Option<Reservation>,
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            socket,
            reservation,
        } = &mut *self;
        let future = reservation.get_or_insert_with(|| {
            let outgoing = socket.link.0.outgoing.clone();
            Box::pin(async move { outgoing.reserve_owned().await.ok() })
        });
        let place = ready!(future.as_mut().poll(cx));
        *reservation = None;
        lock(&socket.reserved).extend(place);
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}
