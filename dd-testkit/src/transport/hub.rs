//! An in-memory message broker with loss, jitter and limited bandwidth, for packet links.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Rng;

/// The other node's address, and the payload.
type Packet = (String, Bytes);

/// What a [`Hub`] does to packets. The default delivers all of them at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct HubFaults {
    /// The share of packets that are lost.
    pub loss_percent: usize,
    /// The share of packets that arrive twice.
    pub duplicate_percent: usize,
    /// The delay in each direction.
    pub latency: Duration,
    /// The maximum of a further, random delay, which reorders packets.
    pub jitter: Duration,
    /// The share of packets that get the whole `jitter`, while the others get none. By default, each
    /// packet gets a random part of it.
    pub late_percent: Option<usize>,
    /// The bandwidth of each sender. Its packets queue without limit, as in a broker.
    pub bytes_per_sec: Option<u64>,
    /// Larger packets are lost.
    pub max_packet: Option<usize>,
}

/// Forwards packets between the channels of `PacketLink`s. Clones refer to the same hub.
#[derive(Clone, Debug)]
pub struct Hub(Arc<Mutex<HubState>>);

#[derive(Debug)]
struct HubState {
    faults: HubFaults,
    rng: Rng,
    inboxes: BTreeMap<String, Sender<Packet>>,
    cut_off: BTreeSet<String>,
    bytes: u64,
    packets: u64,
}

impl Hub {
    /// The group address, whose packets reach all links.
    pub const GROUP: &str = "all";

    /// Creates a hub without links.
    pub fn new(faults: HubFaults) -> Self {
        Self(Arc::new(Mutex::new(HubState {
            faults,
            rng: Rng::new(1),
            inboxes: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            bytes: 0,
            packets: 0,
        })))
    }

    /// Applies `faults` to the packets that are sent from now on.
    pub fn set_faults(&self, faults: HubFaults) {
        self.0.lock().faults = faults;
    }

    /// Sets whether all packets from and to the link at `address` are lost.
    pub fn set_cut_off(&self, address: &str, is_cut_off: bool) {
        let cut_off = &mut self.0.lock().cut_off;
        match is_cut_off {
            true => cut_off.insert(address.to_owned()),
            false => cut_off.remove(address),
        };
    }

    /// Returns the total size of the packets that were sent.
    pub fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    /// Returns the number of packets that were sent.
    pub fn packets(&self) -> u64 {
        self.0.lock().packets
    }

    /// Starts to carry the packets of the link at `address`, in place of any earlier one.
    pub fn attach(&self, address: &str, mut outgoing: Receiver<Packet>, incoming: Sender<Packet>) {
        self.0.lock().inboxes.insert(address.to_owned(), incoming);
        let (hub, from) = (self.clone(), address.to_owned());
        tokio::spawn(async move {
            let mut busy_until = Instant::now();
            // Sorted by arrival. One task delivers them, so that only jitter reorders them.
            let mut in_transit = VecDeque::<(Instant, Packet)>::new();
            loop {
                let sent = match in_transit.front() {
                    Some((at, _)) => timeout_at(*at, outgoing.recv()).await,
                    None => Ok(outgoing.recv().await),
                };
                match sent {
                    Ok(Some(packet)) => {
                        for at in hub.0.lock().arrivals(packet.1.len(), &mut busy_until) {
                            let place = in_transit.partition_point(|(other, _)| *other <= at);
                            in_transit.insert(place, (at, packet.clone()));
                        }
                    }
                    Ok(None) => match in_transit.front() {
                        Some((at, _)) => sleep_until(*at).await,
                        None => return,
                    },
                    Err(_) => {}
                }
                let now = Instant::now();
                while let Some((_, (to, packet))) = in_transit.pop_front_if(|(at, _)| *at <= now) {
                    hub.deliver(from.clone(), &to, packet).await;
                }
            }
        });
    }

    /// Passes `packet` to the links at `to`, as if it came from `from`.
    pub async fn deliver(&self, from: String, to: &str, packet: Bytes) {
        let inboxes = self.0.lock().receivers(&from, to);
        for inbox in inboxes {
            // This only fails if the link has been dropped.
            let _ = inbox.send((from.clone(), packet.clone())).await;
        }
    }
}

impl HubState {
    fn receivers(&self, from: &str, to: &str) -> Vec<Sender<Packet>> {
        let is_linked = |address: &str| !self.cut_off.contains(address);
        let receives = |address: &str| (to == address || to == Hub::GROUP) && is_linked(address);
        let inboxes = self.inboxes.iter();
        let inboxes = inboxes.filter(|(address, _)| is_linked(from) && receives(address));
        inboxes.map(|(_, inbox)| inbox.clone()).collect()
    }

    /// Returns when the copies of a packet arrive, whose sender's line is `busy_until` some time.
    fn arrivals(&mut self, length: usize, busy_until: &mut Instant) -> Vec<Instant> {
        let faults = self.faults;
        self.bytes += length as u64;
        self.packets += 1;
        let seconds = faults.bytes_per_sec.map(|rate| length as f64 / rate as f64);
        *busy_until = Instant::now().max(*busy_until);
        *busy_until += Duration::from_secs_f64(seconds.unwrap_or(0.0));
        if self.rng.chance(faults.loss_percent) || faults.max_packet.is_some_and(|max| length > max)
        {
            return Vec::new();
        }
        let copies = 1 + usize::from(self.rng.chance(faults.duplicate_percent));
        let mut jitter = || match faults.late_percent {
            Some(percent) => faults.jitter * u32::from(self.rng.chance(percent)),
            None => faults.jitter * self.rng.range(0, 100) as u32 / 100,
        };
        let on_time = *busy_until + faults.latency;
        (0..copies).map(|_| on_time + jitter()).collect()
    }
}
