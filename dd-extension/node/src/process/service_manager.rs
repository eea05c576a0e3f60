//! Tells systemd when the node has started, as a service of `Type=notify` must.
//!
//! Without `NOTIFY_SOCKET` in the environment, nothing here has any effect.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The log target. Users name it in their filters, so it does not follow the module path.
const LOG_TARGET: &str = "dd_node";
/// Interval at which a starting node asks for more time.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);
/// How much more time it asks for. Long enough to outlast a stall of a busy machine.
const EXTENSION: Duration = Duration::from_secs(60);

/// Keeps the service's start from timing out, until it is dropped.
pub(crate) struct Starting {
    _stop: mpsc::Sender<()>,
}

impl Starting {
    /// Uses a thread, because loading a large store can keep the runtime busy.
    pub(crate) fn begin() -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        if socket().is_some() {
            std::thread::Builder::new().spawn(move || {
                loop {
                    notify(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
                    if stopped.recv_timeout(EXTENSION_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        break;
                    }
                }
            })?;
        }
        Ok(Self { _stop: stop })
    }
}

/// Lets `systemctl start` return, and sets the `status` that `systemctl status` shows.
pub(crate) fn report_started(status: &str) {
    notify(&format!("READY=1\nSTATUS={status}"));
}

/// Sets the `status` that `systemctl status` shows.
pub(crate) fn report_status(status: &str) {
    notify(&format!("STATUS={status}"));
}

fn socket() -> Option<String> {
    let socket = std::env::var("NOTIFY_SOCKET").ok();
    socket.filter(|socket| cfg!(target_os = "linux") && !socket.is_empty())
}

fn notify(message: &str) {
    if let Some(socket) = socket()
        && let Err(error) = send(&socket, message)
    {
        tracing::warn!(target: LOG_TARGET, %error, socket, "failed to notify the service manager");
    }
}

#[cfg(target_os = "linux")]
fn send(socket: &str, message: &str) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(EXTENSION_INTERVAL))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(not(target_os = "linux"))]
fn send(_socket: &str, _message: &str) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
