//! Measures what a write costs in a service whose pods all write, once a second at random times.
//!
//! The figures are per *delivered write*, which is one write that reaches one other pod. They would
//! be the same for any number of pods if nothing but the number of receivers grew.

pub mod horizon;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crdt_core::{EwFlag, LwwRegister, record};
use dd_gossip::{NodeId, Replica, Time, UpdateError};
use dd_testkit::Rng;

use crate::measure::config;

/// Number of writes in the warm-up, and again in the measurement.
const WRITES: usize = 500;
/// Time after the last write by which all pods must be equal.
const SETTLING_TIME: Duration = Duration::from_millis(1500);
const SESSIONS: usize = 300;
const SESSION_TTL_MS: u64 = 30 * 60 * 1000;
const DELETE_PERCENT: usize = 5;
const VALUE_SIZE: usize = 100;
/// The wall clock at the start. Its size shows in every timestamp.
const START_MS: u64 = 1_800_000_000_000;
/// A frame takes between one and two times this, in microseconds.
const LATENCY_US: usize = 200;
/// Time that a pod needs to send one frame, in microseconds.
const SEND_US: usize = 10;

record! {
    /// A session, as the layer for tower stores it.
    struct Session: "tower_session", SessionView, SessionEdit {
        created: EwFlag,
        data: LwwRegister<String>,
    }
}

/// What the pods write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Any pod overwrites one of 300 sessions and renews its TTL. 5 % of the writes are deletes.
    Sessions,
    /// Each pod overwrites its own key.
    OwnKeys,
}

/// The costs of one delivered write.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    /// Bytes in frames of all kinds.
    pub bytes: f64,
    /// Frames of all kinds.
    pub frames: f64,
    /// Real time in the replicas and the simulation.
    pub work: Duration,
}

/// Runs `load` on `pods` pods.
///
/// # Errors
///
/// Returns a message if there are fewer than two pods, a replica fails, or they do not converge.
pub fn write(load: Load, pods: usize) -> Result<Costs, String> {
    if pods < 2 {
        return Err("a fleet needs at least two pods".to_owned());
    }
    let phase = Duration::from_secs(WRITES.div_ceil(pods) as u64);
    let mut fleet = Fleet::start(load, pods)?;
    fleet.run(phase)?;
    let (before, began) = (fleet.totals, Instant::now());
    fleet.run(phase)?;
    let (after, work) = (fleet.totals, began.elapsed());
    let delivered = ((after.writes - before.writes) * (pods - 1)) as f64;

    (fleet.queue).retain(|_, (_, event)| !matches!(event, Event::Write));
    fleet.run(SETTLING_TIME)?;
    let first = fleet.pods[0].replica.context();
    if !fleet.pods.iter().all(|pod| pod.replica.context() == first) {
        return Err("the pods did not converge".to_owned());
    }
    Ok(Costs {
        bytes: (after.bytes - before.bytes) as f64 / delivered,
        frames: (after.frames - before.frames) as f64 / delivered,
        work: work.div_f64(delivered),
    })
}

struct Fleet {
    load: Load,
    /// Whether the pods read ahead of deadlines, as the store does.
    renews_horizon: bool,
    now: Time,
    pods: Vec<Pod>,
    /// The names of the pods, which are sorted.
    names: Vec<NodeId>,
    /// The pod and the event, by time and then by the order in which they were scheduled.
    queue: BTreeMap<(Time, u64), (usize, Event)>,
    scheduled: u64,
    latencies: Rng,
    totals: Totals,
}

struct Pod {
    replica: Replica,
    /// Draws its writes, which are therefore the same for every version of the protocol.
    writes: Rng,
    /// When its next timer event is scheduled.
    timer: Time,
    /// When its last frame reaches each peer. Later ones must not overtake that.
    arrivals: Vec<Time>,
}

enum Event {
    Frame { from: usize, frame: Bytes },
    Timer,
    Write,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    writes: usize,
    frames: usize,
    bytes: usize,
}

impl Fleet {
    fn start(load: Load, count: usize) -> Result<Self, String> {
        let mut pods = Vec::new();
        for at in 0..count {
            let mut replica = Replica::new(config(at, count)?, Time::ZERO);
            // The store does the same.
            replica.advertise_app_feature();
            replica.set_transport_reliable(true);
            pods.push(Pod {
                replica,
                writes: Rng::new(at as u64),
                timer: Time::ZERO,
                arrivals: vec![Time::ZERO; count],
            });
        }
        let mut fleet = Self {
            load,
            renews_horizon: true,
            now: Time::ZERO,
            names: pods.iter().map(|pod| pod.replica.node().clone()).collect(),
            pods,
            queue: BTreeMap::new(),
            scheduled: 0,
            latencies: Rng::new(u64::MAX),
            totals: Totals::default(),
        };
        for at in 0..count {
            for peer in &fleet.names {
                fleet.pods[at].replica.handle_connected(Time::ZERO, peer);
            }
            fleet.schedule(Time::ZERO, at, Event::Timer);
            fleet.schedule_write(at);
        }
        Ok(fleet)
    }

