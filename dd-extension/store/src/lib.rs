//! The store implementation behind `dd-extension`. Depend on that crate instead, which re-exports
//! this API.

// Needed for the large `json!` object that serializes the status.
#![recursion_limit = "256"]

#[macro_use]
mod log;

// Declared first so that the documentation of `Store` starts with its core methods.
mod store;

mod backup;
mod closer;
#[cfg_attr(
    not(feature = "quic"),
    allow(dead_code, reason = "a part of it is for clusters over QUIC")
)]
mod cluster;
mod driver;
mod error;
mod file_system;
mod folder;
#[doc(hidden)]
pub mod host;
mod json;
mod leaving;
mod lifecycle;
#[cfg(feature = "listen")]
mod listen;
#[cfg(feature = "metrics")]
pub mod metrics;
mod restore;
#[cfg(feature = "listen")]
mod secrets;
#[cfg(feature = "status-page")]
#[doc(hidden)]
pub mod show;
mod turns;
mod verify;
mod wall_clock;

#[doc(hidden)]
pub use backup::BackupFolder;
#[doc(hidden)]
pub use log::joined;

pub use closer::Closer;
pub use cluster::Cluster;
pub use cluster::certificate::CertificateState;
pub use cluster::members::{MemberChange, MemberChanges};
#[cfg(feature = "quic")]
pub use cluster::quic::config::ClusterConfig;
pub use error::{
    FileDamage, FolderError, JoinError, NotStarted, PersistError, RemoveError, RenewError,
    RestoreError, RestoreKeysError, StartError, StopError, StoreError, TryUpdateError, VerifyError,
};
pub use lifecycle::DistributedData;
pub use restore::{restore, restore_for_cluster};
pub use store::budgets::{Budgets, CountBudgetError, OpenBudgets, SpendError};
pub use store::config::{ACCEPTED, CHUNK, Durability, StoreConfig};
pub use store::disk::DiskStatus;
pub use store::key::{Key, Keys, OwnedKeys};
pub use store::member_log::MemberEvent;
pub use store::memory::MaxMemory;
pub use store::merge_aside::{MergeAsideError, MergedAside};
pub use store::problems::{Problem, ProblemKind, Severity};
pub use store::profile::NodeProfile;
pub use store::quorum::{BarrierCounts, BarrierError, MAX_DEADLINE, Token};
pub use store::restore_keys::{Former, Reverted};
pub use store::snapshot::{Change, Snapshot};
pub use store::status::{Agreement, Repair, StoreStatus};
pub use store::subscribers::MAX_DUE;
pub use store::subscription::{Subscription, SubscriptionAll};
pub use store::transaction::Transaction;
pub use store::update_at::UpdateAt;
pub use store::{Store, by_bytes};
pub use verify::{DataReport, verify};

pub use crdt_core::codec::DecodeError;
pub use dd_gossip::{
    AddressError, ClusterId, ConfigError, Consistency, CountError, Counts, Damage, FedReader,
    FrameError, MAX_BARRIERS, MAX_FAMILIES, MAX_FAMILY, MAX_FRAME, MAX_IDLE, MAX_IDLE_FAMILIES,
    MAX_INTERVAL, MAX_KEY, MIN_IDLE, MIN_INTERVAL, Member, MemberState, Membership, NameError,
    NodeId, OpenError, PeerStatus, ReaderMembership, Region, RegionStatus, SendError,
    StaticMembers, Status, Swim, SwimTiming, Timing, TombstonesAwaited, TooManyBarriers, Traffic,
    TrafficByKind, Transport, TransportEvent, TransportStats, UpdateError,
};
#[cfg(feature = "quic")]
pub use dd_transport_quic::{
    Authority, AuthorityError, BindError, CertificateFolder, CertificateFolderError,
    DEFAULT_TOKEN_VALIDITY, ENROLLED_VALIDITY, EnrolError, Enrolment, EnrolmentOptions, Identity,
    IdentityError, IdentityFolder, IssuedCertificate, JoinToken, MAX_TOKEN_VALIDITY, QuicConfig,
    TokenError, TokenNames, TokenOptions,
};

/// The replicated data types and their supporting items. See `docs/types.md` for help choosing one.
pub mod types {
    pub use crate::json::Json;
    #[doc(inline)]
    pub use crdt_core::{
        Causal, Crdt, Delta, DwFlag, DwFlagEdit, DwFlagView, Element, EncodesAs, EwFlag,
        EwFlagEdit, EwFlagView, GCounter, GCounterEdit, GCounterMap, GCounterView, GSet, GSetEdit,
        Joined, JoinedEdit, JoinedView, Lattice, Limits, List, ListEdit, ListView, LwwMap,
        LwwMapEdit, LwwMapView, LwwRegister, LwwRegisterEdit, LwwRegisterView, MaxRegister,
        MaxRegisterEdit, MaxRegisterView, MinRegister, MinRegisterEdit, MinRegisterView,
        MvRegister, MvRegisterEdit, MvRegisterView, OrMap, OrMapEdit, OrMapView, OrMultiMap, OrSet,
        OrSetEdit, Payload, PayloadError, PnCounter, PnCounterEdit, PnCounterMap, PnCounterView,
        RemoveWinsSet, RemoveWinsSetEdit, RemoveWinsSetView, ReplicaId, SetView, Shape,
        WrittenFrom, record,
    };
    // Keep the rest of `crdt_core` reachable, including its kernel.
    #[doc(hidden)]
    pub use crdt_core::*;
}
