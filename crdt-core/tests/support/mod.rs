//! Shared test helpers: seeded property tests, numbered replicas, and access to a value's kernel
//! state.

pub(crate) mod any;
pub(crate) mod catching_up;
pub(crate) mod file;
pub(crate) mod oracle;
pub(crate) mod random;
pub(crate) mod subject;
pub(crate) mod world;

use std::any::Any;
use std::fmt::Debug;

use crdt_core::kernel::codec::{Reader, Writer};
use crdt_core::kernel::{DotStore, Entry, Unit, VersionVector};
use crdt_core::{Causal, Context, Crdt, Limits, Path, ReplicaId, Timestamp, Updated};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner};

/// Returns the id of the `n`-th test replica.
pub(crate) fn replica(n: u64) -> ReplicaId {
    ReplicaId::new(n, 1)
}

/// Creates an empty value on the `n`-th replica.
pub(crate) fn empty<T: Crdt>(n: u64) -> Causal<T> {
    Causal::new(replica(n))
}

/// The time of the writes whose order does not matter to a test.
pub(crate) const NOW: Timestamp = Timestamp::from_bits(1);

/// Performs an update that is expected to succeed.
pub(crate) fn update<T: Crdt, R: Debug>(
    at: &mut Causal<T>,
    change: impl FnOnce(&mut T::Edit<'_>) -> R,
) -> Updated<R, T> {
    at.update_at(NOW, change).expect("within the limits")
}

/// Returns a replica id for a read-only copy of a value. This is one of two reserved ids that never
/// write, and differs from `own`.
fn id_of_copy(own: ReplicaId) -> ReplicaId {
    let [one, other] = [u64::MAX, u64::MAX - 1].map(replica);
    if own == one { other } else { one }
}

/// Forks a value under a reserved id.
pub(crate) fn copy<T: Crdt>(of: &Causal<T>) -> Causal<T> {
    let id = id_of_copy(of.replica());
    of.fork(id).expect("an id that never writes")
}

/// Returns the merge of `into` and `from`, without modifying either.
pub(crate) fn merged<T: Crdt>(into: &Causal<T>, from: &Causal<T>) -> Causal<T> {
    let mut out = copy(into);
    out.merge(from).expect("the replica ids are distinct");
    out
}

/// A replica's context and live entries. Tombstones are excluded, because replicas collect them
/// independently.
#[derive(Debug, PartialEq)]
pub(crate) struct KernelState {
    pub(crate) context: Context,
    pub(crate) live: Vec<(Path, Vec<Entry>)>,
}

impl KernelState {
    /// Decodes the state from an encoded value.
    pub(crate) fn load(bytes: &[u8]) -> Self {
        let mut r = Reader::new(bytes);
        r.byte().expect("format");
        r.bytes().expect("shape");
        let context = Context::decode(&mut r).expect("context");
        VersionVector::decode(&mut r).expect("floor");
        let unit = Unit::decode(&mut r, &Limits::default()).expect("unit");
        r.finish().expect("no trailing bytes");
        Self {
            context,
            live: unit.adds,
        }
    }
}

/// Returns the kernel state of a value.
pub(crate) fn kernel_state<T: Crdt>(of: &Causal<T>) -> KernelState {
    KernelState::load(&of.encode())
}

/// Returns a copy of the value's underlying store.
pub(crate) fn store_of<T: Crdt>(of: &Causal<T>) -> DotStore {
    load_store(&of.encode())
}

/// Decodes the underlying store from an encoded value.
pub(crate) fn load_store(bytes: &[u8]) -> DotStore {
    let mut r = Reader::new(bytes);
    r.byte().expect("format");
    r.bytes().expect("shape");
    let context = Context::decode(&mut r).expect("context");
    let floor = VersionVector::decode(&mut r).expect("floor");
    DotStore::decode_whole(&mut r, &Limits::default(), context, floor).expect("store")
}

/// The decoded contents of a delta.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeltaParts {
    pub(crate) shape: Vec<u8>,
    pub(crate) needs: Context,
    pub(crate) brings: Context,
    pub(crate) floor: VersionVector,
    pub(crate) unit: Unit,
}

impl DeltaParts {
    pub(crate) fn load(bytes: &[u8]) -> Self {
        let mut r = Reader::new(bytes);
        r.byte().expect("format");
        let shape = r.bytes().expect("shape").to_vec();
        let needs = Context::decode(&mut r).expect("needs");
        let brings = Context::decode(&mut r).expect("brings");
        let floor = VersionVector::decode(&mut r).expect("floor");
        let unit = Unit::decode(&mut r, &Limits::default()).expect("unit");
        r.finish().expect("no trailing bytes");
        Self {
            shape,
            needs,
            brings,
            floor,
            unit,
        }
    }

    /// Encodes these parts as a delta.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.byte(1);
        w.bytes(&self.shape);
        self.needs.encode(&mut w);
        self.brings.encode(&mut w);
        self.floor.encode(&mut w);
        self.unit.encode(&mut w);
        w.finish()
    }
}

/// Parses the environment variable `name` as a number. Returns `None` if it is not set.
pub(crate) fn from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

/// Runs a property test `cases` times with a fixed seed, and shrinks any failure.
///
/// The environment variables `LAW_CASES` and `TEST_SEED` override the number of cases and the seed.
pub(crate) fn property<S: Strategy + 'static>(
    cases: u32,
    inputs: S,
    test: impl Fn(S::Value) -> Result<(), TestCaseError>,
) {
    run_property(cases, &of_any_type(inputs), &|input| {
        let input: Box<dyn Any> = input;
        test(*input.downcast().expect("an input of this type"))
    });
}

/// A type-erased input, so that the property runner is compiled only once.
type Input = Box<dyn AnyDebug>;

trait AnyDebug: Any + Debug {}

impl<I: Any + Debug> AnyDebug for I {}

fn of_any_type<S: Strategy + 'static>(inputs: S) -> BoxedStrategy<Input> {
    let inputs = inputs.prop_map(|input| -> Input { Box::new(input) });
    inputs.boxed()
}

fn run_property(
    cases: u32,
    inputs: &BoxedStrategy<Input>,
    test: &dyn Fn(Input) -> Result<(), TestCaseError>,
) {
    let seed = from_env("TEST_SEED").unwrap_or(0x5eed);
    let asked = from_env("LAW_CASES").map(|n| u32::try_from(n).expect("LAW_CASES"));
    let config = Config {
        cases: asked.unwrap_or(cases),
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    };
    match TestRunner::new(config).run(inputs, test) {
        Ok(()) => {}
        Err(TestError::Fail(why, input)) => {
            panic!("seed {seed}: {why}\nminimal failing input: {input:#?}")
        }
        Err(TestError::Abort(why)) => panic!("seed {seed}: aborted: {why}"),
    }
}