    fn schedule(&mut self, time: Time, pod: usize, event: Event) {
        self.scheduled += 1;
        self.queue.insert((time, self.scheduled), (pod, event));
    }

    /// Draws the pause as a number of coin tosses, because logarithms differ between platforms.
    fn schedule_write(&mut self, pod: usize) {
        let rng = &mut self.pods[pod].writes;
        let mut pause = Duration::from_micros(rng.below(2000) as u64);
        while rng.below(1000) != 0 {
            pause += Duration::from_millis(1);
        }
        self.schedule(self.now + pause, pod, Event::Write);
    }

    fn run(&mut self, span: Duration) -> Result<(), String> {
        let end = self.now + span;
        while let Some(next) = self.queue.first_entry().filter(|it| it.key().0 < end) {
            let ((now, _), (at, event)) = next.remove_entry();
            self.now = now;
            let wall = START_MS + now.since_start().as_millis() as u64;
            let pod = &mut self.pods[at];
            pod.replica.set_wall(now, wall);
            match event {
                Event::Frame { from, frame } => {
                    let handled = pod.replica.handle_frame(now, &self.names[from], &frame);
                    handled.map_err(|error| error.to_string())?;
                }
                Event::Timer if pod.timer != now => continue,
                Event::Timer => {}
                Event::Write => {
                    let written = pod.write(self.load, now, wall);
                    written.map_err(|error| error.to_string())?;
                    self.totals.writes += 1;
                    self.schedule_write(at);
                }
            }
            self.drive(at);
        }
        self.now = end;
        Ok(())
    }

    /// Runs the timers of the pod `at`, and sends its frames.
    fn drive(&mut self, at: usize) {
        let (now, pod) = (self.now, &mut self.pods[at]);
        if pod.replica.poll_timeout() <= now {
            pod.replica.handle_timeout(now);
        }
        let renewal = self.renews_horizon.then(|| pod.replica.renew_horizon(now));
        let ready = pod.replica.ready_peers();
        let ready = Vec::from_iter(ready.filter_map(|peer| self.names.binary_search(peer).ok()));
        let mut sent = Vec::new();
        for to in ready {
            while let Some(frame) = pod.replica.poll_transmit(now, &self.names[to]) {
                let delay = LATENCY_US + self.latencies.below(LATENCY_US) + SEND_US * sent.len();
                pod.arrivals[to] = pod.arrivals[to].max(now + Duration::from_micros(delay as u64));
                sent.push((pod.arrivals[to], to, frame));
            }
        }
        while pod.replica.poll_event().is_some() {}
        let due = (renewal.flatten().into_iter()).fold(pod.replica.poll_timeout(), Time::min);
        let due = due.max(now + Duration::from_micros(1));
        if due < pod.timer || pod.timer <= now {
            pod.timer = due;
            self.schedule(due, at, Event::Timer);
        }
        for (arrival, to, frame) in sent {
            self.totals.frames += 1;
            self.totals.bytes += frame.len();
            self.schedule(arrival, to, Event::Frame { from: at, frame });
        }
    }
}

impl Pod {
    fn write(&mut self, load: Load, now: Time, wall: u64) -> Result<(), UpdateError> {
        let value = "x".repeat(VALUE_SIZE);
        if load == Load::OwnKeys {
            let key = format!("presence:{}", self.replica.node());
            return (self.replica).update::<LwwRegister<String>, _, _>(
                now,
                wall,
                key.as_bytes(),
                |it| {
                    it.set(&value);
                    Ok(())
                },
            );
        }
        let key = format!("session:{:022}", self.writes.below(SESSIONS)).into_bytes();
        if self.writes.chance(DELETE_PERCENT) {
            return self.replica.delete(now, &key).map(drop);
        }
        self.replica.transaction(now, wall, |tx| {
            if !tx.view::<Session>(&key).created().is_on() {
                tx.edit::<Session>(&key).created().enable();
            }
            tx.edit::<Session>(&key).data().set(&value);
            tx.expire_at(&key, Some(wall + SESSION_TTL_MS));
            Ok(())
        })
    }
}
