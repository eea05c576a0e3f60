//! The event loop of one node. The numbered steps are those in the documentation of [`Replica`].

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use crdt_core::Crdt;
use dd_gossip::disk::DiskLog;
use dd_gossip::{
    Config, Event, Member, Membership, NodeId, NodeState, Replica, SendError, StartOptions, Swim,
    SwimTiming, Time, Transport, TransportEvent, UpdateError, membership_frame, membership_message,
};
use dd_transport_quic::QuicTransport;
use tokio::time::{Instant, Sleep, sleep};

use crate::files::Files;
use crate::{Result, members};

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of frames that wait for a peer's send queue. Beyond it, we disconnect the peer.
const MAX_WAITING_FRAMES: usize = 64;

/// Connects a replica to its membership service, transport, disk and clocks.
pub(crate) struct Node {
    pub(crate) replica: Replica,
    membership: Swim,
    transport: QuicTransport,
    log: DiskLog<Files>,
    directory: PathBuf,
    started: Instant,
    timer: Pin<Box<Sleep>>,
    commit_at: Time,
    /// When the replica next has to renew its expiry horizon, if no input comes first.
    horizon_due: Option<Time>,
    /// The membership's `version` and `state` when the replica last got the members.
    version: Option<(u64, NodeState)>,
    /// The connected peers, each with the frames that wait for room in its send queue.
    peers: BTreeMap<NodeId, VecDeque<Bytes>>,
    seeds_checked_at: Time,
    /// The member list on disk.
    saved: Vec<Member>,
}

impl Node {
    /// Starts one of `nodes` nodes, which the others reach at `address`. The same call serves the
    /// first start and every later one.
    pub(crate) fn start(
        mut transport: QuicTransport,
        address: String,
        seeds: &[String],
        nodes: usize,
        directory: &Path,
    ) -> Result<Self> {
        let (cluster, node) = (transport.cluster().clone(), transport.node().clone());
        for seed in seeds {
            transport.seed(seed)?;
        }
        let timing = SwimTiming::default();
        let membership = Swim::new(node.clone(), address, wall(), false, timing, random());
        let mut membership = membership.of_nodes(nodes);
        let saved = members::load(directory)?;
        let saved_members = || saved.iter().filter(|member| member.state.is_member());
        // A node that has left or was removed joins as a new member.
        let resumes = saved_members().any(|member| member.node == node);
        if resumes {
            membership = membership.resume(&saved);
        }

        let mut opened = DiskLog::open(Files::open(directory)?, &cluster, &node, random())?;
        for notice in &opened.notices {
            eprintln!("{node}: {notice:?}");
        }
        // The incarnation and the nonce must differ on every start.
        let incarnation = node.incarnation(wall(), random() as u16);
        let config = Config::new(cluster, node, incarnation, random());
        let mut options = StartOptions::with_disk(&mut opened.log, opened.restored);
        options.saved_members = Some(&saved);
        options.started_alone = resumes && saved_members().count() == 1;
        let mut replica = Replica::start_with(config, &membership, options, Time::ZERO);
        replica.set_wall(Time::ZERO, wall());
        // The application may write before the first tick.
        let horizon_due = replica.renew_horizon(Time::ZERO);
        let mut node = Self {
            replica,
            membership,
            transport,
            log: opened.log,
            directory: directory.to_owned(),
            started: Instant::now(),
            timer: Box::pin(sleep(Duration::ZERO)),
            commit_at: Time::ZERO,
            horizon_due,
            version: None,
            peers: BTreeMap::new(),
            seeds_checked_at: Time::ZERO,
            saved,
        };
        node.update_members(Time::ZERO)?;
        Ok(node)
    }

    pub(crate) fn now(&self) -> Time {
        Time::from_start(self.started.elapsed())
    }

