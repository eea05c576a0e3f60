//! Lets QUIC send its packets through any system that carries messages.
//!
//! The application moves packets between two channels and that system. [`LinkSocket`] presents the
//! channels to quinn as a UDP socket, and [`AddressTable`] translates the link's addresses into the
//! socket addresses that quinn needs.

mod addresses;
mod capacity;
mod group;
mod socket;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dd_gossip_types::{AddressError, ConfigError};
use quinn::{MtuDiscoveryConfig, TransportConfig};
use tokio::sync::mpsc::{self, Receiver, Sender, WeakSender};

use self::addresses::AddressTable;
pub(crate) use self::capacity::Capacity;
use self::group::Group;
pub(crate) use self::group::Lookup;
pub(crate) use self::socket::LinkSocket;

/// The other node's address, and the payload.
type Packet = (String, Bytes);

/// The smallest packet size that QUIC allows, in bytes.
const MIN_PACKET_SIZE: u16 = 1200;
/// The largest packet size that QUIC allows, in bytes.
const MAX_PACKET_SIZE: u16 = 65_527;
/// Maximum length of an address in bytes, as in the member list.
const MAX_ADDRESS: usize = 260;
/// Approximate capacity of the outgoing channel in bytes. It is small, because the failure
/// detector's probes wait behind its contents.
const OUTGOING_BYTES: usize = 8 * 1024;
/// Minimum capacity of the outgoing channel in packets, so that the pump need not wait for QUIC.
const MIN_OUTGOING_PACKETS: usize = 2;
/// Capacity of the incoming channel in packets.
const INCOMING_PACKETS: usize = 64;
const ADDRESS_RULE: &str = "must have 1 to 260 bytes, without spaces or control characters";

/// Carries a node's packets through a message broker, a WebSocket or any other system, instead of
/// UDP. Pass it to `ClusterConfig::over`, or set [`QuicConfig::link`](crate::QuicConfig::link).
///
/// The system may lose, repeat and reorder packets, and can neither read nor forge their contents.
/// It must carry them between all pairs of nodes, and tell the receiver where to answer.
///
/// You write the *pump*, the task that moves packets between the link's two channels and that
/// system. It must:
///
/// * send each `(to, packet)` from `outgoing` as one message to the address `to`,
/// * pass each received message to `incoming` as `(from, packet)`,
/// * validate `to` before it builds a topic or path from it, because QUIC answers whatever sender a
///   message claims,
/// * reconnect by itself, and drop the packets until it has,
/// * drop a packet rather than wait for one node.
///
/// `outgoing` ends when all clones of the link, and the transport that uses it, have been dropped.
/// Clones refer to the same link, which serves one transport at a time.
///
/// ```
/// use dd_transport_quic::PacketLink;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let (a, mut from_a, to_a) = PacketLink::new("a");
/// let (b, mut from_b, to_b) = PacketLink::new("b");
/// // The pump for two nodes in one process. It drops a packet if the receiver is busy.
/// tokio::spawn(async move {
///     loop {
///         let _ = tokio::select! {
///             Some((_, packet)) = from_a.recv() => to_b.try_send(("a".to_owned(), packet)),
///             Some((_, packet)) = from_b.recv() => to_a.try_send(("b".to_owned(), packet)),
///             else => break,
///         };
///     }
/// });
/// assert_eq!((a.address(), b.address()), ("a", "b"));
/// # }
/// ```
#[derive(Clone)]
pub struct PacketLink(Arc<Inner>);

struct Inner {
    address: String,
    packet_size: u16,
    outgoing: Sender<Packet>,
    /// Empty while a [`LinkSocket`] has it.
    incoming: Mutex<Option<Receiver<Packet>>>,
    /// Shows whether the pump still has its end of `incoming`.
    pump: WeakSender<Packet>,
    addresses: Mutex<AddressTable>,
    group: Mutex<Option<Group>>,
}

#[expect(clippy::type_complexity, reason = "an alias would be one more name")]
impl PacketLink {
    /// Creates the link of the node at `address`, and returns it with its `outgoing` and `incoming`
    /// channels. Packets have at most 1200 bytes, which also fits into a datagram.
    ///
    /// An address has 1 to 260 bytes, without spaces or control characters, and is never resolved.
    /// A cloned machine is only detected if it gets another address, so include the host name.
    pub fn new(
        address: impl Into<String>,
    ) -> (Self, Receiver<(String, Bytes)>, Sender<(String, Bytes)>) {
        Self::with_packet_size(address, MIN_PACKET_SIZE)
    }

