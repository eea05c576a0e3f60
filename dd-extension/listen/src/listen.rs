//! Dual-stack TCP listeners, and a file descriptor reserve that clients cannot use up.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Listen backlog: the maximum number of connections waiting to be accepted.
const LISTEN_BACKLOG: u32 = 1024;
const ADDRESS_IN_USE: &str =
    "the address is in use: choose another port, or find out with `ss -lntp` which program has it";

/// Number of file descriptors that client connections must leave free.
///
/// The reserve covers the store's files, up to 32 requests each for the status page, metrics and
/// change feed, and 32 clients that are being rejected because the server is full. If the process's
/// limit is less than twice this value, half of the limit is reserved instead.
pub const RESERVED_FILES: usize = 192;

/// Returns true if `stream` uses one of the highest file descriptors, which are reserved for the
/// process. A client must not hold such a connection for long.
///
/// The OS always assigns the lowest free descriptor, so this means that all unreserved ones are in
/// use, whether by clients or by something else.
#[cfg(unix)]
pub fn is_reserved(stream: &TcpStream) -> bool {
    use std::os::fd::AsRawFd;

    use rustix::process::{Resource, getrlimit};

    let number = u64::try_from(stream.as_raw_fd()).unwrap_or_default();
    let limit = getrlimit(Resource::Nofile).current;
    limit.is_some_and(|limit| number >= limit - (limit / 2).min(RESERVED_FILES as u64))
}

/// Always returns false, because this platform has no file descriptor limit.
#[cfg(not(unix))]
pub fn is_reserved(_: &TcpStream) -> bool {
    false
}

/// Binds a TCP listener to `address`. A listener on `[::]` also accepts IPv4 clients.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    begin_listening(bind(address)?)
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    enable_dual_stack(SockRef::from(&socket), address);
    allow_reuse(&socket, true)?;
    socket.bind(address).map_err(explain_in_use)?;
    // Linux would let another socket bind the port for as long as neither listens.
    allow_reuse(&socket, false)?;
    Ok(socket)
}

fn begin_listening(socket: TcpSocket) -> io::Result<TcpListener> {
    allow_reuse(&socket, true)?;
    socket.listen(LISTEN_BACKLOG).map_err(explain_in_use)
}

/// Allows reusing the port of a process that has just exited. On Windows, the option would let two
/// listeners bind the same port.
fn allow_reuse(socket: &TcpSocket, is_allowed: bool) -> io::Result<()> {
    socket.set_reuseaddr(is_allowed && !cfg!(windows))
}

fn explain_in_use(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::AddrInUse => io::Error::new(ErrorKind::AddrInUse, ADDRESS_IN_USE),
        _ => error,
    }
}

/// A port that is bound, but still refuses connections, so that clients try another node.
#[derive(Debug)]
pub struct BoundPort {
    first: TcpSocket,
    second: Option<TcpSocket>,
}

impl BoundPort {
    /// Binds `address`.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use, or is not one of this machine.
    pub fn at(address: SocketAddr) -> io::Result<Self> {
        let (first, second) = (bind(address)?, None);
        Ok(Self { first, second })
    }

    /// Binds `port` of both 127.0.0.1 and ::1, since clients resolve `localhost` to either. Port 0
    /// picks a free port.
    ///
    /// # Errors
    ///
    /// Fails if 127.0.0.1 exists and cannot be bound, or if neither address exists.
    pub fn localhost(port: u16) -> io::Result<Self> {
        let first = match bind((Ipv4Addr::LOCALHOST, port).into()) {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                return Self::at((Ipv6Addr::LOCALHOST, port).into());
            }
            first => first?,
        };
        let address = SocketAddr::from((Ipv6Addr::LOCALHOST, first.local_addr()?.port()));
        let second = match bind(address) {
            Ok(second) => Some(second),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                log!(warn, %address, %error, "listening on 127.0.0.1 only; clients of localhost may reach another program");
                None
            }
            Err(error) => {
                log!(debug, %address, %error, "IPv6 is unavailable; listening on 127.0.0.1 only");
                None
            }
        };
        Ok(Self { first, second })
    }

    /// Starts to accept connections.
    ///
    /// # Errors
    ///
    /// Fails if the operating system refuses.
    pub fn listen(self) -> io::Result<Listeners> {
        Ok(Listeners {
            first: begin_listening(self.first)?,
            second: self.second.map(begin_listening).transpose()?,
        })
    }
}

/// The listeners of one server: a single one, or one for each loopback address.
#[derive(Debug)]
pub struct Listeners {
    first: TcpListener,
    second: Option<TcpListener>,
}

impl Listeners {
    /// Listens on the addresses of [`BoundPort::localhost`].
    ///
    /// # Errors
    ///
    /// Fails like that function.
    pub fn localhost(port: u16) -> io::Result<Self> {
        BoundPort::localhost(port)?.listen()
    }

    /// Returns the address of the first listener.
    ///
    /// # Errors
    ///
    /// Fails if the operating system does not report the address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.first.local_addr()
    }

    /// Accepts a connection from any of the listeners. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails like [`TcpListener::accept`].
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| self.poll_accept(cx)).await
    }

    /// Polls for a connection from any of the listeners.
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        match (self.first.poll_accept(cx), &self.second) {
            (Poll::Pending, Some(second)) => second.poll_accept(cx),
            (polled, _) => polled,
        }
    }
}

impl From<TcpListener> for Listeners {
    fn from(first: TcpListener) -> Self {
        Self {
            first,
            second: None,
        }
    }
}

/// Makes a socket on `[::]` accept IPv4, overriding the system default (`net.ipv6.bindv6only` on
/// Linux).
fn enable_dual_stack(socket: SockRef<'_>, address: SocketAddr) {
    if address.is_ipv6()
        && address.ip().is_unspecified()
        && let Err(error) = socket.set_only_v6(false)
    {
        log!(warn, %address, %error, "failed to enable dual-stack mode; IPv4 clients cannot connect");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn address_in_use_error_suggests_a_fix() {
        let first = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let error = listen(first.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        assert!(error.to_string().contains("another port"), "{error}");
    }

    #[tokio::test]
    async fn a_bound_port_is_taken_but_refuses_connections() {
        let bound = BoundPort::at("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.first.local_addr().unwrap();
        assert_eq!(listen(address).unwrap_err().kind(), ErrorKind::AddrInUse);
        assert!(TcpStream::connect(address).await.is_err());
        let _listener = bound.listen().unwrap();
        TcpStream::connect(address).await.unwrap();
    }

    #[tokio::test]
    async fn accepts_ipv4_and_ipv6_clients() {
        let only_v6 = |address: &str| {
            let socket = TcpSocket::new_v6().unwrap();
            // Simulate a system that defaults to IPv6-only sockets.
            SockRef::from(&socket).set_only_v6(true).unwrap();
            enable_dual_stack(SockRef::from(&socket), address.parse().unwrap());
            SockRef::from(&socket).only_v6().unwrap()
        };
        assert!(!only_v6("[::]:0"));
        assert!(only_v6("[::1]:0"));
        let listener = listen("[::]:0".parse().unwrap()).unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "::1"] {
            std::net::TcpStream::connect((host, port)).unwrap();
            listener.accept().await.unwrap();
        }
    }
}