    /// Returns the value at `key`, or the empty value if it has expired. Returns `None` while the
    /// node is loading, because any key may still be missing.
    pub(crate) fn read<T: Crdt>(&self, key: &str) -> Option<T::View<'_>> {
        let read = || self.replica.values(wall()).view::<T>(key.as_bytes());
        self.replica.is_loaded().then(read)
    }

    /// Changes the value at `key`. The next [`poll`](Self::poll) sends the change. This fails on a
    /// new node until it has loaded the data and is a member, and for an expired key that another
    /// node may have extended.
    pub(crate) fn update<T: Crdt>(
        &mut self,
        key: &str,
        change: impl FnOnce(&mut T::Edit<'_>),
    ) -> Result<()> {
        let update = |value: &mut T::Edit<'_>| {
            change(value);
            Ok::<_, UpdateError>(())
        };
        let now = self.now();
        Ok(self
            .replica
            .update::<T, _, _>(now, wall(), key.as_bytes(), update)?)
    }

    /// Does all work that is due, and has the task woken when there is more.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Result<()> {
        loop {
            self.tick()?;
            // Step 5: input.
            if let Poll::Ready(event) = self.transport.poll_event(cx) {
                self.handle(event);
                continue;
            }
            if self.check_seeds(cx).is_ready() {
                continue;
            }
            let next_check = self.next_seed_check().filter(|at| *at > self.now());
            let due = self.replica.poll_timeout().min(self.commit_at);
            let others = self.membership.poll_timeout().into_iter().chain(next_check);
            let due = others.chain(self.horizon_due).fold(due, Time::min);
            self.timer.as_mut().reset(self.started + due.since_start());
            if self.timer.as_mut().poll(cx).is_pending() {
                return Ok(());
            }
        }
    }

    /// Writes the last changes to disk, and closes the connections.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.commit(self.now())?;
        self.transport.close();
        poll_fn(|cx| self.transport.poll_closed(cx)).await;
        Ok(())
    }

    fn tick(&mut self) -> Result<()> {
        // Step 1: time.
        let now = self.now();
        self.replica.set_wall(now, wall());
        if self.replica.poll_timeout() <= now {
            self.replica.handle_timeout(now);
        }
        if self.membership.poll_timeout().is_some_and(|at| at <= now) {
            self.membership.handle_timeout(now);
        }
        self.horizon_due = self.replica.renew_horizon(now);
        self.update_members(now)?;
        if self.commit_at <= now {
            self.commit(now)?;
        }
        self.transmit(now);
        while let Some(event) = self.replica.poll_event() {
            // An application would notify its subscribers of `Event::Changed` here.
            if let Event::Damaged(damage) = event {
                return Err(format!("restart with an empty directory: {damage:?}").into());
            }
        }
        Ok(())
    }

    /// Step 2: members.
    fn update_members(&mut self, now: Time) -> Result<()> {
        let report = self.replica.report_for_membership();
        self.membership.handle_store_report(now, report);
        self.membership.set_current(self.replica.is_current());
        while let Some(node) = self.membership.poll_unwanted() {
            self.transport.forget(&node);
        }
        let version = Some((self.membership.version(), self.membership.state()));
        if std::mem::replace(&mut self.version, version) == version {
            return Ok(());
        }
        let members = self.replica.handle_membership(now, &self.membership);
        for member in members {
            if !member.state.is_member() {
                self.transport.forget(&member.node);
            } else if member.node != *self.replica.node()
                && let Err(error) = self.transport.connect(&member.node, &member.address)
            {
                eprintln!("failed to dial {}: {error}", member.node);
            }
        }
        Ok(())
    }

    fn next_seed_check(&self) -> Option<Time> {
        Some(self.seeds_checked_at + self.membership.state().seed_check_interval?)
    }

    /// Tells the membership service where the seeds lead, if that is due. It needs to know before it
    /// can bootstrap a cluster.
    fn check_seeds(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.next_seed_check().is_none_or(|at| self.now() < at) {
            return Poll::Pending;
        }
        let seeds = std::task::ready!(self.transport.poll_seed_check(cx));
        self.seeds_checked_at = self.now();
        // An application would show the returned reason while the node waits.
        (self.membership).handle_seed_check(self.seeds_checked_at, seeds.as_deref());
        Poll::Ready(())
    }

    /// Step 3: disk. This blocks, so a busy node would commit on another thread.
    fn commit(&mut self, now: Time) -> Result<()> {
        self.commit_at = now + COMMIT_INTERVAL;
        let snapshot = self.replica.disk_snapshot();
        if !self.log.has(&snapshot) {
            self.replica.handle_kept(now, &self.log.commit(&snapshot)?);
        }
        // A saved list makes the next process serve what the disk has, so there is none before then.
        let members = self.membership.members();
        if let Some(members) = self.replica.members_to_save(&members)
            && members != self.saved
        {
            members::save(&self.directory, members)?;
            self.saved = members.to_vec();
        }
        Ok(())
    }

    /// Step 4: output.
    fn transmit(&mut self, now: Time) {
        while let Some(message) = self.membership.poll_message() {
            let frame = membership_frame(&message.bytes);
            if message.lossy {
                // The protocol tolerates the loss of such a message.
                let _ = self.transport.send_lossy(&message.to, frame);
            } else if let Some(waiting) = self.peers.get_mut(&message.to) {
                waiting.push_back(frame);
            }
        }
        for (peer, waiting) in &mut self.peers {
            // The replica builds frames on demand, so only ask it while the peer has room.
            while let Some(frame) = waiting
                .pop_front()
                .or_else(|| self.replica.poll_transmit(now, peer))
            {
                match self.transport.send(peer, frame.clone()) {
                    Ok(()) => continue,
                    Err(SendError::Full) if waiting.len() < MAX_WAITING_FRAMES => {
                        waiting.push_front(frame);
                    }
                    Err(error) => self.transport.disconnect(peer, &error.to_string()),
                }
                break;
            }
        }
    }

    fn handle(&mut self, event: TransportEvent) {
        let now = self.now();
        match event {
            TransportEvent::Connected { peer } => {
                self.membership.handle_connected(now, &peer);
                self.replica.handle_connected(now, &peer);
                self.peers.insert(peer, VecDeque::new());
            }
            TransportEvent::Frame { peer, frame } => {
                let handled = match membership_message(&frame) {
                    Some(message) => {
                        message.and_then(|it| self.membership.handle_message(now, &peer, &it))
                    }
                    None => self.replica.handle_frame(now, &peer, &frame),
                };
                if let Err(error) = handled {
                    self.transport.disconnect(&peer, &error.to_string());
                }
            }
            TransportEvent::Disconnected { peer, .. } => {
                self.membership.handle_disconnected(now, &peer);
                self.replica.handle_disconnected(now, &peer);
                self.peers.remove(&peer);
            }
            TransportEvent::Refused { whom, reason } => eprintln!("{whom}: {reason}"),
            // After `Writable`, the next tick sends the waiting frames.
            _ => {}
        }
    }
}

/// Returns the wall clock in milliseconds since 1970.
pub(crate) fn wall() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis() as u64)
}

/// Returns a random number, from the standard library's seed for hash maps.
fn random() -> u64 {
    RandomState::new().hash_one(0)
}
