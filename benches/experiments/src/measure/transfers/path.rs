//! A network path with delay, a bottleneck and faults, between two network namespaces.
//!
//! Each host has a TUN device, and a thread carries the IP packets between them. The path treats
//! TCP and QUIC alike, and needs no `netem` in the kernel.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dd_processes::cluster::Network;
use dd_testkit::Rng;
use tun_tap::{Iface, Mode};

/// The addresses of the two hosts.
pub(super) const HOSTS: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 78, 0, 1), Ipv4Addr::new(10, 78, 0, 2)];
const MTU: usize = 1500;
/// Time for which the thread sleeps when it has nothing to do.
const TICK: Duration = Duration::from_micros(150);

/// The properties of a path, in each direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub(super) megabits: u32,
    pub(super) round_trip_ms: u32,
    /// The longest wait at the bottleneck. Packets that would wait longer are dropped.
    pub(super) queue_ms: u32,
    pub(super) loss_percent: usize,
    /// The further delay of one packet in a hundred, which later ones overtake.
    pub(super) late_ms: u32,
}

pub(super) struct Path {
    pub(super) network: Network,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

struct Shared {
    is_closed: AtomicBool,
    mtu: AtomicUsize,
}

impl Path {
    /// Creates a path on which `seed` picks the packets that are lost or late.
    pub(super) fn new(conditions: Conditions, seed: u64) -> Result<Self> {
        let mut path = Self {
            network: Network::new(HOSTS.len())?,
            shared: Arc::new(Shared {
                is_closed: AtomicBool::new(false),
                mtu: AtomicUsize::new(MTU),
            }),
            thread: None,
        };
        let devices = [path.add_device(0)?, path.add_device(1)?];
        let shared = Arc::clone(&path.shared);
        path.thread = Some(thread::spawn(move || {
            carry(&devices, conditions, Rng::new(seed), &shared)
        }));
        Ok(path)
    }

    fn add_device(&self, host: usize) -> Result<Iface> {
        let device = self.network.run_on(host, || {
            // Otherwise TCP would never notice that the path drops large packets.
            std::fs::write("/proc/sys/net/ipv4/tcp_mtu_probing", "1")?;
            Iface::without_packet_info("path", Mode::Tun).context("creating a TUN device")
        })?;
        device.set_non_blocking()?;
        let address = HOSTS[host];
        let lines = format!("addr add {address}/24 dev path\nlink set path txqueuelen 20000 up\n");
        self.network.configure(host, &lines)?;
        Ok(device)
    }

    /// Drops packets of over `mtu` bytes from now on, without telling their sender.
    pub(super) fn shrink_mtu(&self, mtu: usize) {
        self.shared.mtu.store(mtu, Ordering::Relaxed);
    }
}

impl Drop for Path {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        if let Some(Ok(Err(error))) = self.thread.take().map(JoinHandle::join) {
            eprintln!("the path has failed: {error:#}");
        }
    }
}

/// Carries packets between `devices` until the path is closed.
fn carry(devices: &[Iface; 2], path: Conditions, mut rng: Rng, shared: &Shared) -> Result<()> {
    let millis = |count: u32| Duration::from_millis(count.into());
    let mut buffer = [0; MTU];
    let mut busy_until = [Instant::now(); 2];
    // Each packet with its arrival time and receiver. The bottleneck's queue bounds their number.
    let mut in_transit = BinaryHeap::new();
    while !shared.is_closed.load(Ordering::Relaxed) {
        for (from, busy_until) in busy_until.iter_mut().enumerate() {
            loop {
                let length = match devices[from].recv(&mut buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    received => received?,
                };
                let now = Instant::now();
                if *busy_until > now + millis(path.queue_ms)
                    || length > shared.mtu.load(Ordering::Relaxed)
                    || rng.chance(path.loss_percent)
                {
                    continue;
                }
                let sending = Duration::from_micros(8 * length as u64) / path.megabits;
                *busy_until = now.max(*busy_until) + sending;
                let late = millis(path.late_ms * u32::from(rng.chance(1)));
                let arrival = *busy_until + millis(path.round_trip_ms) / 2 + late;
                in_transit.push((Reverse(arrival), 1 - from, buffer[..length].to_vec()));
            }
        }
        let now = Instant::now();
        while in_transit.peek().is_some_and(|(at, ..)| at.0 <= now)
            && let Some((_, to, packet)) = in_transit.pop()
        {
            devices[to].send(&packet)?;
        }
        thread::sleep(TICK);
    }
    Ok(())
}
