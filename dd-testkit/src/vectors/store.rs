//! Replication through the store's sync protocol, with syncs that are interrupted and resumed.

use std::marker::PhantomData;
use std::time::Duration;

use crdt_core::ReplicaId;
use dd_gossip::{Config, MIN_CHUNK, NodeId, UpdateError, carries_data};
use serde_json::Value;

use crate::net::Net;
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
        let config = |(at, node): (usize, &NodeId)| Config {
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
        Box::new(Replicas::<T> {
            net: Net::with(names.iter().enumerate().map(config).collect()).without_log(),
            names,
            rng: Rng::new(seed),
            value: PhantomData,
        })
    }
}

struct Replicas<T> {
    net: Net,
    names: Vec<NodeId>,
    rng: Rng,
    value: PhantomData<T>,
}

impl<T: VectorType> Level for Replicas<T> {
    fn apply(&mut self, replica: usize, op: &Op<'_>) -> Result<(), CaseError> {
        let now = self.net.now;
        let replica = &mut self.net[self.names[replica].as_str()];
        replica.update_at::<T, _, Refused>(now, op.clock, KEY, |edit| {
            T::apply(edit, op).map_err(Refused::Case)
        })?;
        Ok(())
    }

    fn merge(&mut self, from: usize, into: usize) -> Result<(), CaseError> {
        if from == into {
            return Ok(());
        }
        let (from, into) = (self.names[from].as_str(), self.names[into].as_str());
        for _ in 0..self.rng.below(MAX_INTERRUPTIONS + 1) {
            let frames = 1 + self.rng.below(MAX_FRAMES_BEFORE_INTERRUPTION);
            exchange(&mut self.net, from, into, frames)?;
        }
        exchange(&mut self.net, from, into, usize::MAX)
    }

    fn read(&self, replica: usize) -> Result<Value, CaseError> {
        T::read(&self.net[self.names[replica].as_str()].view::<T>(KEY))
    }
}

/// Connects two replicas until `into` has everything from `from`, or until `frames` frames have
/// been sent.
fn exchange(net: &mut Net, from: &str, into: &str, mut frames: usize) -> Result<(), CaseError> {
    net.connect(from, into);
    let deadline = net.now + SYNC_TIMEOUT;
    while frames > 0 && !net[from].context().is_subset(net[into].context()) {
        let sent = send(net, from, into, true)? + send(net, into, from, false)?;
        frames = frames.saturating_sub(sent);
        if sent == 0 {
            let now = net.now + Duration::from_millis(50);
            net.now = now;
            net[from].handle_timeout(now);
            net[into].handle_timeout(now);
        }
        if net.now > deadline {
            return Err(CaseError::Other("the sync did not finish".to_owned()));
        }
    }
    net.disconnect(from, into);
    Ok(())
}

/// Transfers one frame. Data frames are dropped unless `data` is set, so that data only flows in
/// the direction of the merge.
fn send(net: &mut Net, from: &str, to: &str, data: bool) -> Result<usize, CaseError> {
    let Some(frame) = net.poll(from, to) else {
        return Ok(0);
    };
    if data || !carries_data(&frame) {
        net.try_deliver(from, to, &frame)
            .map_err(|error| CaseError::Other(format!("a frame was rejected: {error}")))?;
    }
    Ok(1)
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