    /// Like [`new`](Self::new), for packets of up to `packet_size` bytes, from 1200 to 65 527. Two
    /// nodes use the smaller of their sizes.
    ///
    /// With a broker or a byte stream, 16 384 saves much CPU time on large transfers. A packet and
    /// its topic must fit the broker's message limit, or the broker may keep disconnecting the node.
    pub fn with_packet_size(
        address: impl Into<String>,
        packet_size: u16,
    ) -> (Self, Receiver<(String, Bytes)>, Sender<(String, Bytes)>) {
        let capacity = OUTGOING_BYTES / usize::from(packet_size.max(MIN_PACKET_SIZE));
        let (outgoing, to_send) = mpsc::channel(capacity.max(MIN_OUTGOING_PACKETS));
        let (received, incoming) = mpsc::channel(INCOMING_PACKETS);
        let inner = Inner {
            address: address.into(),
            packet_size,
            outgoing,
            incoming: Mutex::new(Some(incoming)),
            pump: received.downgrade(),
            addresses: Mutex::default(),
            group: Mutex::default(),
        };
        (Self(Arc::new(inner)), to_send, received)
    }

    /// Returns the address at which other nodes reach this one.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    pub(crate) fn packet_size(&self) -> u16 {
        self.0.packet_size
    }

    /// Returns `true` if the pump has dropped one of its channels, which is final.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.outgoing.is_closed() || self.0.pump.strong_count() == 0
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        ConfigError::unless(is_address(self.address()), "link address", ADDRESS_RULE)?;
        if let Some(Group { address, .. }) = &*lock(&self.0.group) {
            ConfigError::unless(is_address(address), "group address", ADDRESS_RULE)?;
            let rule = "must differ from the link's own address";
            ConfigError::unless(address != self.address(), "group address", rule)?;
        }
        let fits = (MIN_PACKET_SIZE..=MAX_PACKET_SIZE).contains(&self.packet_size());
        ConfigError::unless(fits, "packet_size", "must be between 1200 and 65527")?;
        let rule = "has lost one of its channels; keep the task that carries its packets running";
        ConfigError::unless(!self.has_ended(), "link", rule)
    }

    pub(crate) fn check_address(address: &str) -> Result<(), AddressError> {
        if is_address(address) {
            return Ok(());
        }
        Err(AddressError {
            address: address.chars().take(MAX_ADDRESS).collect(),
            reason: format!("it {ADDRESS_RULE}"),
        })
    }

    /// Adapts quinn's packet size to this link.
    pub(crate) fn configure(&self, config: &mut TransportConfig) {
        // If large packets vanish, quinn falls back to 1200 bytes and later probes again.
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(self.packet_size());
        config
            .initial_mtu(self.packet_size())
            .mtu_discovery_config(Some(discovery));
    }

    /// Returns the socket address under which quinn knows `address`.
    pub(crate) fn stand_in(&self, address: &str) -> SocketAddr {
        lock(&self.0.addresses).insert(address)
    }

    /// Returns the address for which `socket` stands in, unless it has been evicted.
    pub(crate) fn address_of(&self, socket: SocketAddr) -> Option<String> {
        lock(&self.0.addresses).get(socket).map(|it| it.to_string())
    }

    /// Keeps the address behind `socket` from being evicted until the result is dropped.
    pub(crate) fn pin(&self, socket: SocketAddr) -> Option<Arc<str>> {
        lock(&self.0.addresses).pin(socket)
    }
}

impl PartialEq for PacketLink {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for PacketLink {}

// These are part of the API of `QuicConfig`, which holds a link.
impl std::panic::UnwindSafe for PacketLink {}
impl std::panic::RefUnwindSafe for PacketLink {}

impl fmt::Debug for PacketLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PacketLink").field(&self.address()).finish()
    }
}

fn is_address(text: &str) -> bool {
    (1..=MAX_ADDRESS).contains(&text.len())
        && !text.contains(|it: char| it.is_whitespace() || it.is_control())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
