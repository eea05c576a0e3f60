//! Records which forwarders have beaten in this term, and when.
//!
//! A forwarder that has never beaten runs an older version, so nothing here applies to it. Plain
//! links are not authenticated, so we keep state only for the names of members, and a closed link
//! means nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::holds;
use dd_store::{Member, MemberState, NodeId, Store};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::{Closed, POLL_INTERVAL};

/// The beat of a forwarder that serves its clients.
pub(crate) const SERVING: u8 = 0x01;
/// The beat of a forwarder that is about to close its connections.
pub(crate) const STOPPING: u8 = 0x02;
/// Replaces [`SERVING`] if the forwarder's certificate has expired, or is about to. Older primaries
/// treat both alike.
pub(crate) const EXPIRING: u8 = 0x03;
/// Added to an echo on a secure link until the first fence of the term has passed.
pub(crate) const STARTING: u8 = 0x10;
/// Added to an echo on a secure link while no majority confirms the primary.
pub(crate) const UNCONFIRMED: u8 = 0x20;
/// Interval between the beats of a forwarder that has clients.
pub(crate) const BEAT_INTERVAL: Duration = Duration::from_millis(50);
/// Age of a forwarder's last beat at which its clients stop receiving elements.
const MAX_BEAT_AGE: Duration = BEAT_INTERVAL.saturating_mul(3);

/// The beats that the primary has received in one term.
#[derive(Default)]
pub(crate) struct Beats {
    latest: Mutex<BTreeMap<NodeId, Beat>>,
    /// Dropping a sender closes that member's link, so that each member has at most one.
    links: Mutex<BTreeMap<NodeId, oneshot::Sender<()>>>,
}

/// A member's latest beat.
struct Beat {
    at: Instant,
    byte: u8,
    /// The member's generation. Its next process may be loading its data, or may never beat.
    generation: u64,
    /// For how long the member has been up since. This is counted in reviews, so that a pause of
    /// our own process does not add to it.
    silence: Duration,
}

impl Beats {
    /// Registers a link of the member `node`. The result completes when that node opens another.
    pub(crate) fn open_link(
        &self,
        store: &Store,
        node: &NodeId,
    ) -> Result<oneshot::Receiver<()>, Closed> {
        generation_of(store, node)?;
        let (sender, is_replaced) = oneshot::channel();
        self.links.lock().insert(node.clone(), sender);
        Ok(is_replaced)
    }

    /// Records the beat `byte` of the member `node`.
    pub(crate) fn record(&self, store: &Store, node: &NodeId, byte: u8) -> Result<(), Closed> {
        let beat = Beat {
            at: Instant::now(),
            byte,
            generation: generation_of(store, node)?,
            silence: Duration::ZERO,
        };
        self.latest.lock().insert(node.clone(), beat);
        Ok(())
    }

    /// Returns `true` if a reply that we send to `forwarder` now will probably reach its client.
    pub(crate) fn is_delivering(&self, forwarder: &NodeId) -> bool {
        self.latest.lock().get(forwarder).is_none_or(|beat| {
            let is_silent =
                beat.at.elapsed() > MAX_BEAT_AGE && holds!("silent-forwarder-gets-no-jobs");
            let is_stopping = beat.byte == STOPPING && holds!("stopping-forwarder-gets-no-jobs");
            !is_silent && !is_stopping
        })
    }

    /// Returns `true` if `member` has left, or is down and no longer beats. A node that receives
    /// nothing reports healthy members as down, until they refute that.
    pub(crate) fn is_gone(&self, member: &Member) -> bool {
        if member.state != MemberState::Down {
            return !member.state.is_alive();
        }
        let latest = self.latest.lock();
        let beat = latest.get(&member.node);
        beat.is_none_or(|beat| beat.at.elapsed() > MAX_BEAT_AGE)
    }

    /// Forgets the processes that have ended, and counts the silence of the others. Call this once
    /// per [`POLL_INTERVAL`].
    pub(crate) fn review(&self, members: &[Member]) {
        self.links.lock().retain(|_, link| !link.is_closed());
        self.latest.lock().retain(|node, beat| {
            let Some(member) = members.iter().find(|member| member.node == *node) else {
                return false;
            };
            // A process that was declared down returns with the next generation, whereas a new one
            // takes its generation from the clock.
            if beat.generation.checked_add(1) == Some(member.generation) {
                beat.generation = member.generation;
                beat.silence = Duration::ZERO;
            }
            if member.state == MemberState::Up {
                beat.silence += POLL_INTERVAL;
            }
            member.generation == beat.generation || !holds!("beats-end-with-their-process")
        });
    }

    /// Returns `true` if `node` has been up for `time` since its last beat.
    pub(crate) fn is_silent(&self, node: &NodeId, time: Duration) -> bool {
        let latest = self.latest.lock();
        latest.get(node).is_some_and(|beat| beat.silence >= time)
    }

    /// Returns `true` if a member has said after `time` that it serves, with a valid certificate.
    pub(crate) fn has_successor_since(&self, time: Instant) -> bool {
        let latest = self.latest.lock();
        latest
            .values()
            .any(|beat| beat.byte == SERVING && beat.at > time)
    }

    /// Returns a member that has been up for `time` since its last beat, and was not stopping.
    pub(crate) fn behind_broken_link(&self, time: Duration) -> Option<NodeId> {
        let latest = self.latest.lock();
        let mut serving = latest.iter().filter(|(_, beat)| beat.byte != STOPPING);
        let (node, _) = serving.find(|(_, beat)| beat.silence >= time)?;
        Some(node.clone())
    }
}

/// Returns the generation of the member `node`, or fails if there is no such member.
fn generation_of(store: &Store, node: &NodeId) -> Result<u64, Closed> {
    let mut members = store.election_members().into_iter();
    let member = members.find(|member| member.node == *node);
    member.map(|member| member.generation).ok_or(Closed)
}
