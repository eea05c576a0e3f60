//! Type-erased values, deltas and operations.
//!
//! The history runners use these so that they are compiled only once. Monomorphizing them for every
//! type under test would take minutes.

use std::any::Any;
use std::fmt::{self, Debug};
use std::rc::Rc;

use crdt_core::kernel::DotStore;
use crdt_core::{
    ApplyError, Causal, CausalState, Context, Delta, DuplicateReplicaId, EditError, LoadError,
    MissingEvents, ReplicaId, Timestamp,
};

use super::AnyDebug;
use super::oracle::{Event, Intent};
use super::subject::{Reading, Subject};

/// A type-erased operation.
#[derive(Clone)]
pub(crate) struct AnyOp(Rc<dyn AnyDebug>);

impl AnyOp {
    pub(crate) fn new(op: impl Any + Debug) -> Self {
        Self(Rc::new(op))
    }

    fn get<O: Any>(&self) -> &O {
        let op: &dyn Any = &*self.0;
        op.downcast_ref().expect("an operation of this type")
    }
}

impl Debug for AnyOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A type-erased [`Causal`].
pub(crate) type AnyValue = Box<dyn Value>;

/// A type-erased [`Delta`].
pub(crate) type AnyDelta = Box<dyn Change>;

/// A type-erased [`CausalState`].
pub(crate) type AnyState = Box<dyn State>;

/// The methods of [`Causal`], plus the specification of its type. Values and deltas passed as
/// arguments must have the same underlying type.
pub(crate) trait Value: Any {
    fn replica(&self) -> ReplicaId;
    fn context(&self) -> &Context;
    fn update_at(&mut self, clock: Timestamp, ops: &[AnyOp]) -> Result<AnyDelta, EditError>;
    fn merge(&mut self, other: &AnyValue) -> Result<(), DuplicateReplicaId>;
    fn apply(&mut self, delta: &AnyDelta) -> Result<(), ApplyError>;
    fn delta_since(&self, context: &Context) -> Result<AnyDelta, MissingEvents>;
    fn forget(&mut self, others: &[Context]) -> usize;
    fn fork(&self, replica: ReplicaId) -> Result<AnyValue, DuplicateReplicaId>;
    fn encode(&self) -> Vec<u8>;
    /// Returns the state, after a round trip through serde.
    fn sent_state(&self) -> AnyState;
    fn merge_state(&mut self, state: &AnyState) -> Result<(), DuplicateReplicaId>;
    /// Simulates a restart by encoding the replica and resuming it with the same id.
    fn resumed(&self) -> AnyValue;

    /// Creates an empty value of the same type.
    fn empty(&self, replica: ReplicaId) -> AnyValue;
    /// Decodes a delta of the same type.
    fn load_delta(&self, bytes: &[u8]) -> Result<AnyDelta, LoadError>;
    fn read(&self) -> Reading;
    /// Reads `store` as a value of this type.
    fn read_from(&self, store: &DotStore) -> Reading;
    fn expected(&self, live: &[&Event]) -> Reading;
    fn intent(&self, op: &AnyOp) -> Intent;
}

/// The methods of [`Delta`].
pub(crate) trait Change: Any {
    fn is_empty(&self) -> bool;
    fn decompose(&self) -> Vec<AnyDelta>;
    fn encode(&self) -> Vec<u8>;
}

/// The methods of [`CausalState`].
pub(crate) trait State: Any {
    fn merged(&self, other: &AnyState) -> AnyState;
    fn equals(&self, other: &AnyState) -> bool;
    fn read(&self) -> Reading;
}

/// Creates an empty value of type `T` with the id `replica`.
pub(crate) fn empty<T: Subject>(replica: ReplicaId) -> AnyValue {
    Box::new(Causal::<T>::new(replica))
}

fn typed<T: Any>(any: &dyn Any) -> &T {
    any.downcast_ref().expect("of the same type")
}

impl<T: Subject> Value for Causal<T> {
    fn replica(&self) -> ReplicaId {
        self.replica()
    }

    fn context(&self) -> &Context {
        self.context()
    }

    fn update_at(&mut self, clock: Timestamp, ops: &[AnyOp]) -> Result<AnyDelta, EditError> {
        let done = self.update_at(clock, |edit| {
            ops.iter().for_each(|op| T::apply(edit, op.get()));
        })?;
        Ok(Box::new(done.delta))
    }

    fn merge(&mut self, other: &AnyValue) -> Result<(), DuplicateReplicaId> {
        self.merge(typed(&**other))
    }

    fn apply(&mut self, delta: &AnyDelta) -> Result<(), ApplyError> {
        self.apply(typed(&**delta))
    }

    fn delta_since(&self, context: &Context) -> Result<AnyDelta, MissingEvents> {
        Ok(Box::new(self.delta_since(context)?))
    }

    fn forget(&mut self, others: &[Context]) -> usize {
        self.forget(others)
    }

    fn fork(&self, replica: ReplicaId) -> Result<AnyValue, DuplicateReplicaId> {
        Ok(Box::new(self.fork(replica)?))
    }

    fn encode(&self) -> Vec<u8> {
        self.encode()
    }

    fn sent_state(&self) -> AnyState {
        let bytes = postcard::to_allocvec(&self.state()).expect("a state can be written");
        Box::new(postcard::from_bytes::<CausalState<T>>(&bytes).expect("a valid encoding"))
    }

    fn merge_state(&mut self, state: &AnyState) -> Result<(), DuplicateReplicaId> {
        self.merge_state(typed(&**state))
    }

    fn resumed(&self) -> AnyValue {
        let resumed = Self::resume(&self.encode(), self.replica());
        Box::new(resumed.expect("a valid encoding"))
    }

    fn empty(&self, replica: ReplicaId) -> AnyValue {
        empty::<T>(replica)
    }

    fn load_delta(&self, bytes: &[u8]) -> Result<AnyDelta, LoadError> {
        Ok(Box::new(Delta::<T>::load(bytes)?))
    }

    fn read_from(&self, store: &DotStore) -> Reading {
        T::read(T::view(Some(store.root().as_ref())))
    }

    fn read(&self) -> Reading {
        T::read(self.view())
    }

    fn expected(&self, live: &[&Event]) -> Reading {
        T::expected(live, 0)
    }

    fn intent(&self, op: &AnyOp) -> Intent {
        T::intent(op.get())
    }
}

impl<T: Subject> Change for Delta<T> {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }

    fn decompose(&self) -> Vec<AnyDelta> {
        let pieces = self.decompose().into_iter();
        pieces.map(|piece| Box::new(piece) as AnyDelta).collect()
    }

    fn encode(&self) -> Vec<u8> {
        self.encode()
    }
}

impl<T: Subject> State for CausalState<T> {
    fn merged(&self, other: &AnyState) -> AnyState {
        let mut merged = self.clone();
        let result = merged.merge(typed(&**other));
        result.expect("the replica ids are distinct");
        Box::new(merged)
    }

    fn equals(&self, other: &AnyState) -> bool {
        self == typed::<Self>(&**other)
    }

    fn read(&self) -> Reading {
        T::read(self.view())
    }
}
