//! A UDP relay in front of a node. Traffic can be dropped or throttled separately for each dialler.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Interval at which the relay threads check for shutdown.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Receive buffer size in bytes, larger than any QUIC datagram.
const RECEIVE_BUFFER_SIZE: usize = 65_536;

/// A UDP relay for one node, which the other nodes dial at [`address`](Self::address).
#[derive(Debug)]
#[must_use = "dropping the relay stops it"]
pub struct Relay {
    /// The address that diallers send to.
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The socket that receives from all diallers.
    inbound: UdpSocket,
    target: Mutex<Option<SocketAddr>>,
    routes: Vec<Route>,
    ended: AtomicBool,
}

/// Forwarding state for one dialler.
#[derive(Debug)]
struct Route {
    /// The socket that forwards this dialler's datagrams to the node. Each dialler has its own, so
    /// that we know which dialler a reply is for.
    outbound: UdpSocket,
    dialler: Mutex<Option<SocketAddr>>,
    cut: AtomicBool,
    /// Rate limit in bytes per second, or 0 for unlimited.
    rate: AtomicU32,
}

impl Relay {
    /// Creates a relay with `diallers` dialler slots.
    ///
    /// # Errors
    ///
    /// Fails if a loopback socket cannot be bound.
    pub fn new(diallers: usize) -> io::Result<Self> {
        let inbound = socket()?;
        let address = inbound.local_addr()?;
        let routes = (0..diallers).map(|_| Route::new());
        let shared = Arc::new(Shared {
            inbound,
            target: Mutex::new(None),
            routes: routes.collect::<io::Result<_>>()?,
            ended: AtomicBool::new(false),
        });
        let forwarder = Arc::clone(&shared);
        std::thread::spawn(move || forwarder.forward_inbound());
        for from in 0..diallers {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || shared.forward_outbound(&shared.routes[from]));
        }
        Ok(Self { address, shared })
    }

    /// Sets the listen address of the node behind the relay.
    pub fn lead_to(&self, target: SocketAddr) {
        *lock(&self.shared.target) = Some(target);
    }

    /// Sets the source address of `dialler`. Packets from unknown addresses are dropped.
    pub fn carry_from(&self, dialler: usize, address: SocketAddr) {
        *lock(&self.shared.routes[dialler].dialler) = Some(address);
    }

    /// Starts or stops dropping all traffic to and from `dialler`.
    pub fn set_cut(&self, dialler: usize, cut: bool) {
        self.shared.routes[dialler]
            .cut
            .store(cut, Ordering::Relaxed);
    }

    /// Limits traffic between the node and `dialler` to `rate` bytes per second, or removes the
    /// limit if `None`.
    ///
    /// Throttled inbound datagrams also delay those from other diallers, by roughly 100 ms.
    pub fn set_rate(&self, dialler: usize, rate: Option<u32>) {
        let rate = rate.unwrap_or(0);
        self.shared.routes[dialler]
            .rate
            .store(rate, Ordering::Relaxed);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::Relaxed);
    }
}

impl Route {
    fn new() -> io::Result<Self> {
        Ok(Self {
            outbound: socket()?,
            dialler: Mutex::new(None),
            cut: AtomicBool::new(false),
            rate: AtomicU32::new(0),
        })
    }

    /// Sleeps for as long as `bytes` bytes take at the configured rate.
    fn pace(&self, bytes: usize) {
        let rate = self.rate.load(Ordering::Relaxed);
        if rate > 0 {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / f64::from(rate)));
        }
    }

    fn is_cut(&self) -> bool {
        self.cut.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn is_shut_down(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Forwards datagrams from the diallers to the node.
    fn forward_inbound(&self) {
        let mut datagram = vec![0; RECEIVE_BUFFER_SIZE];
        while !self.is_shut_down() {
            // Ignore timeouts and "port unreachable" errors.
            let Ok((len, sender)) = self.inbound.recv_from(&mut datagram) else {
                continue;
            };
            let mut routes = self.routes.iter();
            let route = routes.find(|route| *lock(&route.dialler) == Some(sender));
            let target = *lock(&self.target);
            if let (Some(route), Some(target)) = (route.filter(|route| !route.is_cut()), target) {
                // Losing a datagram is fine, because QUIC retransmits.
                let _ = route.outbound.send_to(&datagram[..len], target);
                route.pace(len);
            }
        }
    }

    /// Forwards datagrams from the node to one dialler.
    fn forward_outbound(&self, route: &Route) {
        let mut datagram = vec![0; RECEIVE_BUFFER_SIZE];
        while !self.is_shut_down() {
            let Ok((len, _)) = route.outbound.recv_from(&mut datagram) else {
                continue;
            };
            let dialler = *lock(&route.dialler);
            if let Some(dialler) = dialler.filter(|_| !route.is_cut()) {
                let _ = self.inbound.send_to(&datagram[..len], dialler);
                route.pace(len);
            }
        }
    }
}

fn socket() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(SHUTDOWN_POLL_INTERVAL))?;
    Ok(socket)
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
