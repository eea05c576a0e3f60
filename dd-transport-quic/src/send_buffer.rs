//! The kernel's send buffer of the UDP socket, which all connections share.

use std::io;
use std::net::UdpSocket;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A second handle to the endpoint's socket, because quinn does not expose its own.
#[derive(Debug)]
pub(crate) struct SendBuffer(Mutex<Option<UdpSocket>>);

impl SendBuffer {
    pub(crate) fn of(socket: &UdpSocket) -> io::Result<Self> {
        Ok(Self(Mutex::new(Some(socket.try_clone()?))))
    }

    /// Returns `true` if packets that have not left this host fill much of the buffer.
    pub(crate) fn is_crowded(&self) -> bool {
        self.socket().as_ref().is_some_and(|it| !is_writable(it))
    }

    /// Closes the handle, which would otherwise keep the address bound.
    pub(crate) fn close(&self) {
        *self.socket() = None;
    }

    fn socket(&self) -> MutexGuard<'_, Option<UdpSocket>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Linux reports a UDP socket as writable while its buffer is less than half full. It accepts
/// packets until the buffer is full, which leaves time to react.
#[cfg(unix)]
fn is_writable(socket: &UdpSocket) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    let mut sockets = [PollFd::new(socket, PollFlags::OUT)];
    // If a signal interrupts the call, the next sample decides.
    poll(&mut sockets, Some(&Timespec::default())) != Ok(0)
}

#[cfg(not(unix))]
fn is_writable(_: &UdpSocket) -> bool {
    true
}
