//! Replicas at two sites, whose connections share one limited link. Member lists are scripted.

use std::collections::BTreeSet;
use std::time::Duration;

use crdt_core::LwwRegister;
use dd_gossip::{Config, Member, MemberState, NameError, Replica, Time, UpdateError};

use crate::measure::bottleneck::Bottleneck;
use crate::measure::distant::{FixedMembers, WanNetwork};

/// The frame size of the store.
const CHUNK: usize = 4096;
/// The one-way delay within a site.
const LOCAL_DELAY: Duration = Duration::from_millis(1);
/// The bandwidth of the link until it is set: 1 Gbit/s.
pub const FULL_RATE: u64 = 125_000_000;
/// The interval at which the replicas read the wall clock.
const CLOCK_INTERVAL: Duration = Duration::from_millis(100);
/// The wall clock at the start, in milliseconds.
const EPOCH: u64 = 1_800_000_000_000;

/// Members, followed by any read replicas. Every method returns a message if a replica fails.
pub struct Sites {
    net: WanNetwork,
    near: usize,
    members: usize,
    has_regions: bool,
    /// The members that are cut off from the others.
    away: BTreeSet<usize>,
    next_clock_reading: Time,
}

impl std::fmt::Debug for Sites {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.net.nodes).finish()
    }
}

#[expect(clippy::missing_errors_doc, reason = "see the type")]
impl Sites {
    /// Creates an empty network. The first `near` nodes will be at one site, and all others `delay`
    /// away at the other.
    pub fn new(near: usize, delay: Duration) -> Self {
        let mut net = WanNetwork::new(move |a, b| match (a < near) == (b < near) {
            true => LOCAL_DELAY,
            false => delay,
        });
        net.bottleneck = Bottleneck::new(near, 2 * delay, FULL_RATE);
        Self {
            net,
            near,
            members: 0,
            has_regions: false,
            away: BTreeSet::new(),
            next_clock_reading: Time::ZERO,
        }
    }

    /// Makes each site a region.
    #[must_use]
    pub fn with_regions(mut self) -> Self {
        self.has_regions = true;
        self
    }

    /// Returns the current time.
    pub fn now(&self) -> Time {
        self.net.now
    }

    /// Returns the replica with index `at`.
    pub fn node(&self, at: usize) -> &Replica {
        &self.net.nodes[at].replica
    }

    /// Returns the number of bytes that have crossed to the far site.
    pub fn bytes_to_far(&self) -> u64 {
        self.net.bottleneck.bytes_to_far
    }

    /// Sets the bandwidth of each direction of the link.
    pub fn set_rate(&mut self, bytes_per_sec: u64) {
        self.net.bottleneck.bytes_per_sec = bytes_per_sec;
    }

    /// Gives node `at` a fast route to the other site.
    pub fn add_bridge(&mut self, at: usize) {
        self.net.bottleneck.bridge = Some(at);
    }

    /// Starts empty members until there are `count`.
    pub fn add_members(&mut self, count: usize) -> Result<(), String> {
        let first = std::mem::replace(&mut self.members, count);
        for at in first..count {
            let mut replica = Replica::joining(config(at)?, None, self.now());
            replica.advertise_app_feature();
            self.start(replica, self.members_of(at)?)?;
        }
        self.announce()
    }

    /// Starts a read replica of `source`, and returns its index.
    pub fn add_reader(&mut self, source: usize) -> Result<usize, String> {
        let at = self.net.nodes.len();
        let replica = Replica::reader(config(at)?, None, self.now());
        let members = [source, at].map(|it| member(it, MemberState::Up));
        self.start(replica, members.into_iter().collect::<Result<_, _>>()?)
    }

    fn start(&mut self, mut replica: Replica, members: Vec<Member>) -> Result<usize, String> {
        replica.set_transport_reliable(true);
        replica.set_wall(self.now(), wall(self.now()));
        self.net.start(replica, Box::new(FixedMembers(members)), [])
    }

    /// Returns the member list of member `at`.
    fn members_of(&self, at: usize) -> Result<Vec<Member>, String> {
        let entry = |other: usize| {
            let state = match self.away.contains(&at) == self.away.contains(&other) {
                true => MemberState::Up,
                false => MemberState::Down,
            };
            let region = if other < self.near { "near" } else { "far" }.parse();
            let region = region.map_err(|error: NameError| error.to_string())?;
            Ok(member(other, state)?.in_region(self.has_regions.then_some(region)))
        };
        (0..self.members).map(entry).collect()
    }

    fn announce(&mut self) -> Result<(), String> {
        (0..self.members).try_for_each(|at| self.net.set_members(at, self.members_of(at)?))
    }

    /// Partitions `members` from the others, and ends any earlier partition. Each side considers the
    /// other down at once.
    pub fn cut_off(&mut self, members: impl IntoIterator<Item = usize>) -> Result<(), String> {
        self.away = members.into_iter().collect();
        self.net.cut_off(self.away.clone())?;
        self.announce()
    }

    /// Suspends the process of `node`, and resumes any that was suspended.
    pub fn pause(&mut self, node: Option<usize>) -> Result<(), String> {
        self.net.pause(node)
    }

    /// Runs `act` on the replica `at`, and sends the resulting frames.
    pub fn with<R>(
        &mut self,
        at: usize,
        act: impl FnOnce(&mut Replica, Time) -> R,
    ) -> Result<R, String> {
        self.net.with(at, act)
    }

    /// Writes a string of `len` bytes, which expires after `ttl` if that is set.
    pub fn set(
        &mut self,
        at: usize,
        key: &str,
        len: usize,
        ttl: Option<Duration>,
    ) -> Result<(), String> {
        let written = self.with(at, |replica, now| {
            replica.update_keys(now, wall(now), |tx| {
                (tx.edit::<LwwRegister<String>>(key.as_bytes())).set(&"x".repeat(len));
                if let Some(ttl) = ttl {
                    tx.begin_life(key.as_bytes(), Some(wall(now + ttl)));
                }
                Ok::<_, UpdateError>(())
            })
        })?;
        written.map_err(|error| error.to_string())
    }

    /// Deletes `key`.
    pub fn delete(&mut self, at: usize, key: &str) -> Result<(), String> {
        let deleted = self.with(at, |replica, now| replica.delete(now, key.as_bytes()))?;
        deleted.map(drop).map_err(|error| error.to_string())
    }

    /// Lets `millis` milliseconds pass.
    pub fn run(&mut self, millis: u64) -> Result<(), String> {
        let end = self.now() + Duration::from_millis(millis);
        while self.next_clock_reading < end {
            self.net.run_until(self.next_clock_reading, |_| {})?;
            self.next_clock_reading = self.now() + CLOCK_INTERVAL;
            for at in 0..self.net.nodes.len() {
                self.with(at, |replica, now| {
                    replica.set_wall(now, wall(now));
                    replica.forget_changes();
                })?;
            }
        }
        self.net.run_until(end, |_| {})
    }
}

/// Returns the wall clock at `now`, in milliseconds.
pub fn wall(now: Time) -> u64 {
    EPOCH + now.since_start().as_millis() as u64
}

fn config(at: usize) -> Result<Config, String> {
    Ok(Config {
        chunk: CHUNK,
        bootstrap: at == 0,
        ..crate::measure::config(at, 0)?
    })
}

fn member(at: usize, state: MemberState) -> Result<Member, String> {
    Ok(Member::new(config(at)?.node, String::new(), 1, state))
}
