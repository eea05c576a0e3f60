//! Imports the names in the crate root, so that removing one fails to compile.
//!
//! `cargo xtask semver` reads these imports, and lets only their paths become `#[doc(hidden)]`.
#![expect(unused_imports, reason = "the imports are the test")]
#![expect(deprecated, reason = "deprecated names must keep working too")]

use crdt_core::{
    __Vec, __serde, Ahead, ApplyError, Behind, CachedFieldName, Causal, CausalSnapshot,
    ClockDriftError, Context, CountedRegister, CountedRegisterEdit, CountedRegisterView, CowMap,
    CowMapIter, Crdt, Delta, DuplicateReplicaId, DwFlag, DwFlagEdit, DwFlagView, EditError,
    Element, EncodesAs, EwFlag, EwFlagEdit, EwFlagView, FileWrite, GCounter, GCounterEdit,
    GCounterMap, GCounterView, GSet, GSetEdit, Group, HybridClock, JSON_TEXT, Joined, JoinedEdit,
    JoinedView, Lattice, Limits, List, ListEdit, ListIter, ListView, LoadError, LwwMap, LwwMapEdit,
    LwwMapIter, LwwMapView, LwwRegister, LwwRegisterEdit, LwwRegisterView, MAX_NESTING, MAX_RANGES,
    MAX_RECORDS, MAX_SEQ, MAX_SHAPE, MAX_SHAPE_DEPTH, MAX_TOMBSTONES, MaxRegister, MaxRegisterEdit,
    MaxRegisterView, Measure, MinRegister, MinRegisterEdit, MinRegisterView, MissingEvents,
    MvRegister, MvRegisterEdit, MvRegisterView, Name, OrMap, OrMapEdit, OrMapIter, OrMapView,
    OrMultiMap, OrSet, OrSetEdit, Path, Payload, PayloadError, PnCounter, PnCounterEdit,
    PnCounterMap, PnCounterView, RecordEdit, RecordView, RemoveWinsSet, RemoveWinsSetEdit,
    RemoveWinsSetIter, RemoveWinsSetView, ReplicaId, Seals, Seqs, SetIter, SetView, Shape,
    SyncError, TimeSource, Timestamp, TryEditError, Updated, UsedId, WrittenFrom, advice,
    advise_for_command_line, check_payload, element_enum, holds, kernel, limits, printable, record,
    rules, unraw,
};
