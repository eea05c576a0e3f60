//! Replication through the store's sync protocol, with syncs that are interrupted and resumed.

use std::marker::PhantomData;
use std::time::Duration;

use crdt_core::ReplicaId;
use dd_gossip::{Config, MIN_CHUNK, NodeId, Replica, Time, UpdateError, carries_data};
use serde_json::Value;

use crate::rng::Rng;
use crate::vectors::{CaseError, Level, Method, Op, VectorType};

const KEY: &[u8] = b"value";
/// Maximum number of interrupted syncs before one is allowed to complete.
const MAX_INTERRUPTIONS: usize = 3;
/// Maximum number of frames before a sync is interrupted.
const MAX_FRAMES_BEFORE_INTERRUPTION: usize = 12;
/// Virtual-time timeout for an uninterrupted sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(600);

/// Replicates through store replicas that connect for each merge. Frames are small, and the
/// connection breaks at a random frame up to three times before the merge completes.
#[derive(Clone, Copy, Debug)]
pub struct ThroughTheStore;

impl Method for ThroughTheStore {
    const NAME: &'static str = "through the store";

    fn begin<T: VectorType>(replicas: usize, seed: u64) -> Box<dyn Level> {
        let names: Vec<NodeId> = (0..replicas)
            .filter_map(|at| format!("n{at}").parse().ok())
            .collect();
        let replica = |(at, node): (usize, &NodeId)| {
            let config = Config {
                seed,
                peers: names.clone(),
                chunk: MIN_CHUNK,
                ..Config::new(
                    "vectors".parse().expect("a name"),
                    node.clone(),
                    ReplicaId::new(at as u64 + 1, 1),
                    at as u64 + 1,
                )
            };
            Replica::new(config, Time::ZERO)
        };
        let replicas = names.iter().enumerate().map(replica).collect();
        let (now, rng) = (Time::ZERO, Rng::new(seed));
        Box::new(Replicas::<T> {
            replicas,
            names,
            now,
            rng,
            value: PhantomData,
        })
    }
}

struct Replicas<T> {
    replicas: Vec<Replica>,
    names: Vec<NodeId>,
    now: Time,
    rng: Rng,
    value: PhantomData<T>,
}

impl<T: VectorType> Level for Replicas<T> {
    fn apply(&mut self, replica: usize, op: &Op<'_>) -> Result<(), CaseError> {
        self.replicas[replica].update_at::<T, _, Refused>(self.now, op.clock, KEY, |edit| {
            T::apply(edit, op).map_err(Refused::Case)
        })?;
        Ok(())
    }

    fn merge(&mut self, from: usize, into: usize) -> Result<(), CaseError> {
        if from == into {
            return Ok(());
        }
        for _ in 0..self.rng.below(MAX_INTERRUPTIONS + 1) {
            let frames = 1 + self.rng.below(MAX_FRAMES_BEFORE_INTERRUPTION);
            self.exchange(from, into, Some(frames))?;
        }
        self.exchange(from, into, None)
    }

    fn read(&self, replica: usize) -> Result<Value, CaseError> {
        T::read(&self.replicas[replica].view::<T>(KEY))
    }
}

impl<T: VectorType> Replicas<T> {
    /// Connects two replicas until `into` has everything from `from`, or until `frames` frames have
    /// been sent.
    fn exchange(
        &mut self,
        from: usize,
        into: usize,
        frames: Option<usize>,
    ) -> Result<(), CaseError> {
        for (one, other) in [(from, into), (into, from)] {
            self.replicas[one].handle_connected(self.now, &self.names[other]);
        }
        let deadline = self.now + SYNC_TIMEOUT;
        let mut left = frames.unwrap_or(usize::MAX);
        while left > 0 && !self.has_all(from, into) {
            let sent = self.send(from, into, true)? + self.send(into, from, false)?;
            left = left.saturating_sub(sent);
            if sent == 0 {
                self.now = self.now + Duration::from_millis(50);
                for at in [from, into] {
                    self.replicas[at].handle_timeout(self.now);
                }
            }
            if self.now > deadline {
                return Err(CaseError::Other("the sync did not finish".to_owned()));
            }
        }
        for (one, other) in [(from, into), (into, from)] {
            self.replicas[one].handle_disconnected(self.now, &self.names[other]);
        }
        Ok(())
    }

    fn has_all(&self, from: usize, into: usize) -> bool {
        let context = |at: usize| self.replicas[at].state().context().clone();
        context(from).is_subset(&context(into))
    }

    /// Transfers one frame. Data frames are dropped unless `data` is set, so that data only flows
    /// in the direction of the merge.
    fn send(&mut self, from: usize, to: usize, data: bool) -> Result<usize, CaseError> {
        let Some(frame) = self.replicas[from].poll_transmit(self.now, &self.names[to]) else {
            return Ok(0);
        };
        if data || !carries_data(&frame) {
            let refused = |error| CaseError::Other(format!("a frame was rejected: {error}"));
            self.replicas[to]
                .handle_frame(self.now, &self.names[from], &frame)
                .map_err(refused)?;
        }
        Ok(1)
    }
}

enum Refused {
    Case(CaseError),
    Update(UpdateError),
}

impl From<UpdateError> for Refused {
    fn from(error: UpdateError) -> Self {
        Self::Update(error)
    }
}

impl From<Refused> for CaseError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Case(error) => error,
            Refused::Update(error) => Self::Other(format!("an update was rejected: {error}")),
        }
    }
}
