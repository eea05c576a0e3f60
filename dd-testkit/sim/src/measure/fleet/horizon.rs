//! Measures the traffic of the reads that pods make ahead of deadlines.

use std::time::Duration;

use crdt_core::PnCounter;
use dd_gossip::UpdateError;

use super::{Event, Fleet, Load, START_MS};

/// Number of keys in an idle store.
const KEYS: usize = 20;
/// Time between two writes in the whole fleet.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const SHORT_TTL: Duration = Duration::from_secs(2);
const LONG_TTL: Duration = Duration::from_secs(86_400);
/// Time in which the pods meet, and in which a write reaches all of them.
const SPREAD_TIME: Duration = Duration::from_secs(1);
/// Time in which an idle fleet collects its garbage and slows its exchanges down. It is then measured
/// for as long.
const IDLE_TIME: Duration = Duration::from_secs(120);
/// Time for which a busy fleet warms up, and is then measured.
const BUSY_TIME: Duration = Duration::from_secs(3);

/// The keys in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadlines {
    /// The store is idle, and no key has a deadline.
    None,
    /// It is idle, and all keys expire in a day.
    Far,
    /// It is idle, and all keys have expired and been deleted.
    Past,
    /// It is idle, and all keys have expired, but are kept for a member that is down.
    PastAndKept,
    /// Ten keys per second are written, and expire 2 s later.
    Constant,
}

/// What one pod sends per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Traffic {
    /// Frames of all kinds, without those of the membership protocol.
    pub frames: f64,
    /// The bytes in those frames.
    pub bytes: f64,
    /// The frames that are queries or their answers.
    pub reads: f64,
}

/// Runs `pods` pods that hold keys with `deadlines`. They only read ahead if `renews_horizon` is set.
///
/// # Errors
///
/// Returns a message if there are fewer than three pods, a replica fails, or one would refuse to update
/// an expired key.
pub fn traffic(deadlines: Deadlines, pods: usize, renews_horizon: bool) -> Result<Traffic, String> {
    if pods < 3 {
        return Err("a majority without one member needs three pods".to_owned());
    }
    let mut fleet = Fleet::start(Load::OwnKeys, pods)?;
    fleet.renews_horizon = renews_horizon;
    (fleet.queue).retain(|_, (_, event)| !matches!(event, Event::Write));
    fleet.run(SPREAD_TIME)?;
    let ttl = match deadlines {
        Deadlines::None => None,
        Deadlines::Far => Some(LONG_TTL),
        Deadlines::Past | Deadlines::PastAndKept | Deadlines::Constant => Some(SHORT_TTL),
    };
    (0..KEYS).try_for_each(|_| fleet.create_key(ttl))?;
    fleet.run(SPREAD_TIME)?;
    if deadlines == Deadlines::PastAndKept {
        fleet.disconnect(pods - 1);
    }
    let phase = |fleet: &mut Fleet| {
        if deadlines != Deadlines::Constant {
            return fleet.run(IDLE_TIME);
        }
        let end = fleet.now + BUSY_TIME;
        while fleet.now < end {
            fleet.create_key(ttl)?;
            fleet.run(WRITE_INTERVAL)?;
        }
        Ok(())
    };
    phase(&mut fleet)?;
    let (before, reads_before, began) = (fleet.totals, fleet.reads(), fleet.now);
    phase(&mut fleet)?;
    let mut connected = fleet.pods[..pods - 1].iter();
    if renews_horizon && connected.any(|pod| pod.replica.lacks_horizon(fleet.now)) {
        return Err("a pod lacks a recent horizon".to_owned());
    }
    let pod_seconds = pods as f64 * fleet.now.since(began).as_secs_f64();
    Ok(Traffic {
        frames: (fleet.totals.frames - before.frames) as f64 / pod_seconds,
        bytes: (fleet.totals.bytes - before.bytes) as f64 / pod_seconds,
        reads: (fleet.reads() - reads_before) as f64 / pod_seconds,
    })
}

impl Fleet {
    /// Writes a new key on the next pod.
    fn create_key(&mut self, ttl: Option<Duration>) -> Result<(), String> {
        let (now, at) = (self.now, self.totals.writes % self.pods.len());
        let wall = START_MS + now.since_start().as_millis() as u64;
        let key = format!("visits:{}", self.totals.writes).into_bytes();
        let written = self.pods[at].replica.transaction(now, wall, |tx| {
            tx.edit::<PnCounter>(&key).add(1);
            if let Some(ttl) = ttl {
                tx.expire_at(&key, Some(wall + ttl.as_millis() as u64));
            }
            Ok::<_, UpdateError>(())
        });
        written.map_err(|error| error.to_string())?;
        self.totals.writes += 1;
        self.drive(at);
        Ok(())
    }

    /// Closes all connections of the pod `gone`.
    fn disconnect(&mut self, gone: usize) {
        self.queue.retain(|_, (to, event)| {
            !matches!(event, Event::Frame { from, .. } if *from == gone || *to == gone)
        });
        for other in (0..self.pods.len()).filter(|other| *other != gone) {
            for (at, peer) in [(other, gone), (gone, other)] {
                (self.pods[at].replica).handle_disconnected(self.now, &self.names[peer]);
            }
        }
        (0..self.pods.len()).for_each(|at| self.drive(at));
    }

    /// Returns the number of queries and answers that all pods have sent.
    fn reads(&self) -> u64 {
        let sent = self.pods.iter().map(|pod| pod.replica.counts().sent);
        sent.map(|it| it.query.frames + it.answer.frames).sum()
    }
}
